"""Decides which snapshots may contain files from the history that a rollback abandoned.

The engines reuse a shard's files from an earlier snapshot in the same repository if the history UUID, force-merge UUID
and maximum sequence number match (`SnapshotShardsService.getShardStateId`). A rollback rewinds the sequence numbers and
keeps the UUIDs. A later snapshot can therefore succeed with the files of the new version, and pass them on to further
snapshots after the original is deleted. Repositories are identified by location, because their names can change.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from shardlift.model.snapshot import SnapshotSeen

Definition = Mapping[str, Any]
"""The request body that registers a repository."""

DIRECTORY_PREFIX = "after-rollback-"
_LOCATION_KEYS = ("uri", "bucket", "container", "location", "path", "base_path")


@dataclass(frozen=True, slots=True)
class AbandonedHistory:
    """The period from `since` to `until` in which the new version may have run, before the rollback `task_id`.

    `exposed`: the repository locations that the new version could write to, each with the snapshots known to be from
    that period. None means unknown, so every location is exposed.
    `clean`: the locations that had no snapshot newer than `since` when checked after the rollback.
    """

    task_id: str
    since: datetime
    until: datetime
    exposed: Mapping[str, Sequence[str]] | None = None
    clean: frozenset[str] = frozenset()

    @property
    def directory(self) -> str:
        """A directory name that cannot have existed before this rollback."""
        return f"{DIRECTORY_PREFIX}{self.task_id[:8]}"

    def affects(self, location: str, snapshots: Collection[SnapshotSeen]) -> bool:
        if any(one.started_at and self.since <= one.started_at < self.until for one in snapshots):
            return True
        return location not in self.clean and (self.exposed is None or location in self.exposed)


def locate(definition: Definition) -> str:
    """Return where a repository stores its files."""
    settings = definition.get("settings", {})
    return posixpath.normpath("/".join(str(settings[key]) for key in _LOCATION_KEYS if settings.get(key)))


def affected_since(
    histories: Sequence[AbandonedHistory], location: str, snapshots: Collection[SnapshotSeen]
) -> datetime | None:
    """Return the time from which snapshots at this location are unsafe, or None if all are safe.

    `histories` must be sorted oldest first.
    """
    since = None
    for history in reversed(histories):
        if history.directory in location:
            break
        if history.affects(location, snapshots):
            since = history.since
    return since


def taken_since(since: datetime, snapshots: Collection[SnapshotSeen]) -> list[str]:
    """Return the names of the snapshots that started at or after `since`, or whose start time is unknown."""
    return sorted(one.name for one in snapshots if one.started_at is None or one.started_at >= since)


def mark_unsafe(
    histories: Sequence[AbandonedHistory], location: str, snapshots: Collection[SnapshotSeen]
) -> list[SnapshotSeen]:
    """Return a repository's snapshots with `unsafe` set where it applies.

    Snapshots without details are left unchanged, because they never count as backups.
    """
    since = affected_since(histories, location, snapshots)
    return [
        replace(one, unsafe=True) if since and one.started_at and one.started_at >= since else one for one in snapshots
    ]
