"""Queries and control of started upgrade paths. `upgrades.py` starts them, and `jobs/hop_stages.py` runs their hops."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, RefusedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Task, UpgradePath, UpgradePathStatus
from shardlift.model.job import Job, JobKind
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


@deny_by_default
@dataclass(frozen=True)
class UpgradePaths:
    """The service that lists and controls started upgrade paths."""

    _store: Store
    _jobs: JobStore
    _clock: Clock
    _abort_task: Callable[[Task], Awaitable[None]]

    @needs_permission(Permission.REBUILD_INDICES)
    async def allow_rebuilds(self, cluster: Cluster, confirmed: Sequence[str] | None = None) -> None:
        """Allow the running upgrade path to rebuild the confirmed indices, or any if that is None, and resume it."""
        set_audit_action("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
        job = await self._jobs.get((await self._load_running_upgrade_path(cluster)).id)
        assert job is not None, "a running job is not deleted"
        earlier = job.request.confirmed_indices if job.request.reindex else ()
        indices = None if earlier is None or confirmed is None else tuple(dict.fromkeys((*earlier, *confirmed)))
        await self._jobs.resume(job.id, replace(job.request, reindex=True, confirmed_indices=indices))

    @needs_permission(Permission.SEE)
    async def list_running(self) -> dict[str, UpgradePath]:
        """Return the running upgrade paths, by cluster ID."""
        return {job.cluster_id: job.as_path() for job in await self._jobs.list_active(JobKind.UPGRADE)}

    @needs_permission(Permission.SEE)
    async def load_latest(self, cluster: Cluster) -> UpgradePath:
        """Return the cluster's latest upgrade path. Raises NotFoundError if it has none."""
        upgrade_paths = await self._jobs.list_for_cluster(cluster.id, JobKind.UPGRADE, limit=1)
        if not upgrade_paths:
            raise NotFoundError(
                f"cluster {cluster.name} has no upgrade path",
                field="cluster",
                value=cluster.id,
                remedy=advise("`shardlift status {}` shows its state, and its latest task", cluster.name),
            )
        return upgrade_paths[0].as_path()

    @needs_permission(Permission.SEE)
    async def list_for_cluster(self, cluster: Cluster) -> tuple[UpgradePath, ...]:
        """Return the upgrade paths of the cluster, newest first."""
        return tuple(job.as_path() for job in await self._jobs.list_for_cluster(cluster.id, JobKind.UPGRADE))

    @needs_permission(Permission.SEE)
    async def list_later_clusters(self, path: UpgradePath) -> tuple[str, ...]:
        """Return the names of the clusters that follow the path in its group, and that its abort cancels."""
        jobs = await self._jobs.list_for_group(path.group_id) if path.group_id else ()
        later = dropwhile(lambda job: job.id != path.id, jobs)
        unstarted = [job for job in later if job.id != path.id and not job.task_ids]
        return tuple([(await self._store.load_cluster(job.cluster_id)).name for job in unstarted])

    @needs_permission(Permission.SEE)
    async def list_jobs(self, path: UpgradePath) -> list[Job]:
        """Return the rebuilds that an operator has requested while the path waited, and then the path's own job."""
        until = path.ended_at or self._clock.now()
        requested = await self._jobs.list_for_cluster(path.cluster_id, JobKind.REINDEX)
        jobs = [job for job in reversed(requested) if path.created_at <= job.created_at <= until]
        return [*jobs, *filter(None, [await self._jobs.get(path.id)])]

    @needs_permission(Permission.RUN_TASKS)
    async def resume(self, cluster: Cluster) -> UpgradePath:
        """Try to start the next hop immediately, instead of 30 seconds after the last attempt."""
        set_audit_action("route.resume", project_id=cluster.project_id, cluster_id=cluster.id)
        await self._jobs.resume((await self._load_running_upgrade_path(cluster)).id)
        return await self.load_latest(cluster)

    @needs_permission(Permission.RUN_TASKS)
    async def abort(self, cluster: Cluster) -> UpgradePath:
        """Abort the upgrade path, the task of its current hop, and the later upgrades in its group."""
        set_audit_action("route.abort", project_id=cluster.project_id, cluster_id=cluster.id)
        upgrade_path = await self.load_latest(cluster)
        if not await self._has_unfinished_task(upgrade_path):  # a crash can end an abort between its two steps
            upgrade_path = await self._load_running_upgrade_path(cluster)
        await self._jobs.abort(upgrade_path.id, self._clock.now())
        # Reload the job: a hop may have started just before the abort. None can start after it.
        job = await self._jobs.get(upgrade_path.id)
        task = None if job is None or job.task_id is None else await self._store.load_task(job.task_id)
        if task is not None and task.can_continue and not task.aborting:
            await self._abort_task(task)
        return await self.load_latest(cluster)

    async def _has_unfinished_task(self, path: UpgradePath) -> bool:
        task = None if path.task_id is None else await self._store.load_task(path.task_id)
        return task is not None and task.can_continue and not task.aborting

    async def _load_running_upgrade_path(self, cluster: Cluster) -> UpgradePath:
        upgrade_path = await self.load_latest(cluster)
        if upgrade_path.status is not UpgradePathStatus.RUNNING:
            raise RefusedError(
                f"the upgrade path of cluster {cluster.name} has ended: {upgrade_path.status}",
                remedy=advise("`shardlift status {}` shows what you can do next", cluster.name),
            )
        return upgrade_path
