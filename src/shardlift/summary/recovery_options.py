"""The recovery options that a check reports for each stage: rejection or rollback, and then a snapshot restore."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.cluster_origin import SecurityKind
from shardlift.planning.recovery_method import RecoveryMethod
from shardlift.planning.snapshots import SnapshotCoverage
from shardlift.summary.data import Fact
from shardlift.summary.facts import describe_failed_repositories, format_unverified_note, format_version_note
from shardlift.summary.wording import as_message, format_rounded_duration, text

if TYPE_CHECKING:  # imports all rules, which a status does not need
    from shardlift.admission.checks.reports import CheckReport

_ROLLBACK_LABEL = "Rollback"
_LATER_LABEL = "After that"
_RESTORE_CAVEAT = "into a new cluster; later writes are lost"
_TO_SAVE = {
    SecurityKind.ELASTIC: Fact(
        "Save first", "The nodes' configuration", "No snapshot has their certificates, keystore or file-based users"
    ),
    SecurityKind.PLUGIN: Fact(
        "Save first",
        "The nodes' configuration and the admin certificate",
        "No snapshot has them, and only an admin certificate can restore users and settings",
    ),
}


def describe_recovery_options(cluster: Cluster, hops: Sequence[CheckReport], now: datetime) -> tuple[Fact, ...]:
    """Return the recovery option for each stage of an upgrade."""
    first = _describe_rollback_option(cluster, hops)
    snapshots, repository = hops[0].snapshots, (hops[0].with_downtime or hops[0]).repository
    label = _ROLLBACK_LABEL if first is None else "Otherwise" if first.warns else _LATER_LABEL
    restore = describe_restore_option(snapshots, now, repository=repository, label=label)
    return tuple(filter(None, (first, restore, _TO_SAVE.get(hops[0].security))))


def _describe_rollback_option(cluster: Cluster, hops: Sequence[CheckReport]) -> Fact | None:
    check = hops[0].with_downtime or hops[0]
    each = " for each hop" if len(hops) > 1 else ""
    if check.needs_downtime:
        return Fact(_ROLLBACK_LABEL, "Unknown", as_message(advise("Run the check with --downtime")))
    if check.recovery_method is RecoveryMethod.ROLLBACK:
        each += " with --downtime," if hops[0].with_downtime else ""
        answer = as_message(advise("Available{} until you finalize", each))
        return Fact(_ROLLBACK_LABEL, answer, "It loses all writes since the nodes stopped")
    if check.recovery_method is RecoveryMethod.REJECT:
        return Fact(_ROLLBACK_LABEL, f"Reject the canary{each} before approving it", "No data is lost")
    if check.recovery_method is RecoveryMethod.NO_OLD_PACKAGE:
        return Fact(
            _ROLLBACK_LABEL, "Not available for the canary", "Its host cannot reinstall the old package", warns=True
        )
    if check.downtime:
        reason = (
            "The hosts cannot save rollback data" if cluster.id else "Adopt the cluster with host access to get one"
        )
        return Fact(_ROLLBACK_LABEL, "Not available", reason, warns=True)
    by_url = not cluster.id and all(node.image_id != check.image_id for node in cluster.nodes)
    with_adoption = Fact(_ROLLBACK_LABEL, "Reject the canary before approving it", "Adopt the cluster to use a canary")
    return with_adoption if by_url else None


def describe_restore_option(
    snapshots: SnapshotCoverage | None, now: datetime, *, repository: str = "", label: str = _ROLLBACK_LABEL
) -> Fact:
    """Describe whether the cluster could be restored from a snapshot.

    `repository` receives a new snapshot before the upgrade, unless it is empty.
    """
    if is_new_snapshot_sufficient(snapshots, repository):
        if snapshots and snapshots.lost_mounts:
            return Fact(label, "Incomplete", describe_missing_sources(snapshots.lost_mounts), warns=True)
        return Fact(label, f"A new snapshot in repository {quote_name(repository)}", f"Restore it {_RESTORE_CAVEAT}")
    if snapshots is None or snapshots.missing is None:
        return Fact(label, "Unknown", "It requires a snapshot, and Shardlift could not list them", warns=True)
    if not snapshots.indices:
        return Fact(label, "Not needed", "There are no indices")
    if snapshots.missing:
        return Fact(label, *_describe_missing_backups(snapshots, snapshots.missing), warns=True)
    age = (
        text(", up to {} old", format_rounded_duration((now - snapshots.oldest_at).total_seconds()))
        if snapshots.oldest_at
        else ""
    )
    return Fact(
        label,
        text("Every index is in a snapshot{}", age),
        f"Restore it {_RESTORE_CAVEAT}{format_unverified_note(snapshots)}{format_version_note(snapshots)}",
        warns=snapshots.is_estimated,
    )


def is_new_snapshot_sufficient(snapshots: SnapshotCoverage | None, repository: str) -> bool:
    """Return whether Shardlift takes a snapshot that can undo the upgrade, as it may in a partly upgraded cluster."""
    return bool(repository) and not (snapshots and snapshots.old_version and snapshots.obstacle)


def describe_missing_sources(mounted: Sequence[str]) -> str:
    if len(mounted) == 1:
        return f"The mounted index {mounted[0]} cannot be restored, because its source snapshot is missing"
    return f"The mounted indices {format_names(mounted)} cannot be restored, because their source snapshots are missing"


def _describe_missing_backups(snapshots: SnapshotCoverage, missing: Sequence[str]) -> tuple[str, str]:
    """Return a short verdict and its explanation for a cluster in which some indices have no backup."""
    if snapshots.failed:
        return "No complete backup", describe_failed_repositories(snapshots)
    if len(missing) == len(snapshots.lost_mounts):
        return "Incomplete", describe_missing_sources(missing)
    restorable = f" that {snapshots.old_version} can restore" if snapshots.too_new else ""
    if len(missing) == snapshots.indices:
        return f"No snapshot{restorable}", "The upgrade cannot be undone"
    verb = "is" if len(missing) == 1 else "are"
    count = f"{len(missing):,} of {snapshots.indices:,} indices"
    return "Incomplete", f"{count} {verb} not in any snapshot{restorable}: {format_names(missing)}"


def describe_insufficient_snapshots(snapshots: SnapshotCoverage | None) -> str:
    """Explain why the snapshots are not sufficient to restore the cluster.

    Returns an empty string if they are sufficient.
    """
    if snapshots is None or snapshots.missing is None:
        return "Shardlift could not list the snapshots"
    if not snapshots.missing:
        return ""
    if len(snapshots.missing) == snapshots.indices and not snapshots.failed:
        return "No usable snapshot has the current indices"
    return _describe_missing_backups(snapshots, snapshots.missing)[1]


def describe_point_of_no_return(snapshots: SnapshotCoverage | None, now: datetime) -> str:
    """Warn that approving a canary is irreversible, and give the name and age of the last usable snapshot."""
    final = "Approval cannot be undone: afterwards, only a snapshot restores the old version."
    if snapshots is not None and snapshots.is_past_return:
        return "All nodes run the new version, so only a snapshot from before the upgrade restores the old one."
    if gap := describe_insufficient_snapshots(snapshots):
        others = f" The others are in {format_names(snapshots.names)}." if snapshots and snapshots.names else ""
        return text("{} {}.{}", final, gap, others)
    assert snapshots is not None, "missing snapshot coverage is handled above"
    if snapshots.oldest_at is None:
        return text("{} {}.", final, "Every index is in a snapshot" if snapshots.indices else "There are no indices")
    age = format_rounded_duration((now - snapshots.oldest_at).total_seconds())
    template = "{} The last usable snapshot, {}, is {} old{}."
    if len(snapshots.names) > 1:
        template = "{} The last usable snapshots, {}, are up to {} old{}."
    return text(template, final, format_names(snapshots.names), age, format_unverified_note(snapshots))


def list_snapshot_warnings(checks: Mapping[str, CheckReport]) -> list[str]:
    """Return a warning for each cluster that would be upgraded without rollback data or a snapshot.

    `checks` maps cluster names to their check reports.
    """
    warnings = []
    for name, check in checks.items():
        gap = (
            ""
            if is_new_snapshot_sufficient(check.snapshots, check.repository)
            or check.recovery_method is RecoveryMethod.ROLLBACK
            else describe_insufficient_snapshots(check.snapshots)
        )
        if gap:
            when = " after you approve the canary" if check.recovery_method is RecoveryMethod.REJECT else ""
            warnings.append(f"{name}: {gap}, so this upgrade cannot be undone{when}.")
    return warnings
