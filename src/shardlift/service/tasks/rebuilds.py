"""Queries and control of started index rebuilds. `reindex/service.py` starts them."""

from dataclasses import dataclass, replace

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import NotFoundError, RefusedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.operations import Operation, convert_job_to_operation
from shardlift.store.jobs import JobStore
from shardlift.timing.clock import Clock


@deny_by_default
@dataclass(frozen=True)
class Rebuilds:
    """The service that shows and stops rebuilds."""

    _jobs: JobStore
    _clock: Clock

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
        return convert_job_to_operation(
            replace(job, error=None) if job.status is JobStatus.RUNNING else job, cluster.name
        )

    @needs_permission(Permission.SEE)
    async def find_cluster_id(self, job_id: str, project_id: str | None) -> str | None:
        """Return the cluster of a rebuild in this project, or in any if `project_id` is None."""
        job = await self._jobs.get(job_id)
        return job.cluster_id if job and job.kind is JobKind.REINDEX and project_id in {None, job.project_id} else None

    @needs_permission(Permission.SEE)
    async def list_running(self) -> dict[str, Job]:
        """Return the running rebuilds by cluster ID, including those that are being stopped."""
        return {job.cluster_id: job for job in reversed(await self._jobs.list_running_rebuilds())}

    @needs_permission(Permission.RUN_TASKS)
    async def abort(self, cluster: Cluster) -> Operation:
        """Stop the running rebuild, without waiting for its cleanup. Raises RefusedError if there is none."""
        set_audit_action("operation.abort", project_id=cluster.project_id, cluster_id=cluster.id)
        if (job := await self.find_latest(cluster)) is None or job.status is not JobStatus.RUNNING:
            raise RefusedError(
                f"no rebuild is running on cluster {cluster.name}",
                remedy=advise("`shardlift status {}` shows what you can do next", cluster.name),
            )
        await self._jobs.abort(job.id, self._clock.now())
        return convert_job_to_operation(job, cluster.name)
