"""The ways back from an upgrade: the snapshots that can undo each hop and each rebuild.

`find_ways_back` uses only the snapshots that exist and the upgrade's history. It does not matter who has taken a
snapshot, what its name is, or how the upgrade has ended.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from shardlift.model import Cluster, Observation, ObservedRepository, ObservedSnapshot, Task, TaskStatus, Version
from shardlift.model.backups import BackupMatch, IndexLifetime, SnapshotNeeds, list_index_lifetimes, match_backups
from shardlift.model.host_report import parse_version
from shardlift.model.plan import PriorSnapshots
from shardlift.model.rebuilt_names import IndexNames, is_rebuilt_name
from shardlift.model.reindexing import RebuildResult
from shardlift.model.release_order import get_release_order
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.snapshot_releases import find_restoring_release
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.model.upgrade_periods import UpgradePeriod, UpgradePeriods, list_current_versions
from shardlift.releases.snapshot_formats import VERSION_ERROR


@dataclass(frozen=True, slots=True)
class UpgradeHistory:
    """What a whole upgrade has done, oldest first.

    `tasks`: the tasks that have changed nodes and were not undone. A hop has several if it was aborted and repeated.
    `requests`: the snapshots of all its tasks and rebuilds.
    `targets`: the version of each task's image, by its ID, as far as the image is still known.
    """

    tasks: Sequence[Task] = ()
    rebuilds: Sequence[RebuildResult] = ()
    requests: Sequence[SnapshotRequest] = ()
    targets: Mapping[str, Version] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SnapshotInventory:
    """A cluster's indices and snapshots, as they are now.

    `is_complete`: every repository could be listed, and has no snapshot that only another version can read.
    `lost_mounts`: the mounted indices whose source snapshot is gone.
    """

    indices: Mapping[str, IndexLifetime]
    snapshots: Sequence[ObservedSnapshot]
    marks: SnapshotMarks
    is_complete: bool = True
    lost_mounts: Collection[str] = ()

    @classmethod
    def from_observation(cls, observation: Observation, cluster: Cluster) -> SnapshotInventory | None:
        """Return None if the observation lacks the repositories."""
        if observation.snapshotted_indices is None:
            return None
        locations = {repository.name: repository.location for repository in observation.repositories}
        marks = SnapshotMarks(cluster.abandoned, cluster.verifications, locations)
        listed = {snapshot.repository for snapshot in observation.snapshots}
        return cls(
            list_index_lifetimes(observation),
            observation.snapshots,
            marks.with_observed_versions(observation, cluster.upgrade_periods),
            all(_is_fully_listed(repository, listed) for repository in observation.repositories),
            frozenset(observation.lost_mounts),
        )


def _is_fully_listed(repository: ObservedRepository, listed: Collection[str]) -> bool:
    """A snapshot that only the running version cannot read is not lost."""
    return not repository.problem or (repository.name in listed and VERSION_ERROR not in repository.problem)


@dataclass(frozen=True, slots=True)
class RestorePoint:
    """The snapshots that together bring back the data as it was on `version`, which can open all of their indices.

    `snapshots`: their names, newest first. `taken_at`: when the oldest started.
    `missing`: the indices of that time that are in none of them, or None if that is unknown.
    `newer`: the indices of that time that came after the snapshots. They are later writes, and not missing.
    `recorded_gap`: how many indices were in no snapshot when the task started. It is set only if `is_verified` is not.
    `lost`: the snapshots that the upgrade has relied on, but that are gone or no longer count as a backup.
    `is_verified`: whether the repositories could be read. Otherwise, this is only what the task has recorded.
    `is_estimated`: no task has recorded when the new version first ran, so a snapshot may be too new.
    `lost_mounts`: the mounted indices in these snapshots whose source snapshot is gone.
    """

    version: Version
    snapshots: tuple[str, ...]
    repositories: tuple[str, ...] = ()
    taken_at: datetime | None = None
    missing: tuple[str, ...] | None = ()
    lost: tuple[str, ...] = ()
    is_verified: bool = True
    is_estimated: bool = False
    is_before_rebuild: bool = False
    lost_mounts: tuple[str, ...] = ()
    newer: tuple[str, ...] = ()
    recorded_gap: int = 0


@dataclass(frozen=True, slots=True)
class WaysBack:
    """The restore points, oldest first. They are final once the `needs` are met."""

    points: list[RestorePoint] = field(default_factory=list)
    needs: SnapshotNeeds = field(default_factory=SnapshotNeeds)


@dataclass(frozen=True, slots=True)
class _Hop:
    """The tasks that have left `version`. `period` is None until the new version can hold shards."""

    version: Version
    tasks: Sequence[Task]
    period: UpgradePeriod | None

    @property
    def no_return_at_s(self) -> float:
        """The Unix time from which the cluster's data was on the new version."""
        if self.period is not None:
            return self.period.since.timestamp()
        last = self.tasks[-1]
        return (last.begun_at or last.created_at).timestamp() if last.status is TaskStatus.SUCCESS else math.inf


