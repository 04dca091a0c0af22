"""Determines which snapshot backs up each index, and which one each searchable snapshot is mounted from.

Used by both real and simulated clusters.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from shardlift.model.observation import BackupSeen, IndexSeen, Observation
from shardlift.model.snapshot import RepositorySeen, SnapshotSeen, SnapshotState, VerificationStatus

REPOSITORY = "shardlift"
"""The name of the snapshot repository in clusters created by Shardlift."""

# Snapshot timestamps come from a clock that updates every 200 ms, or less often on a busy master.
_LAG = timedelta(seconds=1)
_NEVER = datetime.min.replace(tzinfo=UTC)
# The index settings that hold a mounted snapshot's name and UUID, in Elasticsearch and in OpenSearch.
_MOUNTED = (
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

    def needs(self, snapshot: SnapshotSeen) -> bool:
        """Return whether the index is mounted from the given snapshot.

        UUIDs take precedence over names, because a repository can be registered under several names.
        """
        return self.uuid == snapshot.uuid if self.uuid and snapshot.uuid else self.snapshot == snapshot.name


def mounts(settings: Mapping[str, Mapping[str, str]]) -> tuple[Mount, ...]:
    """Return the indices mounted as searchable snapshots, given the flat settings of each index."""
    return tuple(
        Mount(index, own.get(name, ""), own.get(uuid, ""))
        for index, own in sorted(settings.items())
        for name, uuid in _MOUNTED
        if name in own or uuid in own
    )


def own_repository(repositories: Sequence[RepositorySeen], bucket: str) -> RepositorySeen | None:
    """Return the repository to use on an adopted cluster, or None if the choice is ambiguous.

    In order of preference: the one named after the bucket, `shardlift`, the only writable one, or the only one.
    """
    by_name = {one.name: one for one in repositories}
    left = [one for one in repositories if not one.read_only] or repositories
    return by_name.get(bucket) or by_name.get(REPOSITORY) or (left[0] if len(left) == 1 else None)


def with_backups(
    seen: Observation,
    repositories: Sequence[RepositorySeen],
    snapshots: Mapping[str, Iterable[SnapshotSeen]],
    restores: Mapping[str, Restore],
) -> Observation:
    """Return the observation with the latest valid backup of each index.

    `snapshots` is keyed by repository, and `restores` by index.
    """
    left = {index.name: index for index in seen.indices}
    backups: dict[str, BackupSeen] = {}
    uncounted: dict[str, str] = {}
    partial: dict[str, str] = {}
    unverified: set[str] = set()
    found = [(repository, one) for repository, listed in snapshots.items() for one in listed]
    for repository, one in sorted(found, key=lambda pair: _order(pair[1]), reverse=True):
        for name in left.keys() & one.indices:
            doubt = _discount(one) or _doubt(repository, one, left[name], restores.get(name))
            if doubt is None and one.state is SnapshotState.SUCCESS:
                backups[name] = BackupSeen(one.name, one.ended_at, repository, partial.get(name, ""))
                if one.verification is VerificationStatus.UNVERIFIED:
                    unverified.add(repository)
                del left[name]
                continue
            if doubt is None and one.state is SnapshotState.PARTIAL:
                partial.setdefault(name, one.name)
            uncounted.setdefault(name, f"{one.name} {doubt or f'is {one.state}'}")
    return replace(
        seen,
        snapshotted=frozenset(backups),
        backups=backups,
        uncounted={name: why for name, why in uncounted.items() if name in left},
        repositories=tuple(replace(one, unverified=one.name in unverified) for one in repositories),
    )


def _order(snapshot: SnapshotSeen) -> tuple[datetime, datetime]:
    """Return a key that sorts snapshots by start time, which determines the documents that they contain."""
    return snapshot.started_at or _NEVER, snapshot.ended_at or _NEVER


def _discount(snapshot: SnapshotSeen) -> str | None:
    """Return why the snapshot cannot count as a backup of any index, or None."""
    if snapshot.foreign:
        return "belongs to a different cluster"
    if snapshot.unsafe:
        return "may contain files from a rolled-back upgrade"
    if snapshot.verification is VerificationStatus.FAILED:
        return "may be incomplete, because its repository failed verification"
    return None


def _doubt(repository: str, snapshot: SnapshotSeen, index: IndexSeen, restore: Restore | None) -> str | None:
    """Return why the snapshot may contain a different index of the same name, or None if it contains this one.

    No engine reports the index IDs in a snapshot, so timestamps are compared instead.
    """
    if snapshot.state is SnapshotState.RUNNING:
        return "is still running"
    if snapshot.started_at is None or snapshot.ended_at is None:
        return "could not be read"
    created = index.settings.get("index.creation_date", "")
    if created.isdecimal() and _before(snapshot, int(created) / 1000):
        return f"was taken before {index.name} was created"
    # A restored index keeps its original creation date. A mounted index recovers from its snapshot on every start.
    if restore is not None and not index.searchable_snapshot:
        origin = (restore.repository, restore.snapshot, restore.index) == (repository, snapshot.name, index.name)
        if not origin and _before(snapshot, restore.at.timestamp()):
            return f"was taken before {index.name} was restored from {restore.snapshot}"
    return None


def _before(snapshot: SnapshotSeen, moment_s: float) -> bool:
    started, ended = _order(snapshot)
    return min(started + _LAG, ended).timestamp() < moment_s
