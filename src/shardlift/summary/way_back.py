"""What a check says about the way back, stage by stage: a rejection or a rollback, and then a snapshot."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from shardlift.model import Cluster
from shardlift.planning.snapshots import LastSnapshots
from shardlift.planning.way_back import WayBack
from shardlift.summary.data import Fact
from shardlift.summary.wording import roughly, text
from shardlift.text.readable import some
from shardlift.work.checking.reports import CheckReport

_WAY_BACK, _LATER = "Way back", "After that"
_PRICE = "into a new cluster, without later writes"


def way_back(cluster: Cluster, hops: Sequence[CheckReport], now: datetime, *, snapshot: bool) -> tuple[Fact, ...]:
    """Return a fact for each stage of an upgrade. `snapshot`: Shardlift takes one first."""
    first, saved = _first(cluster, hops), hops[0].snapshots
    if first is None:
        return (from_snapshot(saved, now, snapshot=snapshot),)
    return first, from_snapshot(saved, now, snapshot=snapshot, label="Otherwise" if first.warns else _LATER)


def _first(cluster: Cluster, hops: Sequence[CheckReport]) -> Fact | None:
    check, each = hops[0], " of each hop" if len(hops) > 1 else ""
    if check.needs_downtime:
        return Fact(_WAY_BACK, "Perhaps a rollback", "A check with a downtime says whether it is possible")
    if check.way_back is WayBack.ROLLBACK:
        return Fact(_WAY_BACK, f"Rollback{each}, until you finalize", "It loses all writes since the nodes stopped")
    if check.way_back is WayBack.REJECT:
        return Fact(_WAY_BACK, f"Reject the canary{each}, while it waits", "That loses nothing")
    if check.way_back is WayBack.NO_OLD_PACKAGE:
        return Fact(_WAY_BACK, "None for the canary", "Its host cannot get the old package again", warns=True)
    if check.downtime:
        return Fact(_WAY_BACK, "No rollback", "The hosts keep nothing of the old version", warns=True)
    by_url = not cluster.id and all(node.image_id != check.image_id for node in cluster.nodes)
    return Fact(_WAY_BACK, "Reject the canary, while it waits", "An adopted cluster has one") if by_url else None


def from_snapshot(
    saved: LastSnapshots | None, now: datetime, *, snapshot: bool = False, label: str = _WAY_BACK
) -> Fact:
    """Return from what the cluster could be restored. `snapshot`: Shardlift takes one first."""
    if snapshot:
        return Fact(label, "A new snapshot", f"Restore it {_PRICE}")
    if saved is None or saved.missing is None:
        return Fact(label, "Unknown", "Only a snapshot leads back, and Shardlift could not read them", warns=True)
    if not saved.indices:
        return Fact(label, "Not needed", "There is no index")
    if len(saved.missing) == saved.indices:
        return Fact(label, "No snapshot", "So there is no way back", warns=True)
    if saved.missing:
        verb = "is" if len(saved.missing) == 1 else "are"
        why = f"{len(saved.missing):,} of {saved.indices:,} indices {verb} in no snapshot: {some(saved.missing)}"
        return Fact(label, "Incomplete", why, warns=True)
    age = text(", up to {} old", roughly((now - saved.oldest_at).total_seconds())) if saved.oldest_at else ""
    return Fact(label, text("Each index is in a snapshot{}", age), f"Restore it {_PRICE}")