def list_source_versions(task: Task) -> list[Version]:
    """Return the versions that the task's nodes were running when it was planned, oldest first."""
    return sorted(filter(None, {parse_version(node.from_version) for node in task.plan.nodes}), key=get_release_order)


def find_ways_back(history: UpgradeHistory, inventory: SnapshotInventory | None) -> WaysBack:
    """Return the ways back. Without an inventory, they are only what the tasks have recorded."""
    if inventory is None:
        recorded = (_get_recorded_point(hop, history) for hop in _split_into_hops(history, ()))
        return WaysBack(_drop_repeated_points(filter(None, recorded)))
    marks = inventory.marks
    inventory = replace(inventory, snapshots=marks.mark_snapshots(inventory.snapshots))
    lifetimes = _list_lifetimes(inventory.indices, history.rebuilds)
    points: list[RestorePoint] = []
    matches: list[BackupMatch] = []

    def add_rebuild_point(version: Version, since_s: float, until_s: float) -> None:
        replaced = {name: index for name, index in lifetimes if since_s < (index.replaced_at_s or -math.inf) <= until_s}
        match = match_backups(replaced, inventory.snapshots, version)
        matches.append(match)
        if match.backups:
            point = _build_point(version, replaced, match, history, inventory)
            points.append(replace(point, is_before_rebuild=True))

    since_s = -math.inf
    for hop in _split_into_hops(history, marks.periods):
        add_rebuild_point(hop.version, since_s, hop.no_return_at_s)
        since_s = hop.no_return_at_s
        point, match = _find_hop_point(hop, history, lifetimes, inventory)
        points += filter(None, [point])
        matches.append(match)
    for version in list_current_versions(marks.periods, marks.nodes)[-1:]:
        add_rebuild_point(version, since_s, math.inf)  # no hop has followed these
    return WaysBack(_drop_repeated_points(points), SnapshotNeeds.from_matches(matches))


def _split_into_hops(history: UpgradeHistory, periods: UpgradePeriods) -> Iterator[_Hop]:
    """Group the tasks by the newest version that they have left, which can restore all indices of that time.

    After an earlier attempt, some or all nodes of a task can run its target already.
    """
    sources: dict[str, Version] = {}
    by_version: dict[Version, list[Task]] = {}
    for task in history.tasks:
        if versions := list_source_versions(task):
            older = [version for version in versions if version != history.targets.get(task.image_id)]
            by_version.setdefault(sources.setdefault(task.image_id, (older or versions)[-1]), []).append(task)
    for version, attempts in by_version.items():
        first, last = attempts[0].created_at, attempts[-1].ended_at
        overlapping = (
            period
            for period in periods
            if period.old == version and not period.is_isolated
            if (period.until is None or period.until >= first) and (last is None or period.since <= last)
        )
        yield _Hop(version, attempts, min(overlapping, key=lambda period: period.since, default=None))


def _list_lifetimes(
    indices: Mapping[str, IndexLifetime], rebuilds: Sequence[RebuildResult]
) -> list[tuple[str, IndexLifetime]]:
    """Return the current indices, and the originals that they have replaced, each until its copy was created."""
    lifetimes = list(indices.items())
    latest = dict(indices)
    for result in reversed(rebuilds):
        if (copy := latest.pop(result.new or "", None)) is not None:
            original = IndexLifetime(result.created_at_s, copy.created_at_s or copy.replaced_at_s)
            lifetimes.append((result.index, original))
            latest[result.index] = original
    return lifetimes


