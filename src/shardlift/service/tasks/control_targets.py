"""The work that a control refers to: a task, an upgrade path with its group, or a rebuild."""

from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.errors import NotFoundError
from shardlift.model import Cluster, Task, TaskStatus
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.store.jobs import JobStore
from shardlift.store.references import is_id_prefix, resolve_task_id
from shardlift.store.store import Store


@dataclass(frozen=True, slots=True)
class ControlTarget:
    """What a reference selects.

    `task`, `path`: they may have ended. A cluster's task need not be a hop: it can be a restart between two hops.
    `rebuild`: a running rebuild that an operator has started.
    `group`: the upgrade paths with work left that were started together with `path`, in their order.
    `named`: the task or job that the reference names itself, or None if it names the cluster.
    """

    cluster: Cluster
    task: Task | None = None
    path: Job | None = None
    rebuild: Job | None = None
    group: tuple[Job, ...] = ()
    named: Task | Job | None = None

    @property
    def front(self) -> Task | Job:
        """The work that is in progress or comes next, or else the latest that has ended."""
        task = self.task
        if self.rebuild is not None and not self.rebuild.yields_to(task):
            return self.rebuild
        if task is not None and (task.can_continue or not self.group):
            return task
        path = self.active_path or next(iter(self.group), self.path)
        assert path is not None, "a target has a task or a job"
        return path

    @property
    def active_path(self) -> Job | None:
        return self.path if self.path is not None and self.path.is_active else None

    @property
    def separate_task(self) -> Task | None:
        """The task in front, unless it is a hop."""
        front = self.front
        return front if isinstance(front, Task) and not (self.path and front.id in self.path.task_ids) else None


async def resolve_target(store: Store, ref: str, project_id: str | None, *, unfinished: bool) -> ControlTarget:
    """Resolve a job's ID, or any reference of `resolve_task_id`. Raises NotFoundError and UsageError as that does."""
    jobs = JobStore(store.database)
    target = await _resolve_job(store, ref, project_id) or await _resolve_task(store, ref, project_id, unfinished)
    if (path := target.path) is None:
        return target
    members = await jobs.list_for_group(path.group_id) if path.group_id else (path,)
    return replace(target, group=tuple(member for member in members if member.is_active))


async def load_referenced_task(store: Store, ref: str, project_id: str | None, *, unfinished: bool = False) -> Task:
    """Look up a task by its ID, or by any other reference that `resolve_task_id` accepts."""
    with suppress(NotFoundError):
        return await store.load_task(ref, project_id)
    return await store.load_task(await resolve_task_id(store.database, ref, project_id, unfinished=unfinished))


async def _resolve_job(store: Store, ref: str, project_id: str | None) -> ControlTarget | None:
    job = await JobStore(store.database).get(ref)
    if job is None or job.kind is JobKind.COMPARE or project_id not in {None, job.project_id}:
        return None
    cluster = await store.load_cluster(job.cluster_id)
    if job.kind is JobKind.REINDEX:
        return ControlTarget(cluster, rebuild=job, named=job) if job.status is JobStatus.RUNNING else None
    return ControlTarget(cluster, await _load_last_hop(store, job), job, named=job)


async def _resolve_task(store: Store, ref: str, project_id: str | None, unfinished: bool) -> ControlTarget:
    try:
        task = await load_referenced_task(store, ref, project_id, unfinished=unfinished)
    except NotFoundError:
        with suppress(NotFoundError):
            target = await _select_cluster_work(store, await store.load_cluster(ref, project_id), None)
            if target.path or target.rebuild:
                return target
        raise
    cluster = await store.load_cluster(task.cluster_id)
    if ref != task.id and not is_id_prefix(ref, task.id):
        return await _select_cluster_work(store, cluster, task)
    paths = await JobStore(store.database).list_for_cluster(cluster.id, JobKind.UPGRADE)
    return ControlTarget(cluster, task, next((path for path in paths if task.id in path.task_ids), None), named=task)


async def _select_cluster_work(store: Store, cluster: Cluster, task: Task | None) -> ControlTarget:
    """Select a cluster's jobs. A path comes before a task that has ended, or that had failed before it was started."""
    jobs = JobStore(store.database)
    rebuild = next((job for job in await jobs.list_running(cluster.id) if job.kind is JobKind.REINDEX), None)
    path = next(iter(await jobs.list_for_cluster(cluster.id, JobKind.UPGRADE, limit=1)), None)
    if path is None or task is None or task.id in path.task_ids:
        return ControlTarget(cluster, task, path, rebuild)
    if not path.is_active:
        return ControlTarget(cluster, task, None, rebuild)
    comes_first = task.status is TaskStatus.RUNNING or (task.can_continue and task.created_at >= path.created_at)
    return ControlTarget(cluster, task if comes_first else await _load_last_hop(store, path), path, rebuild)


async def _load_last_hop(store: Store, path: Job) -> Task | None:
    return None if path.task_id is None else await store.load_task(path.task_id)
