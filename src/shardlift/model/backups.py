"""Matching of indices to snapshots, for both real and simulated clusters.

This module finds the snapshot that backs up each index, and the source of each searchable snapshot index.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from shardlift.model.image import Version
from shardlift.model.observation import Observation, ObservedBackup, ObservedIndex, RollbackBackups
from shardlift.model.snapshot import ObservedRepository, ObservedSnapshot, SnapshotState, VerificationStatus
from shardlift.model.upgrade_periods import (
    UpgradePeriods,
    can_restore,
    end_isolation,
    list_current_versions,
    mark_required_versions,
    reconcile_periods,
)

REPOSITORY = "shardlift"
"""The name of the snapshot repository in clusters created by Shardlift."""

# Snapshot timestamps come from a clock that updates every 200 ms, or less often on a busy master.
_CLOCK_LAG = timedelta(seconds=1)
_NEVER = datetime.min.replace(tzinfo=UTC)
# The index settings that hold a mounted snapshot's name and UUID, in Elasticsearch and in OpenSearch.
_MOUNT_SETTINGS = (
    ("index.store.snapshot.snapshot_name", "index.store.snapshot.snapshot_uuid"),
    ("index.searchable_snapshot.snapshot_id.name", "index.searchable_snapshot.snapshot_id.uuid"),
)


@dataclass(frozen=True, slots=True)
class Restore:
    """The snapshot that an index was restored from. `index` is its name in that snapshot."""

    at: datetime
    repository: str
    snapshot: str
    index: str


@dataclass(frozen=True, slots=True)
class Mount:
    """An index mounted as a searchable snapshot. `uuid` identifies the snapshot."""

    index: str
    snapshot: str
    uuid: str

    def is_backed_by(self, snapshot: ObservedSnapshot) -> bool:
        """Return whether the index is mounted from the given snapshot.

        UUIDs take precedence over names, because a repository can be registered under several names.
        """
        return self.uuid == snapshot.uuid if self.uuid and snapshot.uuid else self.snapshot == snapshot.name


def find_mounted_indices(settings: Mapping[str, Mapping[str, str]]) -> tuple[Mount, ...]:
    """Return the indices mounted as searchable snapshots, given the flat settings of each index."""
    return tuple(
        Mount(index, values.get(name, ""), values.get(uuid, ""))
        for index, values in sorted(settings.items())
        for name, uuid in _MOUNT_SETTINGS
        if name in values or uuid in values
    )


def find_observed_mounts(observation: Observation) -> tuple[Mount, ...]:
    return find_mounted_indices({index.name: index.settings for index in observation.indices})


def select_source_snapshots(mounts: Iterable[Mount], snapshots: Iterable[ObservedSnapshot]) -> list[ObservedSnapshot]:
    """Return the readable snapshots from which one of the indices is mounted."""
    by_name: dict[str, list[Mount]] = {}
    for mount in mounts:
        by_name.setdefault(mount.snapshot, []).append(mount)
    return [
        snapshot
        for snapshot in snapshots
        if snapshot.state is not SnapshotState.FAILED
        and any(mount.is_backed_by(snapshot) for mount in by_name.get(snapshot.name, ()))
    ]


def list_mounts_without_source(mounts: Iterable[Mount], snapshots: Iterable[ObservedSnapshot]) -> tuple[Mount, ...]:
    by_name: dict[str, list[ObservedSnapshot]] = {}
    for snapshot in snapshots:
        by_name.setdefault(snapshot.name, []).append(snapshot)
    return tuple(mount for mount in mounts if not select_source_snapshots([mount], by_name.get(mount.snapshot, ())))


def exclude_lost_mounts(observation: Observation, lost: Sequence[Mount]) -> Observation:
    """Remove the backups of mounted indices without a source. The files of such an index are only in that snapshot."""
    if not lost or observation.snapshotted_indices is None:
        return observation
    sources = {mount.index: mount.snapshot for mount in lost}

    def exclude(backups: Mapping[str, ObservedBackup]) -> dict[str, ObservedBackup]:
        return {name: backup for name, backup in backups.items() if name not in sources}

    rollback = observation.rollback_backups
    return replace(
        observation,
        snapshotted_indices=observation.snapshotted_indices.difference(sources),
        backups=exclude(observation.backups),
        rollback_backups=rollback and replace(rollback, backups=exclude(rollback.backups)),
        lost_mounts=sources,
    )


def choose_default_repository(repositories: Sequence[ObservedRepository], bucket: str) -> ObservedRepository | None:
    """Return the repository to use on an adopted cluster, or None if the choice is ambiguous.

    A repository with the same name as the bucket is preferred, followed by one named `shardlift`. Otherwise, a
    repository is chosen if it is the cluster's only writable repository or its only repository.
    """
    by_name = {repo.name: repo for repo in repositories}
    candidates = [repo for repo in repositories if not repo.read_only] or repositories
    return by_name.get(bucket) or by_name.get(REPOSITORY) or (candidates[0] if len(candidates) == 1 else None)


def add_backups(
    observation: Observation,
    repositories: Sequence[ObservedRepository],
    snapshots: Mapping[str, Iterable[ObservedSnapshot]],
    restores: Mapping[str, Restore],
    periods: UpgradePeriods = (),
) -> Observation:
    """Return the observation with the latest valid backup of each index, also for a return to the oldest version.

    `snapshots` is keyed by repository, and `restores` by index.
    """
    nodes = observation.nodes
    periods = reconcile_periods(periods, nodes)
    if _has_canary_shards(observation, periods):
        periods = end_isolation(periods, None)
    marked = {repository: mark_required_versions(listed, periods, nodes) for repository, listed in snapshots.items()}
    versions = list_current_versions(periods, nodes)
    result = _match_backups(observation, repositories, marked, restores, versions[-1] if versions else None)
    if len(versions) <= 1:
        return result
    backups = _match_backups(observation, (), marked, restores, versions[0]).backups
    is_estimated = any(period.is_estimated and period.until is None for period in periods)
    return replace(result, rollback_backups=RollbackBackups(versions[0], backups, is_estimated))


def _has_canary_shards(observation: Observation, periods: UpgradePeriods) -> bool:
    """Return whether a canary that should be empty holds shards, because another client removed its exclusion."""
    isolated = {period.new for period in periods if period.is_isolated}
    return any(node.version in isolated and observation.get_node_copies(node.name) for node in observation.nodes)


def _match_backups(
    observation: Observation,
    repositories: Sequence[ObservedRepository],
    snapshots: Mapping[str, Iterable[ObservedSnapshot]],
    restores: Mapping[str, Restore],
    version: Version | None,
) -> Observation:
    """Return the observation with the latest snapshot of each index that `version` can restore."""
    remaining = {index.name: index for index in observation.indices}
    backups: dict[str, ObservedBackup] = {}
    uncounted: dict[str, str] = {}
    partial: dict[str, str] = {}
    unverified: set[str] = set()
    pairs = [(repository, entry) for repository, listed in snapshots.items() for entry in listed]
    for repository, snapshot in sorted(pairs, key=lambda pair: _get_sort_key(pair[1]), reverse=True):
        exclusion = _find_exclusion_reason(snapshot, version)
        for name in remaining.keys() & snapshot.indices:
            problem = exclusion or _find_index_mismatch(repository, snapshot, remaining[name], restores.get(name))
            if problem is None and snapshot.state is SnapshotState.SUCCESS:
                backups[name] = ObservedBackup(snapshot.name, snapshot.ended_at, repository, partial.get(name, ""))
                if snapshot.verification is VerificationStatus.UNVERIFIED:
                    unverified.add(repository)
                del remaining[name]
                continue
            if problem is None and snapshot.state is SnapshotState.PARTIAL:
                partial.setdefault(name, snapshot.name)
            uncounted.setdefault(name, f"{snapshot.name} {problem or f'is {snapshot.state}'}")
    return replace(
        observation,
        snapshotted_indices=frozenset(backups),
        backups=backups,
        unusable_backups={name: reason for name, reason in uncounted.items() if name in remaining},
        repositories=tuple(
            replace(repo, unverified=repo.name in unverified and not repo.read_only) for repo in repositories
        ),
    )


def _get_sort_key(snapshot: ObservedSnapshot) -> tuple[datetime, datetime]:
    """Return a key that sorts snapshots by start time.

    The start time, rather than the end time, determines which documents a snapshot contains.
    """
    return snapshot.started_at or _NEVER, snapshot.ended_at or _NEVER


def _find_exclusion_reason(snapshot: ObservedSnapshot, version: Version | None) -> str | None:
    """Return the reason that disqualifies the entire snapshot as a backup, or None if there is none."""
    if snapshot.foreign:
        return "belongs to a different cluster"
    if snapshot.unsafe:
        return "may contain files from a rolled-back upgrade"
    if snapshot.verification is VerificationStatus.FAILED:
        return "may be incomplete, because its repository failed verification"
    if version and not can_restore(version, snapshot):
        return f"needs version {snapshot.required_version}"
    return None


def _find_index_mismatch(
    repository: str, snapshot: ObservedSnapshot, index: ObservedIndex, restore: Restore | None
) -> str | None:
    """Check that the snapshot contains this index, rather than another index with the same name.

    Returns a description of the possible mismatch, or None if the index matches. No engine reports the index IDs in a
    snapshot, so timestamps are compared instead.
    """
    if snapshot.state is SnapshotState.RUNNING:
        return "is still running"
    if snapshot.started_at is None or snapshot.ended_at is None:
        return "could not be read"
    created = index.settings.get("index.creation_date", "")
    if created.isdecimal() and _is_taken_before(snapshot, int(created) / 1000):
        return f"was taken before {index.name} was created"
    # A restored index keeps its original creation date. A mounted index recovers from its snapshot on every start.
    if restore is not None and not index.is_searchable_snapshot:
        origin = (restore.repository, restore.snapshot, restore.index) == (repository, snapshot.name, index.name)
        if not origin and _is_taken_before(snapshot, restore.at.timestamp()):
            return f"was taken before {index.name} was restored from {restore.snapshot}"
    return None


def _is_taken_before(snapshot: ObservedSnapshot, timestamp_s: float) -> bool:
    started, ended = _get_sort_key(snapshot)
    return min(started + _CLOCK_LAG, ended).timestamp() < timestamp_s
