"""The age and coverage of the latest snapshots, which are the last recovery option after an upgrade."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model import Observation, ObservedNode, ObservedRepository, ShardCopy, SnapshotState, Version
from shardlift.model.breakage import WorkingRepository
from shardlift.model.release_order import is_newer
from shardlift.model.snapshot import RepositoryWriter
from shardlift.model.upgrade_periods import UpgradePeriods, list_current_versions


@dataclass(frozen=True, slots=True)
class SnapshotCoverage:
    """A summary of the latest snapshot of each index.

    `missing`: the indices without a complete snapshot, or None if unknown.
    `oldest`, `oldest_at`: the least recently backed up index and the start time of its snapshot, or None if unknown.
    `names`: the latest snapshots of the indices, newest first.
    `unsafe`: whether a repository needs rotation after a rollback.
    `failed`: the repositories that failed their latest verification.
    `unverified`: the repositories with unverified backups.
    `old_version`: the oldest version of a partly upgraded cluster, or empty if all nodes run the same one.
    `too_new`: the indices whose latest backup `old_version` cannot restore.
    `for_rollback`: whether `missing` and `oldest` ignore those backups.
    `is_estimated`: whether it is uncertain when the new version first ran.
    `obstacle`: why the cluster cannot take a snapshot now that `old_version` can restore. Only set `for_rollback`.
    `repositories`: the cluster's snapshot repositories.
    `lost_mounts`: the mounted indices in `missing` whose source snapshot is gone. A new snapshot does not cover them.
    `is_past_return`: a task is still upgrading the cluster, but no node has the old version any more.
    `later_indices`: how many indices came after the snapshots, and are in neither `indices` nor `missing`.
    """

    indices: int
    missing: tuple[str, ...] | None
    oldest: str | None = None
    oldest_at: datetime | None = None
    unsafe: bool = False
    failed: tuple[str, ...] = ()
    unverified: tuple[str, ...] = ()
    old_version: str = ""
    too_new: tuple[str, ...] = ()
    for_rollback: bool = False
    is_estimated: bool = False
    names: tuple[str, ...] = ()
    obstacle: str = ""
    repositories: tuple[ObservedRepository, ...] = ()
    lost_mounts: tuple[str, ...] = ()
    is_past_return: bool = False
    later_indices: int = 0

    def without_later_indices(self, names: Collection[str]) -> SnapshotCoverage:
        """Treat these indices as later writes, and not as missing."""
        if not self.missing:
            return self
        missing = tuple(sorted(set(self.missing).difference(names)))
        count = len(self.missing) - len(missing)
        return replace(self, indices=self.indices - count, missing=missing, later_indices=count)


def summarize_snapshot_coverage(observation: Observation, *, for_rollback: bool = False) -> SnapshotCoverage:
    """Summarize the snapshots that the cluster could be restored from.

    With `for_rollback`, only those count that the oldest version in the cluster can restore.
    """
    names = {index.name for index in observation.indices}
    unread = any(repository.problem for repository in observation.repositories)
    rollback = observation.rollback_backups
    old_version = str(rollback.version) if rollback else ""
    backups, covered = observation.backups, observation.snapshotted_indices
    if for_rollback and rollback:
        backups, covered = rollback.backups, frozenset(rollback.backups)
    if covered is None or (unread and not names <= covered):
        return SnapshotCoverage(len(names), None, old_version=old_version)
    started = [(backup.started_at, name) for name, backup in backups.items() if backup.started_at and name in names]
    at, oldest = min(started, default=(None, None))
    return SnapshotCoverage(
        len(names),
        tuple(sorted(names - covered)),
        oldest,
        at,
        unsafe=any(repository.unsafe for repository in observation.repositories),
        failed=tuple(repository.name for repository in observation.repositories if repository.has_failed_verification),
        unverified=tuple(repository.name for repository in observation.repositories if repository.unverified),
        old_version=old_version,
        too_new=list_indices_with_too_new_backup(observation),
        for_rollback=for_rollback and rollback is not None,
        names=tuple(dict.fromkeys(backups[name].snapshot for _, name in sorted(started, reverse=True))),
        is_estimated=rollback is not None and rollback.is_estimated,
        obstacle=_find_observed_obstacle(observation) if for_rollback else "",
        repositories=observation.repositories,
        lost_mounts=tuple(sorted(observation.lost_mounts)),
    )


def list_indices_with_too_new_backup(observation: Observation) -> tuple[str, ...]:
    """Return the indices whose latest backup the oldest version in the cluster cannot restore."""
    if (rollback := observation.rollback_backups) is None:
        return ()
    return tuple(name for name, backup in sorted(observation.backups.items()) if rollback.backups.get(name) != backup)


def find_canary_snapshot_obstacle(
    periods: UpgradePeriods, nodes: Sequence[ObservedNode], master: str, shards: Collection[ShardCopy]
) -> str:
    """Return why the oldest version in the cluster could not restore a snapshot taken now, or an empty string.

    The elected master writes a snapshot's metadata, and the node of each primary writes its files. A replica counts
    too, because it can become the primary.
    """
    oldest = list_current_versions(periods, nodes)[:1]
    newer = {node.name: node.version for node in nodes if is_newer(node.version, *oldest)}
    if master in newer:
        return f"the elected master {quote_name(master)} runs {newer[master]}"
    held = [name for copy in shards for name in (copy.node, copy.relocating_to) if name in newer]
    if not held:
        return ""
    names = format_names([quote_name(name) for name in sorted(set(held))])
    return f"the new version holds {pluralize(len(held), 'shard copy', 'shard copies')}, on {names}"


def list_working_repositories(observation: Observation) -> tuple[WorkingRepository, ...]:
    """Return the repositories that the task must leave working. Only those that can hold backups have been listed."""
    complete = (entry for entry in observation.snapshots if entry.state is SnapshotState.SUCCESS and entry.started_at)
    latest = {snapshot.repository: snapshot.name for snapshot in reversed(list(complete))}
    return tuple(
        WorkingRepository(entry.name, latest.get(entry.name, ""), entry.has_passed_verification)
        for entry in observation.repositories
        if entry.writer is not RepositoryWriter.UNKNOWN and not entry.is_broken
    )


def is_past_old_version(observation: Observation, recorded: Version, target: Version) -> bool:
    """Return whether the target is the elected master or holds a shard, so the old version cannot restore a snapshot.

    `recorded` stays the old version until an upgrade succeeds, even if all nodes already run the target.
    """
    upgraded = {node.name for node in observation.nodes if node.version == target}
    has_old_version = recorded != target or len(upgraded) < len(observation.nodes)
    return has_old_version and (
        observation.elected_master in upgraded or any(map(observation.get_node_copies, upgraded))
    )


def list_unknown_nodes(nodes: Sequence[ObservedNode], master: str, shards: Collection[ShardCopy]) -> list[str]:
    """Return the master and the holders of shards whose version is unknown, because they are not among `nodes`."""
    involved = {master, *(name for copy in shards for name in (copy.node, copy.relocating_to) if name)}
    return sorted(involved - {node.name for node in nodes})


def _find_observed_obstacle(observation: Observation) -> str:
    nodes, master, shards = observation.nodes, observation.elected_master, observation.shards
    if master is None:
        return "the cluster has no elected master"
    if unknown := list_unknown_nodes(nodes, master, shards):
        return f"there is no response from {format_names([*map(quote_name, unknown)])}"
    if observation.running_snapshots:
        return "another snapshot is running"
    return find_canary_snapshot_obstacle((), nodes, master, shards)
