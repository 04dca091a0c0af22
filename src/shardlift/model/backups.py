"""Matching of indices to snapshots, for both real and simulated clusters.

This module finds the snapshot that backs up each index, and the source of each searchable snapshot index.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from datetime import timedelta

from shardlift.model.image import Version
from shardlift.model.observation import Observation, ObservedBackup, RollbackBackups
from shardlift.model.rebuilt_names import IndexNames, get_rebuild_major, is_rebuilt_name
from shardlift.model.snapshot import ObservedRepository, ObservedSnapshot, Restore, SnapshotState, VerificationStatus
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.upgrade_periods import can_restore, list_current_versions

REPOSITORY = "shardlift"
"""The name of the snapshot repository in clusters created by Shardlift."""

# Snapshot timestamps come from a clock that updates every 200 ms, or less often on a busy master.
_CLOCK_LAG = timedelta(seconds=1)
_EXPLAINED_MAX = 5  # the indices of this many snapshots are read even if they cannot count, to tell an operator why
# The index settings that hold a mounted snapshot's name and UUID, in Elasticsearch and in OpenSearch.
_MOUNT_SETTINGS = (
    ("index.store.snapshot.snapshot_name", "index.store.snapshot.snapshot_uuid"),
    ("index.searchable_snapshot.snapshot_id.name", "index.searchable_snapshot.snapshot_id.uuid"),
)


@dataclass(frozen=True, slots=True)
class IndexLifetime:
    """What distinguishes an index from others with the same name. The times are Unix times, and None if unknown.

    No engine reports the index IDs in a snapshot, so times are compared instead.

    `completed_at_s`: for a rebuilt index, when its original was deleted.
    `is_renamed`: it was restored or mounted under a new name, at an unknown time, and has its source's creation date.
    """

    created_at_s: float | None = None
    replaced_at_s: float | None = None
    restore: Restore | None = None
    completed_at_s: float | None = None
    is_renamed: bool = False

    def is_newer_than(self, snapshot: ObservedSnapshot) -> bool:
        """Return whether it is known to have been created or restored after the snapshot started."""
        since_s = self.restore.at.timestamp() if self.restore else self.created_at_s
        return since_s is not None and snapshot.started_at is not None and snapshot.started_at.timestamp() < since_s


@dataclass(frozen=True, slots=True)
class SnapshotNeeds:
    """What a decision needs from the repositories before it is final.

    `unread`: the snapshots that may change it, but lack their details or indices. The most important comes first.
    `selected`: the repository and name of each snapshot that it relies on.
    """

    unread: Sequence[ObservedSnapshot] = ()
    selected: Collection[tuple[str, str]] = ()

    @classmethod
    def from_matches(cls, matches: Sequence[BackupMatch]) -> SnapshotNeeds:
        unread = {(entry.repository, entry.name): entry for match in matches for entry in match.unread}
        selected = {(backup.repository, backup.snapshot) for match in matches for backup in match.backups.values()}
        return cls(list(unread.values()), selected)


@dataclass(frozen=True, slots=True)
class BackupMatch:
    """The latest usable snapshot of each index.

    `unusable`: for an index without a backup, why a snapshot that lists it does not count.
    `unread`: the snapshots that may hold a newer backup, but lack their details or indices. The newest comes first.
    """

    backups: dict[str, ObservedBackup] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    unread: list[ObservedSnapshot] = field(default_factory=list)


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


def list_index_lifetimes(observation: Observation) -> dict[str, IndexLifetime]:
    lifetimes = {}
    deleted = IndexNames(observation.deletions)
    for index in observation.indices:
        # A restored index keeps its creation date. A mounted index recovers from its snapshot on every start.
        restore = None if index.is_searchable_snapshot else observation.restores.get(index.name)
        times_s = (observation.deletions[name] for name in deleted.list_earlier(index.name))
        completed_at_s = min((at_s for at_s in times_s if at_s >= (index.created_at_s or 0)), default=None)
        provided = index.settings.get("index.provided_name", index.name)
        is_renamed = provided != index.name and not provided.startswith("<")  # that would be date math
        lifetimes[index.name] = IndexLifetime(index.created_at_s, None, restore, completed_at_s, is_renamed)
    return lifetimes


def add_backups(
    observation: Observation,
    repositories: Sequence[ObservedRepository],
    snapshots: Iterable[ObservedSnapshot],
    marks: SnapshotMarks,
) -> tuple[Observation, SnapshotNeeds]:
    """Add the latest valid backup of each index, also for a return to the oldest version."""
    marked = marks.mark_snapshots(snapshots)
    indices = list_index_lifetimes(observation)
    versions = list_current_versions(marks.periods, marks.nodes)
    latest = match_backups(indices, marked, versions[-1] if versions else None, originals=True)
    matches, rollback = [latest], None
    if versions[1:]:
        oldest = match_backups(indices, marked, versions[0], originals=True)
        is_estimated = any(period.is_estimated and period.until is None for period in marks.periods)
        matches, rollback = [latest, oldest], RollbackBackups(versions[0], oldest.backups, is_estimated)
    unverified = {backup.repository for backup in latest.backups.values() if not backup.is_verified}
    result = replace(
        observation,
        snapshots=tuple(marked),
        snapshotted_indices=frozenset(latest.backups),
        backups=latest.backups,
        unusable_backups=latest.unusable,
        rollback_backups=rollback,
        repositories=tuple(
            replace(repo, unverified=repo.name in unverified and not repo.read_only) for repo in repositories
        ),
    )
    return result, SnapshotNeeds.from_matches(matches)


def match_backups(
    indices: Mapping[str, IndexLifetime],
    snapshots: Sequence[ObservedSnapshot],
    version: Version | None,
    *,
    originals: bool = False,
) -> BackupMatch:
    """Find the latest snapshot of each index that `version` can restore. The snapshots are marked, and newest first.

    `originals`: the original of a rebuilt index counts too, until an upgrade leaves the version that can open it.
    """
    match = BackupMatch()
    remaining = dict(indices)
    copies = {name for name in indices if is_rebuilt_name(name)}
    renamed = {name for name in copies if originals and version and get_rebuild_major(name) == version.major}
    partial: dict[str, str] = {}
    newer: ObservedSnapshot | None = None
    first_created_s = _find_first_creation_s(remaining)
    for position, snapshot in enumerate(snapshots):
        newer = snapshot if snapshot.started_at else newer
        is_explained = position < _EXPLAINED_MAX
        is_too_old = not is_explained and newer and _is_taken_before(newer, first_created_s)
        if not remaining or (is_too_old and not (renamed & remaining.keys() and _is_from_major(newer, version))):
            break
        exclusion = _find_exclusion_reason(snapshot, version)
        if snapshot.indices is None:
            may_count = exclusion is None and snapshot.state is SnapshotState.SUCCESS
            if may_count or (is_explained and snapshot.state is not SnapshotState.FAILED):
                match.unread.append(snapshot)
            continue
        count = len(remaining)
        for name, mismatch in _find_saved_indices(
            snapshot, remaining, copies, renamed if _is_from_major(snapshot, version) else ()
        ).items():
            problem = exclusion or mismatch
            if problem is None and snapshot.state is SnapshotState.SUCCESS:
                match.backups[name] = _make_backup(snapshot, partial.get(name, ""))
                match.unusable.pop(name, None)
                del remaining[name]
                continue
            if problem is None and snapshot.state is SnapshotState.PARTIAL:
                partial.setdefault(name, snapshot.name)
            match.unusable.setdefault(name, f"{snapshot.name} {problem or f'is {snapshot.state}'}")
        if len(remaining) < count:
            first_created_s = _find_first_creation_s(remaining)
    return match


def _find_saved_indices(
    snapshot: ObservedSnapshot, indices: Mapping[str, IndexLifetime], copies: AbstractSet[str], renamed: Collection[str]
) -> dict[str, str | None]:
    """Return the indices that the snapshot lists, each with the reason why that is no backup, or None.

    `copies` are the rebuilt indices, of which `renamed` may be listed under an earlier name. An index that needed a
    rebuild is older than the major version that took this snapshot, so no other can have had its name in between.
    """
    saved = snapshot.indices or ()
    found = {name: _find_index_mismatch(snapshot, name, indices[name]) for name in indices.keys() & saved}
    if not (copies := copies & indices.keys()) or snapshot.started_at is None:
        return found
    names, started_at_s = IndexNames(saved), snapshot.started_at.timestamp()
    for name in copies:
        index, earlier = indices[name], names.list_earlier(name)
        is_unfinished = bool(earlier) or started_at_s < (index.completed_at_s or 0)
        if name in found and is_unfinished:
            found[name] = f"was taken before the rebuild of {name} had finished"
        if earlier and name in renamed and started_at_s < (index.completed_at_s or index.created_at_s or 0):
            found[name] = _find_index_mismatch(snapshot, earlier[0], IndexLifetime(restore=index.restore))
    return found


def _is_from_major(snapshot: ObservedSnapshot | None, version: Version | None) -> bool:
    return snapshot is not None and version is not None and snapshot.version.startswith(f"{version.major}.")


def _find_first_creation_s(indices: Mapping[str, IndexLifetime]) -> float:
    return min((index.created_at_s or -math.inf for index in indices.values()), default=math.inf)


def _make_backup(snapshot: ObservedSnapshot, newer_partial: str) -> ObservedBackup:
    is_verified = snapshot.verification is VerificationStatus.PASSED
    return ObservedBackup(snapshot.name, snapshot.started_at, snapshot.repository, newer_partial, is_verified)


def _find_exclusion_reason(snapshot: ObservedSnapshot, version: Version | None) -> str | None:
    """Return the reason that disqualifies the entire snapshot as a backup, or None if there is none."""
    if snapshot.foreign:
        return "belongs to a different cluster"
    if snapshot.unsafe:
        return "may contain files from a rolled-back upgrade"
    if snapshot.verification is VerificationStatus.FAILED:
        return "may be incomplete, because its repository failed verification"
    if version and not can_restore(version, snapshot):
        return f"needs version {snapshot.required_version or snapshot.version}"
    return None


def _find_index_mismatch(snapshot: ObservedSnapshot, name: str, index: IndexLifetime) -> str | None:
    """Return why the snapshot may contain another index with the same name, or None if it contains this one."""
    if snapshot.state is SnapshotState.RUNNING:
        return "is still running"
    if snapshot.started_at is None or snapshot.ended_at is None:
        return "could not be read"
    if index.created_at_s is not None and _is_taken_before(snapshot, index.created_at_s):
        return f"was taken before {name} was created"
    if index.replaced_at_s is not None and snapshot.ended_at.timestamp() > index.replaced_at_s:
        return f"was taken after {name} was rebuilt"
    if (restore := index.restore) is not None:
        is_source = (restore.repository, restore.snapshot, restore.index) == (snapshot.repository, snapshot.name, name)
        if not is_source and _is_taken_before(snapshot, restore.at.timestamp()):
            return f"was taken before {name} was restored from {restore.snapshot}"
    return None


def _is_taken_before(snapshot: ObservedSnapshot, timestamp_s: float) -> bool:
    assert snapshot.started_at is not None, "the caller has its details"
    latest_start = snapshot.started_at + _CLOCK_LAG
    return min(latest_start, snapshot.ended_at or latest_start).timestamp() < timestamp_s
