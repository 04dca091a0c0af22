"""Queries of started upgrade paths. `upgrades.py` starts them, and `jobs/hop_stages.py` runs their hops."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, RefusedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, UpgradePath, UpgradePathStatus
from shardlift.model.job import Job, JobKind
from shardlift.model.requests import UpgradeRequest
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


@deny_by_default
@dataclass(frozen=True)
class UpgradePaths:
    """The service that lists started upgrade paths, and allows their rebuilds."""

    _store: Store
    _jobs: JobStore
    _clock: Clock

    @needs_permission(Permission.REBUILD_INDICES)
    async def allow_rebuilds(self, cluster: Cluster, confirmed: Sequence[str] | None = None) -> None:
        """Allow the running upgrade path to rebuild the confirmed indices, or any if that is None."""
        set_audit_action("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
        path = await self.load_latest(cluster)
        if path.status is not UpgradePathStatus.RUNNING:
            raise RefusedError(
                f"the upgrade path of cluster {cluster.name} has ended: {path.status}",
                remedy=advise("`shardlift status {}` shows what you can do next", cluster.name),
            )

        def allow(request: UpgradeRequest) -> UpgradeRequest:
            earlier = request.confirmed_indices if request.reindex else ()
            indices = None if earlier is None or confirmed is None else tuple(dict.fromkeys((*earlier, *confirmed)))
            return replace(request, reindex=True, confirmed_indices=indices)

        await self._jobs.change_request(path.id, allow)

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
