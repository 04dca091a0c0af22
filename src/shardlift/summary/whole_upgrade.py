"""Loading of what a whole upgrade has done, over all of its hops and attempts."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from shardlift.engine.snapshot_search import SnapshotSearch
from shardlift.model import ObservedSnapshot, SubStep, Task, TaskKind, TaskStatus, UpgradePath, UpgradePathStatus
from shardlift.model.backups import SnapshotNeeds
from shardlift.model.job import Job
from shardlift.model.reindexing import RebuildResult
from shardlift.model.snapshot_request import RequestState, SnapshotRequest
from shardlift.planning.advice.way_back import RestoreSource
from shardlift.planning.restore_points import RestorePoint, SnapshotInventory, UpgradeHistory, find_ways_back
from shardlift.polling.monitor import FRESH_S, STALE_S
from shardlift.service.service import Service
from shardlift.store.snapshot_requests import SnapshotRequests
from shardlift.store.upgrade_history import list_upgrades
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.phase import Phase
from shardlift.summary.restore_sources import load_restore_source
from shardlift.summary.state_loader import SNAPSHOTS_TIMEOUT_S, fetch_cluster_details, find_target_image

_PHASES = {Phase.APPROVAL, Phase.DONE, Phase.STOPPED, Phase.FAILED}


@dataclass(frozen=True, slots=True)
class WholeUpgrade:
    """The tasks that have changed nodes, the rebuilds, and the ways back. Each list starts with the oldest.

    `own_snapshots`: the snapshots that its tasks and rebuilds have taken, unless they are known to be gone.
    `sources`: what each restore point restores, by its `snapshots`.
    `task_id`: the task whose summary has all of this, if there is one.
    """

    tasks: Sequence[Task]
    rebuilds: Sequence[RebuildResult]
    restore_points: Sequence[RestorePoint]
    own_snapshots: Sequence[SnapshotRequest] = ()
    sources: Mapping[tuple[str, ...], RestoreSource] = field(default_factory=dict)
    task_id: str | None = None

    @property
    def completing_tasks(self) -> list[Task]:
        """The tasks that have upgraded all nodes, or will after an approval."""
        return [task for task in self.tasks if task.status in {TaskStatus.RUNNING, TaskStatus.SUCCESS}]


def measure_duration_s(hops: Sequence[Task], now: datetime) -> float:
    """Return the time from the first node of the first hop to the end of the last, or until `now`."""
    return ((hops[-1].ended_at or now) - (hops[0].begun_at or hops[0].created_at)).total_seconds()


async def load_whole_upgrade(service: Service, state: ClusterState) -> WholeUpgrade | None:
    """Load an upgrade that awaits an approval, or has ended in any way. In any other state, return None."""
    upgrade = state.undone_upgrade or state.task
    if upgrade is None or upgrade.kind is not TaskKind.UPGRADING or state.phase not in _PHASES:
        return None
    paths = await service.upgrade_paths.list_for_cluster(state.cluster)
    path = _find_path(paths, upgrade.id)
    if path is not None and path.status is UpgradePathStatus.RUNNING and path.task_id != upgrade.id:
        return None  # the hop that is running reports the whole upgrade
    return await _load_upgrade(service, state, paths, path, upgrade.id)


async def load_whole_path(service: Service, state: ClusterState, path: UpgradePath) -> WholeUpgrade | None:
    """Load an upgrade path that has ended, perhaps after a rebuild and before its first task."""
    paths = await service.upgrade_paths.list_for_cluster(state.cluster)
    return await _load_upgrade(service, state, paths, path, path.task_id)


async def load_restore_points(service: Service, state: ClusterState, upgrade: Task) -> Sequence[RestorePoint]:
    """Return the ways back from one upgrade task, in any state of the cluster."""
    whole = await _load_upgrade(service, state, (), None, upgrade.id)
    return whole.restore_points if whole else ()


async def _load_upgrade(
    service: Service, state: ClusterState, paths: Sequence[UpgradePath], path: UpgradePath | None, task_id: str | None
) -> WholeUpgrade | None:
    history = await _load_history(service, state, paths, path, task_id)
    if not (history.tasks or history.rebuilds or history.requests):
        return None
    inventory = await _fetch_inventory(service, state, history)
    own = _select_existing(history.requests, inventory)
    points = find_ways_back(history, inventory).points
    sources = {
        point.snapshots: await load_restore_source(service, state, point, history.requests, inventory)
        for point in points
        if point.snapshots
    }
    return WholeUpgrade(history.tasks, history.rebuilds, points, own, sources, task_id)


async def load_rebuild_snapshots(service: Service, state: ClusterState, jobs: Sequence[Job]) -> list[SnapshotRequest]:
    """Return the snapshots that these rebuilds have taken, unless they are known to be gone."""
    requests = await SnapshotRequests(service.store.database, state.cluster.id).list_all(*(job.id for job in jobs))
    taken = [request for request in requests if request.is_complete]
    if not taken or state.is_rebuilding:  # a cached listing can be older than the snapshot
        return taken
    age_s = min((state.now - (job.ended_at or state.now)).total_seconds() for job in jobs)
    details = await fetch_cluster_details(service, state, SNAPSHOTS_TIMEOUT_S, min(age_s, STALE_S / 2))
    return _select_existing(taken, details.inventory if details else None)


def _select_existing(requests: Sequence[SnapshotRequest], inventory: SnapshotInventory | None) -> list[SnapshotRequest]:
    if inventory is None or not inventory.is_complete:
        return [request for request in requests if request.is_complete]
    existing = {(snapshot.repository, snapshot.name) for snapshot in inventory.snapshots}
    sent = (request for request in requests if request.state is not RequestState.QUEUED)
    return [request for request in sent if (request.repository, request.name) in existing]


async def _load_history(
    service: Service, state: ClusterState, paths: Sequence[UpgradePath], path: UpgradePath | None, task_id: str | None
) -> UpgradeHistory:
    """Collect the path's hops or the one task, and before them any upgrades that have left the cluster half done."""
    database = service.store.database
    records = {record.task_id: record for record in await list_upgrades(database, state.cluster.id)}
    older_ids = dict(zip(records, list(records)[1:], strict=False))
    task_ids: list[str] = []
    jobs: list[Job] = []
    while True:  # each pass moves to an older task
        task_ids[:0] = filter(None, [hop.task_id for hop in path.hops] if path else [task_id])
        jobs[:0] = await service.upgrade_paths.list_jobs(path) if path else ()
        older = records.get(older_ids.get(task_ids[0], "")) if task_ids else None
        if older is None or older.status is TaskStatus.SUCCESS or older.rejected or older.recovery is not None:
            break
        path, task_id = _find_path(paths, older.task_id), older.task_id
    kept_ids = [
        known for known in task_ids if known in records and not (records[known].rejected or records[known].recovery)
    ]
    tasks = [
        state.task if state.task and state.task.id == known else await service.load_task(known) for known in kept_ids
    ]
    requests = await SnapshotRequests(database, state.cluster.id).list_all(*task_ids, *(job.id for job in jobs))
    rebuilds = [result for job in jobs for result in job.results]
    images = filter(None, (find_target_image(service, state.cluster, task.image_id) for task in tasks))
    targets = {image.id: image.version for image in images}
    return UpgradeHistory([task for task in tasks if _has_changed_nodes(task)], rebuilds, requests, targets)


