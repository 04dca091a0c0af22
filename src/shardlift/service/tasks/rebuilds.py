"""Queries of started index rebuilds. `reindex/service.py` starts them."""

from dataclasses import dataclass, replace

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, RefusedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.operations import Operation, load_job_operation
from shardlift.store.database import Database
from shardlift.store.jobs import JobStore


@deny_by_default
@dataclass(frozen=True)
class Rebuilds:
    """The service that shows rebuilds."""

    _database: Database
    _jobs: JobStore

    @needs_permission(Permission.SEE)
    async def find_latest(self, cluster: Cluster) -> Job | None:
        """Return the cluster's running rebuild, or else its latest one. Those of an upgrade path do not count."""
        return next(iter(await self._jobs.list_for_cluster(cluster.id, JobKind.REINDEX, limit=1)), None)

    @needs_permission(Permission.READ)
    async def show_latest(self, cluster: Cluster) -> Operation:
        """Return `find_latest` as an operation, which fails only after its cleanup. Raises NotFoundError."""
        if (job := await self.find_latest(cluster)) is None:
            raise NotFoundError(
                f"cluster {cluster.name} has had no rebuild, except as part of an upgrade",
                field="cluster",
                value=cluster.id,
                remedy=advise("`shardlift status {}` shows its upgrades", cluster.name),
            )
        shown = replace(job, error=None) if job.status is JobStatus.RUNNING else job
        return await load_job_operation(self._database, shown, cluster.name)

    @needs_permission(Permission.SEE)
    async def load(self, cluster: Cluster, job_id: str) -> Job:
        """Return one of the cluster's rebuilds. Raises NotFoundError."""
        job = await self._jobs.get(job_id)
        if job is None or job.kind is not JobKind.REINDEX or job.cluster_id != cluster.id:
            raise NotFoundError(
                f"cluster {cluster.name} has no rebuild {job_id!r}",
                field="rebuild",
                value=job_id,
                remedy=advise("`shardlift status {}` shows its latest rebuild", cluster.name),
            )
        return job

    @needs_permission(Permission.SEE)
    async def list_for_cluster(self, cluster: Cluster) -> list[Job]:
        """Return the cluster's rebuilds, and its upgrade paths that have started one, newest first."""
        paths = await self._jobs.list_for_cluster(cluster.id, JobKind.UPGRADE)
        jobs = [*await self._jobs.list_for_cluster(cluster.id, JobKind.REINDEX)]
        jobs += (path for path in paths if path.rebuilds or path.results)
        return sorted(jobs, key=lambda job: job.created_at, reverse=True)

    @needs_permission(Permission.SEE)
    async def list_running(self) -> dict[str, Job]:
        """Return the running rebuilds by cluster ID, including those that are being stopped."""
        return {job.cluster_id: job for job in reversed(await self._jobs.list_running_rebuilds())}

    @needs_permission(Permission.SEE)
    async def load_running(self, cluster: Cluster) -> Job:
        """Return the running rebuild. Raises RefusedError if there is none."""
        if (job := await self.find_latest(cluster)) is None or job.status is not JobStatus.RUNNING:
            raise RefusedError(
                f"no rebuild is running on cluster {cluster.name}",
                remedy=advise("`shardlift status {}` shows what you can do next", cluster.name),
            )
        return job
