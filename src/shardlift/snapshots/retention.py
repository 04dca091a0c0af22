"""Selection of the automatic snapshots that have expired."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from shardlift.model import Cluster, Snapshot, SnapshotState
from shardlift.model.upgrade_periods import can_restore, list_current_versions
from shardlift.snapshots.listing import VersionHistory


def list_expired_snapshots(
    cluster: Cluster, automatic: Sequence[Snapshot], history: VersionHistory, now: datetime
) -> list[Snapshot]:
    """Return the snapshots to delete, given the automatic ones, newest first.

    The latest complete snapshot never expires, and neither does the latest usable one for each version in the cluster.
    An upgrade's old version counts until the retention time has passed since the upgrade, and while it has rollback
    data.
    """
    cutoff = now - timedelta(days=cluster.snapshots.keep_days)
    snapshots = history.mark_snapshots(automatic)
    complete = [entry for entry in snapshots if entry.observed.state is SnapshotState.SUCCESS]
    safe = [
        entry for entry in complete if not (entry.observed.unsafe or cluster.verifications.is_suspect(entry.observed))
    ]
    versions = list_current_versions(history.periods, history.nodes)
    versions += [period.old for period in history.periods if period.until and period.until >= cutoff]
    versions += [period.old for period in history.periods[-1:] if cluster.kept]
    kept = complete[:1] + safe[:1]
    for version in versions:
        kept += [entry for entry in safe if can_restore(version, entry.observed)][:1]
    return [
        entry
        for entry in snapshots
        if entry not in kept and entry.observed.started_at is not None and entry.observed.started_at < cutoff
    ]
