"""The snapshot that covers a round of rebuilds, which delete the original indices."""

from collections.abc import Sequence

from shardlift.errors import EngineError
from shardlift.execution.fresh_snapshots import FreshSnapshots, WaitReporter, describe_snapshot_stage
from shardlift.jobs.context import JobContext
from shardlift.model import Rebuild, Wait
from shardlift.model.job import Job
from shardlift.model.snapshot_request import Occasion, SnapshotRequest
from shardlift.reindex.requests import POLL_INTERVAL_S, RETRY_TIMEOUT_S
from shardlift.store.snapshot_requests import SnapshotRequests


async def take_rebuild_snapshot(
    ctx: JobContext, job: Job, target: str, rebuilds: Sequence[Rebuild], report: WaitReporter
) -> None:
    """Return once a fresh snapshot has the indices that are to be rebuilt for the release `target`.

    Checks first: whether the job has one already. Raises SnapshotFailedError, AbortedError and EngineError.
    """
    description = f"Before the rebuild for {target}"
    async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
        clock = engine.clock
        taker = ctx.snapshots.create_taker(ctx.journal.lease, ctx.cluster, engine)
        replaced = frozenset(rebuild.index for rebuild in rebuilds)
        snapshots = FreshSnapshots(taker, engine, clock, ctx.admission.settings, job.id, description, replaced=replaced)
        reported: Wait | None = None
        polled_s = clock.elapsed_s()

        async def report_changes(wait: Wait) -> None:
            nonlocal reported, polled_s
            polled_s = clock.elapsed_s()
            ctx.journal.lease.check()
            await ctx.reload(job)
            if wait != reported:
                await report(wait)
                reported = wait

        while True:  # like the rebuild itself, this waits for a cluster that is briefly unavailable
            try:
                fresh = await _take_until_fresh(snapshots, report_changes)
            except EngineError as error:
                if not error.is_retryable or clock.elapsed_s() - polled_s >= RETRY_TIMEOUT_S:
                    raise
                await clock.sleep(POLL_INTERVAL_S)
            else:
                ctx.stages.append(describe_snapshot_stage(fresh))
                return


async def _take_until_fresh(snapshots: FreshSnapshots, report: WaitReporter) -> SnapshotRequest:
    while True:  # a second snapshot is fresh, or `take` fails
        requests = await snapshots.list_requests()
        complete = [entry for entry in requests if entry.is_complete and entry.description == snapshots.description]
        if (fresh := await snapshots.find_fresh(complete)) is not None:
            return fresh
        await snapshots.take(Occasion.REBUILD, report)


async def cancel_rebuild_snapshot(ctx: JobContext, job: Job) -> None:
    """Delete the unfinished snapshot of a job that ends."""
    if await SnapshotRequests(ctx.admission.store.database, ctx.cluster.id).list_open(job.id):
        async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
            await ctx.snapshots.create_taker(ctx.journal.lease, ctx.cluster, engine).finish(job.id)
