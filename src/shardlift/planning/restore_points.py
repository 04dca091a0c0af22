"""The snapshots that can undo each hop of an upgrade, judged by what the repositories hold now."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import ObservedSnapshot, Task, Version
from shardlift.model.host_report import parse_version
from shardlift.model.plan import PriorSnapshots
from shardlift.model.release_order import get_release_order

SnapshotsByName = Mapping[str, ObservedSnapshot]


@dataclass(frozen=True, slots=True)
class RestorePoint:
    """The snapshots that together bring back the data as it was on `version`.

    `snapshots`: their names, newest first. `ended_at`: when the oldest ended. `missing`: how many indices had none.
    `lost`: the recorded snapshots that have been deleted since, or that no longer count as a backup.
    `is_verified`: whether the repositories could be read. Otherwise, this is only what the task has recorded.
    `lost_mounts`: the mounted indices in these snapshots whose source snapshot is gone.
    """

    version: Version
    snapshots: tuple[str, ...]
    ended_at: datetime | None = None
    missing: int = 0
    lost: tuple[str, ...] = ()
    is_verified: bool = True
    is_before_rebuild: bool = False
    lost_mounts: tuple[str, ...] = ()


def get_source_version(task: Task) -> Version | None:
    """Return the oldest version that the task has upgraded from, or None if that is unknown."""
    versions = filter(None, (parse_version(node.from_version) for node in task.plan.nodes))
    return min(versions, key=get_release_order, default=None)


def find_restore_point(
    task: Task, listed: SnapshotsByName | None, lost_mounts: Collection[str] = ()
) -> RestorePoint | None:
    """Return the way back from one hop. It is None without indices, and for a task of an earlier release.

    `listed` has the snapshots that exist now, with `required_version` set, or is None if that is unknown. A snapshot
    that was taken while the canary waited replaces the recorded ones whose indices it holds. `lost_mounts` has the
    cluster's mounted indices whose source snapshot is gone.
    """
    recorded, version = task.plan.backup, get_source_version(task)
    if recorded is None or version is None:
        return None
    if listed is None:
        return RestorePoint(version, recorded.snapshots, recorded.ended_at, recorded.missing, is_verified=False)
    usable = {name: snapshot for name, snapshot in listed.items() if snapshot.can_restore_into(version)}
    newer = [snapshot for snapshot in usable.values() if _was_taken_during(snapshot, task)]
    newer.sort(key=lambda snapshot: snapshot.started_at or task.created_at, reverse=True)
    needed = _drop_superseded([*newer, *(usable[name] for name in recorded.snapshots if name in usable)])
    covered = {index for snapshot in needed for index in snapshot.indices}
    return RestorePoint(
        version,
        tuple(snapshot.name for snapshot in needed),
        min(filter(None, (snapshot.ended_at for snapshot in needed)), default=None),
        _count_missing(recorded, covered),
        tuple(name for name in recorded.snapshots if name not in usable),
        lost_mounts=tuple(sorted(covered.intersection(lost_mounts))),
    )


def find_point_before_rebuild(
    task: Task, names: Sequence[str], listed: SnapshotsByName, rebuilt: Collection[str]
) -> RestorePoint | None:
    """Return the way back to the original indices, if one of the snapshots in `names` still holds them."""
    if (version := get_source_version(task)) is None:
        return None
    for snapshot in (listed[name] for name in reversed(names) if name in listed):
        if snapshot.can_restore_into(version) and not set(rebuilt).isdisjoint(snapshot.indices):
            return RestorePoint(version, (snapshot.name,), snapshot.ended_at, is_before_rebuild=True)
    return None


def drop_repeated_points(points: Iterable[RestorePoint]) -> list[RestorePoint]:
    """Omit each point that adds no snapshot to the earlier ones, which name the version that took its snapshots."""
    kept: list[RestorePoint] = []
    for point in points:
        known = {name for earlier in kept for name in (*earlier.snapshots, *earlier.lost)}
        if not kept or not known.issuperset((*point.snapshots, *point.lost)):
            kept.append(point)
    return kept


def _was_taken_during(snapshot: ObservedSnapshot, task: Task) -> bool:
    ended_at = snapshot.ended_at
    return ended_at is not None and task.created_at < ended_at <= (task.ended_at or ended_at)


def _drop_superseded(snapshots: Iterable[ObservedSnapshot]) -> list[ObservedSnapshot]:
    """Return the snapshots that hold an index which no newer one does. They must be sorted newest first."""
    covered: set[str] = set()
    needed = []
    for snapshot in snapshots:
        if not covered.issuperset(snapshot.indices):
            needed.append(snapshot)
            covered.update(snapshot.indices)
    return needed


def _count_missing(recorded: PriorSnapshots, covered: set[str]) -> int:
    """Return how many indices still have no snapshot. One that holds the whole sample is taken to hold all indices."""
    found = len(covered.intersection(recorded.missing_sample))
    return 0 if found and found == len(recorded.missing_sample) else recorded.missing - found
