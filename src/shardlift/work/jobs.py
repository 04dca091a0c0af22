"""Advances a job through its stages, under the cluster lease.

A stage returns None when it is done, and otherwise the reason why the job has to wait. Each stage first checks whether
its work is already done, so a job stores no position and can restart from its first stage at any time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.access.audit import FAILED, Act, Audit
from shardlift.errors import FencedError, ShardliftError
from shardlift.execution.context import AbortedError
from shardlift.model import Wait, WaitKind
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.store.database import StoreError
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.leases import Lease
from shardlift.work.admission import Admission
from shardlift.work.comparison.private import Private
from shardlift.work.comparison.stage import compare, remove_sandbox
from shardlift.work.job_context import AGAIN_S, JobContext
from shardlift.work.old_indices import give_up_rebuilds, old_indices, rebuild_indices
from shardlift.work.path_snapshots import finish_hop_snapshot, snapshot_first
from shardlift.work.snapshots import Snapshots
from shardlift.work.stages import its_turn, last_hop, next_hop

STAGES: Mapping[JobKind, tuple[Callable[[JobContext, Job], Awaitable[Wait | None]], ...]] = {
    JobKind.UPGRADE: (its_turn, last_hop, snapshot_first, old_indices, finish_hop_snapshot, next_hop),
    JobKind.REINDEX: (rebuild_indices,),
    JobKind.COMPARE: (compare,),
}

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class Jobs:
    """Advances jobs of the given `kinds` for a runner, and also ends aborted jobs of any other kind."""

    kinds: frozenset[JobKind]
    stored: JobStore
    admission: Admission
    snapshots: Snapshots
    audit: Audit
    private: Private

    async def advance_due(self, lease: Lease, kind: JobKind) -> None:
        """Advance the jobs of this kind that are due on the leased cluster."""
        store, clock = self.admission.store, self.admission.clock
        for job in await self.stored.due(lease, self.kinds, clock.now()):
            if job.kind is kind:
                journal, cluster = JobJournal(store.database, lease), await store.cluster(job.cluster_id)
                parts = (self.stored, self.admission, self.snapshots, self.private)
                await self._advance(JobContext(cluster, journal, *parts), job)

    async def _advance(self, ctx: JobContext, job: Job) -> None:
        if job.aborting:
            return await self._give_up(ctx, job)
        try:
            for stage in STAGES[job.kind]:
                if (waits := await stage(ctx, job)) is not None:
                    return await _wait(ctx, job, waits)
        except AbortedError:
            return await self._give_up(ctx, job)
        except (FencedError, StoreError):
            raise
        except Exception as failure:  # noqa: BLE001  (the job must report any error, and not retry immediately)
            return await self._fail(ctx, job, failure)
        if len(job.task_ids) == len(job.images):  # otherwise the next hop has just started
            await _end(ctx, job, JobStatus.SUCCESS)
        return None

    async def _fail(self, ctx: JobContext, job: Job, failure: Exception) -> None:
        """Fail the job, or schedule a retry if it is an upgrade path, which only an operator can end."""
        if isinstance(failure, ShardliftError):
            error = failure
        else:
            _log.error("job failed", job=job.id, cluster=ctx.cluster.name, exc_info=failure)
            message = f"unexpected {type(failure).__name__} (see the Shardlift log): {failure}"
            error = ShardliftError(message, remedy="check the log, and report the error")
        if job.kind is JobKind.UPGRADE:
            return await _wait(ctx, job, Wait(WaitKind.OTHER, error.message, until=ctx.in_s(AGAIN_S)))
        await self._record(job, error.code)  # first, because a command exits as soon as it sees the failure
        await ctx.journal.job_failed(job.id, error.as_dict())
        return await self._give_up(ctx, replace(job, error=error.as_dict()))

    async def _give_up(self, ctx: JobContext, job: Job) -> None:
        """Clean up and end a failed or aborted job.

        It ends only once all its indices accept writes again. If the cluster refuses that, the runner retries.
        """
        await (remove_sandbox if job.kind is JobKind.COMPARE else give_up_rebuilds)(ctx, job)
        if not job.error:
            await self._record(job, ShardliftError.code)
        await _end(ctx, job, JobStatus.FAILED if job.error else JobStatus.ABORTED)

    async def _record(self, job: Job, code: str) -> None:
        """Record the job's failure in the audit log, which already contains the request."""
        if job.act:
            await self.audit.record(Act(**job.act), FAILED, code)


async def _end(ctx: JobContext, job: Job, status: JobStatus) -> None:
    await ctx.journal.end_job(job.id, status)
    _log.info("job ended", job=job.id, kind=str(job.kind), cluster=ctx.cluster.name, status=str(status))


async def _wait(ctx: JobContext, job: Job, waits: Wait) -> None:
    await ctx.journal.job_waits(job.id, waits)
    if job.waits is None or job.waits.reason != waits.reason:
        _log.warning("upgrade path waits", upgrade_path=job.id, reason=str(waits))
