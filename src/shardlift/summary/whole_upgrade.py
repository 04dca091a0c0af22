"""Loading of what a whole upgrade has done, over all of its hops."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from shardlift.engine.mounts import search_mount_sources
from shardlift.jobs.snapshot_names import list_rebuild_snapshot_names
from shardlift.model import Cluster, ObservedSnapshot, Task, TaskKind, TaskStatus, UpgradePathStatus
from shardlift.model.reindexing import RebuildResult
from shardlift.planning.restore_points import (
    RestorePoint,
    SnapshotsByName,
    drop_repeated_points,
    find_point_before_rebuild,
    find_restore_point,
)
from shardlift.polling.monitor import FRESH_S, STALE_S
from shardlift.service.service import Service
from shardlift.snapshots.listing import SnapshotLister
from shardlift.store.snapshots import SnapshotStore
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.phase import Phase

_SNAPSHOTS_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class WholeUpgrade:
    """The tasks that have changed nodes, the rebuilds, and the ways back. Each list starts with the oldest."""

    tasks: Sequence[Task]
    rebuilds: Sequence[RebuildResult]
    restore_points: Sequence[RestorePoint]

    @property
    def completing_tasks(self) -> list[Task]:
        """The tasks that have upgraded all nodes, or will after an approval."""
        return [task for task in self.tasks if task.status in {TaskStatus.RUNNING, TaskStatus.SUCCESS}]


async def load_whole_upgrade(service: Service, state: ClusterState) -> WholeUpgrade | None:
    """Load an upgrade that awaits an approval or has ended. In any other state, return None."""
    task, path = state.task, state.path
    if task is None or state.phase not in {Phase.APPROVAL, Phase.DONE, Phase.STOPPED}:
        return None
    if task.kind is not TaskKind.UPGRADING or (state.phase is Phase.STOPPED and state.problem is not None):
        return None
    if path is not None and path.status is UpgradePathStatus.RUNNING and path.task_id != task.id:
        return None  # the hop that is running reports the whole upgrade
    task_ids = [hop.task_id for hop in path.hops if hop.task_id] if path else [task.id]
    hops = [task if task_id == task.id else await service.load_task(task_id) for task_id in task_ids]
    tasks = [hop for hop in hops if _has_changed_nodes(hop, state)]
    if not tasks:
        return None
    rebuilds = await service.upgrade_paths.list_rebuilds(path) if path else ()
    listed = await _fetch_snapshots(service, state, tasks)
    lost_mounts = await _fetch_lost_mounts(service, state, tasks) if listed else ()
    rebuilt = {result.index for result in rebuilds}
    points: list[RestorePoint | None] = []
    for number, hop in enumerate(tasks, 1):
        point = find_restore_point(hop, listed, lost_mounts)
        if path is not None and point is not None and listed is not None:
            names = [name for name in list_rebuild_snapshot_names(path.id, number) if name not in point.snapshots]
            points.append(find_point_before_rebuild(hop, names, listed, rebuilt))
        points.append(_apply_current_coverage(point, state) if point and hop.status is TaskStatus.RUNNING else point)
    return WholeUpgrade(tasks, rebuilds, drop_repeated_points(filter(None, points)))


def _has_changed_nodes(task: Task, state: ClusterState) -> bool:
    if task.rejected or (state.undone_by is not None and state.undone_by.plan.undoes == task.id):
        return False
    return task.status in {TaskStatus.RUNNING, TaskStatus.SUCCESS} or bool(task.completed)


def _apply_current_coverage(point: RestorePoint, state: ClusterState) -> RestorePoint:
    """Return the way back of a waiting canary. Its indices still exist, so the snapshots of any tool can count."""
    coverage = state.snapshots
    if coverage is None or coverage.missing is None:
        return point
    lost = point.lost if coverage.missing else ()
    return replace(
        point, snapshots=coverage.names, ended_at=coverage.oldest_at, missing=len(coverage.missing), lost=lost
    )


async def _fetch_snapshots(service: Service, state: ClusterState, tasks: Sequence[Task]) -> SnapshotsByName | None:
    """Return the recorded and the manual snapshots that still exist, or None if the cluster does not list them."""
    cluster = state.cluster
    recorded = {name for task in tasks if task.plan.backup for name in task.plan.backup.snapshots}
    notes = await SnapshotStore(service.store.database).load_snapshot_metadata(cluster.id)
    manual = {name for name, note in notes.items() if not note.automatic}
    if not (recorded or manual):
        return {}
    if state.reading.health is None:
        return None

    async def query_snapshots(_last: SnapshotsByName | None) -> SnapshotsByName:
        return await _query_snapshots(service, cluster, recorded, manual)

    key = "restore points", cluster.id, state.phase, hash(frozenset(recorded | manual))
    fresh_s = STALE_S / 2 if state.phase is Phase.APPROVAL else FRESH_S / 2  # an approval can be watched for days
    return await service.monitor.fetch_cached(key, query_snapshots, fresh_s, _SNAPSHOTS_TIMEOUT_S)


async def _fetch_lost_mounts(service: Service, state: ClusterState, tasks: Sequence[Task]) -> Collection[str]:
    """Return the mounted indices whose source snapshot is gone."""

    async def query_mounts(_last: Collection[str] | None) -> Collection[str]:
        async with service.backend.open_engine(state.cluster) as engine:
            return [
                mount.index for mount in (await search_mount_sources(engine, await engine.list_mounted_indices())).lost
            ]

    if not any(task.plan.backup and task.plan.backup.has_mounts for task in tasks):
        return ()
    key = "lost mounts", state.cluster.id, state.phase
    return await service.monitor.fetch_cached(key, query_mounts, STALE_S / 2, _SNAPSHOTS_TIMEOUT_S) or ()


async def _query_snapshots(
    service: Service, cluster: Cluster, recorded: Collection[str], manual: Collection[str]
) -> SnapshotsByName:
    names = {*recorded, *manual}
    lister = SnapshotLister(service.store, SnapshotStore(service.store.database))
    async with service.backend.open_engine(cluster) as engine:
        history = await lister.fetch_version_history(cluster, engine)
        own = history.mark_snapshots(await lister.list_snapshots(cluster, engine, names))
        found: dict[str, ObservedSnapshot] = {
            entry.observed.name: entry.observed for entry in own if entry.observed.name in names
        }
        elsewhere = set(recorded) - found.keys()
        for repository in await engine.list_repositories() if elsewhere else ():
            listed = await engine.list_snapshots(repository.name, elsewhere)
            found |= {snapshot.name: snapshot for snapshot in listed if snapshot.name in elsewhere}
    return found
