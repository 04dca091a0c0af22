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
    `names`: the latest snapshots of the indices, newest first.
    `unsafe`: whether a repository needs rotation after a rollback.
    `failed`: the repositories that failed their latest verification.
    `unverified`: the repositories with unverified backups.
    `old_version`: the oldest version of a partly upgraded cluster, or empty if all nodes run the same one.
    `too_new`: the indices whose latest backup `old_version` cannot restore.
    `for_rollback`: whether `missing` and `oldest` ignore those backups.
    `is_estimated`: whether it is uncertain when the new version first ran.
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
    ended = [
        (backup.ended_at, name) for name, backup in backups.items() if backup.ended_at is not None and name in names
    ]
    at, oldest = min(ended, default=(None, None))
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
        names=tuple(dict.fromkeys(backups[name].snapshot for _, name in sorted(ended, reverse=True))),
        is_estimated=rollback is not None and rollback.is_estimated,
    )


def list_indices_with_too_new_backup(observation: Observation) -> tuple[str, ...]:
    """Return the indices whose latest backup the oldest version in the cluster cannot restore."""
    if (rollback := observation.rollback_backups) is None:
        return ()
    return tuple(name for name, backup in sorted(observation.backups.items()) if rollback.backups.get(name) != backup)