def _find_hop_point(
    hop: _Hop,
    history: UpgradeHistory,
    lifetimes: Sequence[tuple[str, IndexLifetime]],
    inventory: SnapshotInventory,
) -> tuple[RestorePoint | None, BackupMatch]:
    """Cover the indices of the hop's time that still exist, and those of its latest snapshot, which may be gone."""
    at_s, last, snapshots = hop.no_return_at_s, hop.tasks[-1], inventory.snapshots
    if last.status is TaskStatus.SUCCESS:  # the new image can have the same version, or the same snapshot format
        end_s = last.ended_at.timestamp() if hop.period and last.ended_at else at_s
        snapshots = [entry for entry in snapshots if not entry.started_at or entry.started_at.timestamp() <= end_s]
    recorded = _get_record(hop, history)
    relied_on = [entry for entry in snapshots if recorded and entry.name in recorded.snapshots]
    usable = [entry for entry in relied_on if entry.can_restore_into(hop.version)]
    replaced = {name for name, index in lifetimes if index.replaced_at_s is not None}
    indices = {name: IndexLifetime() for entry in usable[:1] for name in entry.indices or () if name not in replaced}
    indices |= {
        name: index
        for name, index in lifetimes
        if (index.created_at_s or -math.inf) <= at_s and (index.replaced_at_s is None or at_s < index.replaced_at_s)
    }
    restored = {name for name, index in indices.items() if index.restore and index.restore.at.timestamp() > at_s}
    indices |= {name: replace(indices[name], restore=None) for name in restored}
    match = match_backups(indices, snapshots, hop.version)
    if usable and _list_own_snapshots(hop, history):  # it has all indices, so a copy that it lacks came later
        restored |= {name for name, index in indices.items() if index.is_renamed and not index.restore}
    indices = {name: index for name, index in indices.items() if name in match.backups or name not in restored}
    match.unread[:0] = (entry for entry in usable[:1] if entry.indices is None)
    if not indices:
        return None, match
    names = {entry.name for entry in usable}
    is_known = inventory.is_complete
    point = replace(
        _build_point(hop.version, indices, match, history, inventory),
        lost=tuple(name for name in recorded.snapshots if name not in names) if recorded and is_known else (),
        is_estimated=hop.period is not None and hop.period.is_estimated,
    )
    if not point.snapshots and not is_known:
        return _get_recorded_point(hop, history) or point, match
    return point, match


def _build_point(
    version: Version,
    indices: Mapping[str, IndexLifetime],
    match: BackupMatch,
    history: UpgradeHistory,
    inventory: SnapshotInventory,
) -> RestorePoint:
    selected = {(backup.repository, backup.snapshot) for backup in match.backups.values()}
    used = [snapshot for snapshot in inventory.snapshots if (snapshot.repository, snapshot.name) in selected]
    absent = {name: index for name, index in indices.items() if name not in match.backups}
    newer = _select_newer(absent, used, history.rebuilds) if used else set()
    missing = tuple(sorted(absent.keys() - newer))
    marks = inventory.marks
    return RestorePoint(
        find_restoring_release(used[0], version, marks.periods, marks.nodes) if used else version,
        tuple(snapshot.name for snapshot in used),
        tuple(dict.fromkeys(snapshot.repository for snapshot in used)),
        used[-1].started_at if used else None,
        None if missing and (match.unread or not inventory.is_complete) else missing,
        lost_mounts=tuple(sorted(match.backups.keys() & inventory.lost_mounts)),
        newer=tuple(sorted(newer)),
    )


def _select_newer(
    indices: Mapping[str, IndexLifetime], used: Sequence[ObservedSnapshot], rebuilds: Sequence[RebuildResult]
) -> set[str]:
    """Return the indices that came after all the snapshots. A rebuilt one has older data, so it needs its original."""
    newer = {name for name, index in indices.items() if index.is_newer_than(used[0])}
    rebuilt = {result.new for result in rebuilds}
    if copies := {name for name in newer if name in rebuilt or is_rebuilt_name(name)}:
        saved = IndexNames(name for snapshot in used for name in snapshot.indices or ())
        newer -= {name for name in copies if not saved.list_all(name)}
    return newer


def _list_own_snapshots(hop: _Hop, history: UpgradeHistory) -> list[SnapshotRequest]:
    task_ids = {task.id for task in hop.tasks}
    return [request for request in history.requests if request.task_id in task_ids and request.uuid]


def _get_record(hop: _Hop, history: UpgradeHistory) -> PriorSnapshots | None:
    """Return the hop's latest own snapshot for the old version, or else those that it has found at its start."""
    if own := _list_own_snapshots(hop, history):
        return PriorSnapshots((own[-1].name,), own[-1].created_at)
    return hop.tasks[0].plan.backup


def _get_recorded_point(hop: _Hop, history: UpgradeHistory) -> RestorePoint | None:
    if (recorded := _get_record(hop, history)) is None:
        return None
    repositories = tuple(request.repository for request in _list_own_snapshots(hop, history)[-1:])
    point = RestorePoint(hop.version, recorded.snapshots, repositories, recorded.taken_at, None, is_verified=False)
    return replace(point, recorded_gap=recorded.missing)


def _drop_repeated_points(points: Iterable[RestorePoint]) -> list[RestorePoint]:
    """Omit each point that adds no snapshot to the earlier ones, which name the version that took its snapshots."""
    kept: list[RestorePoint] = []
    for point in points:
        known = {name for earlier in kept for name in (*earlier.snapshots, *earlier.lost)}
        if not kept or not known.issuperset((*point.snapshots, *point.lost)):
            kept.append(point)
    return kept
