"""The age and coverage of the latest snapshots, which are the last recovery option after an upgrade."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Observation


@dataclass(frozen=True, slots=True)
class SnapshotCoverage:
    """A summary of the latest snapshot of each index.

    `missing`: the indices without a complete snapshot, or None if unknown.
    `oldest`, `oldest_at`: the least recently backed up index and the end time of its snapshot, or None if unknown.
    `unsafe`: whether a repository needs rotation after a rollback.
    `failed`: the repositories that failed their latest verification.
    `unverified`: the repositories with unverified backups.
    """

    indices: int
    missing: tuple[str, ...] | None
    oldest: str | None = None
    oldest_at: datetime | None = None
    unsafe: bool = False
    failed: tuple[str, ...] = ()
    unverified: tuple[str, ...] = ()


def summarize_snapshot_coverage(observation: Observation) -> SnapshotCoverage:
    """Summarize the snapshots that the cluster could be restored from."""
    names = {index.name for index in observation.indices}
    unread = any(repository.problem for repository in observation.repositories)
    if observation.snapshotted_indices is None or (unread and not names <= observation.snapshotted_indices):
        return SnapshotCoverage(len(names), None)
    ended = [
        (backup.ended_at, name)
        for name, backup in observation.backups.items()
        if backup.ended_at is not None and name in names
    ]
    at, oldest = min(ended, default=(None, None))
    return SnapshotCoverage(
        len(names),
        tuple(sorted(names - observation.snapshotted_indices)),
        oldest,
        at,
        unsafe=any(repository.unsafe for repository in observation.repositories),
        failed=tuple(repository.name for repository in observation.repositories if repository.has_failed_verification),
        unverified=tuple(repository.name for repository in observation.repositories if repository.unverified),
    )
