"""Advances a job through its stages, under the cluster lease.

A stage returns None when it is done, and otherwise the reason why the job has to wait. Each stage first checks whether
its work is already done, so a job stores no position and can restart from its first stage at any time.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.access.audit import FAILED, AuditEntry, AuditLog
from shardlift.admission.admission import Admission
from shardlift.comparison.sandbox.sensitive_values import SensitiveValueCache
from shardlift.errors import FencedError, ShardliftError
from shardlift.execution.context import AbortedError
from shardlift.jobs.comparison_stage import clean_up_comparison, run_comparison_stage
from shardlift.jobs.context import RETRY_DELAY_S, JobContext
from shardlift.jobs.holds import JobHeldError
from shardlift.jobs.hop_stages import start_next_hop, wait_for_previous_hop, wait_for_previous_job, wait_for_resume
from shardlift.model import Wait, WaitKind
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.reindex.first_snapshot import cancel_rebuild_snapshot
from shardlift.reindex.job_rebuilds import cancel_rebuilds
from shardlift.reindex.old_indices import rebuild_incompatible_indices, rebuild_indices
from shardlift.snapshots.service import SnapshotService
from shardlift.store.database import StoreError
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.leases import Lease

STAGES: Mapping[JobKind, tuple[Callable[[JobContext, Job], Awaitable[Wait | None]], ...]] = {
    JobKind.UPGRADE: (
        wait_for_previous_job,
        wait_for_previous_hop,
        wait_for_resume,
        rebuild_incompatible_indices,
        start_next_hop,
    ),
    JobKind.REINDEX: (rebuild_indices,),
    JobKind.COMPARE: (run_comparison_stage,),
}

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class JobProcessor:
    """The component that advances jobs on behalf of a runner.

    It runs only jobs of the given `kinds`, but ends aborted jobs of every kind.
    """

    kinds: frozenset[JobKind]
    job_store: JobStore
    admission: Admission
    snapshots: SnapshotService
    audit: AuditLog
    sensitive_values: SensitiveValueCache

    async def advance_due_jobs(self, lease: Lease, kind: JobKind) -> None:
        """Advance the jobs of this kind that are due on the leased cluster."""
        store = self.admission.store
        clock = self.admission.clock
        for job in await self.job_store.list_due(lease, self.kinds, clock.now()):
            if job.kind is kind:
                journal = JobJournal(store.database, lease)
                cluster = await store.load_cluster(job.cluster_id)
                parts = (self.job_store, self.admission, self.snapshots, self.sensitive_values)
                await self._advance_job(JobContext(cluster, journal, *parts), job)

    async def _advance_job(self, ctx: JobContext, job: Job) -> None:
        if job.aborting:
            return await self._abandon_job(ctx, job)
        try:
            for stage in STAGES[job.kind]:
                if (wait := await stage(ctx, job)) is not None:
                    return await _record_wait(ctx, job, wait)
        except AbortedError:
            return await self._abandon_job(ctx, job)
        except JobHeldError as held:
            return await _hold_job(ctx, held)
        except FencedError, StoreError:
            raise
        except Exception as failure:  # noqa: BLE001  (the job must report any error, and not retry immediately)
            return await self._handle_failure(ctx, job, failure)
        if len(job.task_ids) == len(job.images):  # otherwise the next hop has just started
            await _end_job(ctx, job, JobStatus.SUCCESS)
        return None

    async def _handle_failure(self, ctx: JobContext, job: Job, failure: Exception) -> None:
        """Handle an error from one of a job's stages.

        An upgrade path is scheduled for a retry, because only an operator can abandon it. Any other job fails.
        """
        if isinstance(failure, ShardliftError):
            error = failure
        else:
            _log.error("job failed", job=job.id, cluster=ctx.cluster.name, exc_info=failure)
            message = f"unexpected {type(failure).__name__} (see the Shardlift log): {failure}"
            error = ShardliftError(message, remedy="check the log, and report the error")
        if job.kind is JobKind.UPGRADE:
            return await _record_wait(
                ctx, job, Wait(WaitKind.OTHER, error.message, until=ctx.get_time_from_now(RETRY_DELAY_S))
            )
        await self._audit_failure(job, error.code)  # first, because a command exits as soon as it sees the failure
        await ctx.journal.record_job_failure(job.id, error.as_dict())
        return await self._abandon_job(ctx, replace(job, error=error.as_dict()))

    async def _abandon_job(self, ctx: JobContext, job: Job) -> None:
        """Clean up and end a failed or aborted job.

        The job does not end until the write blocks on its indices have been removed. If the cluster refuses to remove
        one, the runner tries again later.
        """
        await (clean_up_comparison if job.kind is JobKind.COMPARE else cancel_rebuilds)(ctx, job)
        await cancel_rebuild_snapshot(ctx, job)
        if not job.error:
            await self._audit_failure(job, ShardliftError.code)
        await _end_job(ctx, job, JobStatus.FAILED if job.error else JobStatus.ABORTED)

    async def _audit_failure(self, job: Job, code: str) -> None:
        """Add an audit log entry for the job's failure. The original request has its own entry."""
        if job.act:
            await self.audit.record(AuditEntry(**job.act), FAILED, code)


async def _end_job(ctx: JobContext, job: Job, status: JobStatus) -> None:
    await ctx.journal.end_job(job.id, status)
    _log.info("job ended", job=job.id, kind=str(job.kind), cluster=ctx.cluster.name, status=str(status))


async def _hold_job(ctx: JobContext, held: JobHeldError) -> None:
    """Leave no index blocked during a wait that can take days. A path plans its remaining rebuilds again afterward."""
    if not held.job.at_rest:
        await cancel_rebuilds(ctx, held.job)
    if held.job.kind is JobKind.UPGRADE and held.job.rebuilds:
        await ctx.journal.record_job_rebuilds(held.job.id, ())
    if held.job.kind is JobKind.REINDEX:
        await ctx.journal.record_job_progress(held.job.id, {"stage": f"waiting for {held.wait}"})
    await ctx.journal.hold_job(held.job, ctx.add_stages(held.wait))


async def _record_wait(ctx: JobContext, job: Job, wait: Wait) -> None:
    await ctx.journal.record_job_wait(job.id, ctx.add_stages(wait))
    if job.waits is None or job.waits.reason != wait.reason:
        _log.warning("upgrade path waits", upgrade_path=job.id, reason=str(wait))
