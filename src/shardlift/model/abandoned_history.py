"""Detection of snapshots that may contain files from an upgrade that was rolled back.

The engines reuse a shard's files from an earlier snapshot in the same repository if the history UUID, force-merge UUID
and maximum sequence number match (`SnapshotShardsService.getShardStateId`). A rollback rewinds the sequence numbers but
keeps the UUIDs, so all three can match although the data differs. A snapshot taken after the rollback can therefore
succeed while reusing files that the new version wrote. Further snapshots can inherit those files, even after the
original snapshot is deleted.

Repositories are identified by location, because their names can change.
"""

import posixpath
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from shardlift.model.snapshot import ObservedSnapshot

Definition = Mapping[str, Any]
"""The request body that registers a repository."""

DIRECTORY_PREFIX = "after-rollback-"
_LOCATION_KEYS = ("uri", "bucket", "container", "location", "path", "base_path")


@dataclass(frozen=True, slots=True)
class UnrotatedRepository:
    """A repository that may be affected by a rollback, and that Shardlift could not rotate.

    `name`: empty if the repositories could not be listed.
    `is_locked`: Shardlift has made it read-only, or was about to, so that new snapshots fail visibly.
    """

    name: str
    reason: str
    is_locked: bool = False


@dataclass(frozen=True, slots=True)
class AbandonedHistory:
    """The period in which the new version may have run before an upgrade was rolled back.

    `task_id`: the ID of the rollback task.
    `since`, `until`: the start and end of the period.
    `exposed`: the repository locations that the new version could write to, each with the snapshots known to be from
    that period. If it is None, the locations are unknown and all are treated as exposed.
    `clean`: the locations that had no snapshot newer than `since` when checked after the rollback.
    `unrotated`: what the latest attempt to rotate has left, or None if there was no attempt.
    """

    task_id: str
    since: datetime
    until: datetime
    exposed: Mapping[str, Sequence[str]] | None = None
    clean: frozenset[str] = frozenset()
    unrotated: tuple[UnrotatedRepository, ...] | None = None

    @property
    def directory(self) -> str:
        """The name of the repository subdirectory for snapshots taken after this rollback.

        The name is derived from the rollback's task ID, so the directory cannot have existed before the rollback.
        """
        return f"{DIRECTORY_PREFIX}{self.task_id[:8]}"

    @property
    def archive_suffix(self) -> str:
        """The end of the names of the read-only repositories that keep the snapshots from before the rotation."""
        return f"-before-{self.task_id[:8]}"

    def has_affected_location(self, location: str, snapshots: Collection[ObservedSnapshot]) -> bool:
        if any(snapshot.started_at and self.since <= snapshot.started_at < self.until for snapshot in snapshots):
            return True
        return location not in self.clean and (self.exposed is None or location in self.exposed)


def list_unrotated(histories: Sequence[AbandonedHistory]) -> tuple[UnrotatedRepository, ...]:
    """Return the repositories that need an operator. `histories` must be sorted oldest first."""
    return next((history.unrotated for history in reversed(histories) if history.unrotated is not None), ())


def find_original_repository(histories: Sequence[AbandonedHistory], name: str) -> str | None:
    """Return the repository that wrote the snapshots of a read-only one, if a rollback has made that read-only.

    The snapshots of any other read-only repository may belong to another cluster.
    """
    for history in histories:
        if name.endswith(history.archive_suffix):
            return name.removesuffix(history.archive_suffix)
    return name if any(entry.is_locked and entry.name == name for entry in list_unrotated(histories)) else None


def get_repository_location(definition: Definition) -> str:
    """Return the storage location of a snapshot repository as a normalized path."""
    settings = definition.get("settings", {})
    return posixpath.normpath("/".join(str(settings[key]) for key in _LOCATION_KEYS if settings.get(key)))


def find_unsafe_period_start(
    histories: Sequence[AbandonedHistory], location: str, snapshots: Collection[ObservedSnapshot]
) -> datetime | None:
    """Return the time from which snapshots at this location are unsafe, or None if all are safe.

    `histories` must be sorted oldest first.
    """
    since = None
    for history in reversed(histories):
        if history.directory in location:
            break
        if history.has_affected_location(location, snapshots):
            since = history.since
    return since


def list_snapshots_since(since: datetime, snapshots: Collection[ObservedSnapshot]) -> list[str]:
    """Return the names of the snapshots that started at or after `since`, or whose start time is unknown."""
    return sorted(
        snapshot.name for snapshot in snapshots if snapshot.started_at is None or snapshot.started_at >= since
    )


def mark_unsafe_snapshots(
    histories: Sequence[AbandonedHistory], location: str, snapshots: Collection[ObservedSnapshot]
) -> list[ObservedSnapshot]:
    """Return a repository's snapshots, flagging those that may contain rolled-back files as `unsafe`.

    Snapshots whose details were not fetched are left unchanged, because they never count as backups.
    """
    since = find_unsafe_period_start(histories, location, snapshots)
    return [
        replace(snapshot, unsafe=True) if since and snapshot.started_at and snapshot.started_at >= since else snapshot
        for snapshot in snapshots
    ]
