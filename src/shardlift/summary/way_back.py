"""The recovery options that a check reports for each stage: rejection or rollback, and then a snapshot restore."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from shardlift.model import Cluster
from shardlift.planning.snapshots import LastSnapshots
from shardlift.planning.way_back import WayBack
from shardlift.summary.data import Fact
from shardlift.summary.facts import describe_failed, note_unverified
from shardlift.summary.wording import roughly, text
from shardlift.text.readable import some
from shardlift.work.checking.reports import CheckReport

_WAY_BACK, _LATER = "Rollback", "After that"
_PRICE = "into a new cluster; later writes are lost"


def way_back(cluster: Cluster, hops: Sequence[CheckReport], now: datetime, *, snapshot: bool) -> tuple[Fact, ...]:
    """Return the recovery option for each stage of an upgrade. `snapshot` means that Shardlift takes one first."""
    first, saved = _first(cluster, hops), hops[0].snapshots
    if first is None:
        return (from_snapshot(saved, now, snapshot=snapshot),)
    return first, from_snapshot(saved, now, snapshot=snapshot, label="Otherwise" if first.warns else _LATER)


def _first(cluster: Cluster, hops: Sequence[CheckReport]) -> Fact | None:
    check, each = hops[0].with_downtime or hops[0], " for each hop" if len(hops) > 1 else ""
    if check.needs_downtime:
        return Fact(_WAY_BACK, "Unknown", "Run the check with --downtime")
    if check.way_back is WayBack.ROLLBACK:
        each += " with --downtime," if hops[0].with_downtime else ""
        return Fact(_WAY_BACK, f"Available{each} until you finalize", "It loses all writes since the nodes stopped")
    if check.way_back is WayBack.REJECT:
        return Fact(_WAY_BACK, f"Reject the canary{each} before approving it", "No data is lost")
    if check.way_back is WayBack.NO_OLD_PACKAGE:
        return Fact(_WAY_BACK, "Not available for the canary", "Its host cannot reinstall the old package", warns=True)
    if check.downtime:
        why = "The hosts cannot save rollback data" if cluster.id else "Adopt the cluster with host access to get one"
        return Fact(_WAY_BACK, "Not available", why, warns=True)
    by_url = not cluster.id and all(node.image_id != check.image_id for node in cluster.nodes)
    with_adoption = Fact(_WAY_BACK, "Reject the canary before approving it", "Adopt the cluster to use a canary")
    return with_adoption if by_url else None


def from_snapshot(
    saved: LastSnapshots | None, now: datetime, *, snapshot: bool = False, label: str = _WAY_BACK
) -> Fact:
    """Describe whether the cluster could be restored from a snapshot. `snapshot` means that one is taken first."""
    if snapshot:
        return Fact(label, "A new snapshot", f"Restore it {_PRICE}")
    if saved is None or saved.missing is None:
        return Fact(label, "Unknown", "It requires a snapshot, and Shardlift could not list them", warns=True)
    if not saved.indices:
        return Fact(label, "Not needed", "There are no indices")
    if saved.missing:
        return Fact(label, *_describe_missing(saved, saved.missing), warns=True)
    age = text(", up to {} old", roughly((now - saved.oldest_at).total_seconds())) if saved.oldest_at else ""
    return Fact(label, text("Every index is in a snapshot{}", age), f"Restore it {_PRICE}{note_unverified(saved)}")


def _describe_missing(saved: LastSnapshots, missing: Sequence[str]) -> tuple[str, str]:
    """Return the verdict and the reason if some indices have no backup."""
    if saved.failed:
        return "No complete backup", describe_failed(saved)
    if len(missing) == saved.indices:
        return "No snapshot", "The upgrade cannot be undone"
    verb = "is" if len(missing) == 1 else "are"
    return "Incomplete", f"{len(missing):,} of {saved.indices:,} indices {verb} not in any snapshot: {some(missing)}"


def describe_snapshot_gap(saved: LastSnapshots | None) -> str:
    """Return why the cluster could not be restored from its snapshots. Empty if it could."""
    if saved is None or saved.missing is None:
        return "Shardlift could not list the snapshots"
    if not saved.missing:
        return ""
    if len(saved.missing) == saved.indices and not saved.failed:
        return "There is no usable snapshot"
    return _describe_missing(saved, saved.missing)[1]


def describe_point_of_no_return(saved: LastSnapshots | None, now: datetime) -> str:
    """Warn that approving a canary is irreversible, and give the age of the last usable snapshot."""
    final = "Approval cannot be undone: afterwards, only a snapshot restores the old version."
    if gap := describe_snapshot_gap(saved):
        return text("{} {}.", final, gap)
    assert saved is not None, "that is a gap"
    if saved.oldest_at is None:
        return text("{} {}.", final, "Every index is in a snapshot" if saved.indices else "There are no indices")
    age = roughly((now - saved.oldest_at).total_seconds())
    return text("{} The last usable snapshot is {} old{}.", final, age, note_unverified(saved))


def warn_of_missing_snapshots(checks: Mapping[str, CheckReport], *, snapshot: bool) -> list[str]:
    """Return a warning for each cluster, by name, that starts an upgrade without rollback data or a snapshot."""
    warnings = []
    for name, check in checks.items():
        gap = "" if snapshot or check.way_back is WayBack.ROLLBACK else describe_snapshot_gap(check.snapshots)
        if gap:
            when = " after you approve the canary" if check.way_back is WayBack.REJECT else ""
            warnings.append(f"{name}: {gap}, so this upgrade cannot be undone{when}. --snapshot takes one first.")
    return warnings