def _find_path(paths: Sequence[UpgradePath], task_id: str) -> UpgradePath | None:
    return next((path for path in paths if path.find_hop_number(task_id)), None)


def _has_changed_nodes(task: Task) -> bool:
    """Return whether a node has received the new version, or a spare node has joined with it."""
    if task.status in {TaskStatus.RUNNING, TaskStatus.SUCCESS} or task.completed:
        return True
    first_steps = {node.name: SubStep.DATA_MIGRATION if node.spare else SubStep.NODE_START for node in task.plan.nodes}
    return any(row.begin and row.order == first_steps[row.node] for row in task.steps)


async def _fetch_inventory(service: Service, state: ClusterState, history: UpgradeHistory) -> SnapshotInventory | None:
    """Read the snapshots that the ways back depend on. Return None if the cluster does not list them in time."""
    fresh_s = STALE_S / 2 if state.phase is Phase.APPROVAL else FRESH_S / 2  # an approval can be watched for days
    details = await fetch_cluster_details(service, state, SNAPSHOTS_TIMEOUT_S, fresh_s)
    if details is None or (inventory := details.inventory) is None:
        return None

    async def decide(snapshots: list[ObservedSnapshot]) -> SnapshotNeeds:
        return find_ways_back(history, replace(inventory, snapshots=snapshots)).needs

    async def read_more(_last: SnapshotInventory | None) -> SnapshotInventory:
        async with service.backend.open_engine(state.cluster) as engine:
            search = SnapshotSearch(engine, inventory.snapshots)
            await search.read_until_decided(decide)
        return replace(inventory, snapshots=search.snapshots)

    listed = frozenset((snapshot.uuid, snapshot.state) for snapshot in inventory.snapshots)
    key = "ways back", state.cluster.id, hash((listed, inventory.marks.periods, *(task.id for task in history.tasks)))
    return await service.monitor.fetch_cached(key, read_more, fresh_s, SNAPSHOTS_TIMEOUT_S) or inventory
