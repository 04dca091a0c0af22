"""Detection of indices that a newer release cannot open, and the job stages that rebuild them.

A job records its indices before it changes the first one, so after a crash or an abort the runner knows which may still
have a write block.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

import structlog

from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.execution.context import AbortedError
from shardlift.execution.supervision import supervised
from shardlift.model import Cluster, Image, Rebuild, ReindexPlan, Wait, WaitKind
from shardlift.model.job import Job
from shardlift.model.requests import upgrade_intent
from shardlift.planning.paths.reindexing import exclude_rebuilds, list_not_in_snapshot, plan_rebuilds, too_old, useless
from shardlift.store.database import StoreError
from shardlift.text.remedy import advise
from shardlift.work.checking.check import check_before_hosts
from shardlift.work.copy_checks import find_copy_obstacles
from shardlift.work.job_context import AFTER_FAILURE_S, JobContext, with_remedy
from shardlift.work.rebuild_index import Reindexing

_log = structlog.get_logger(__name__)


async def find_old_indices(backend: Backend, cluster: Cluster, image: Image) -> ReindexPlan:
    """Plan the rebuild of the indices that the target image cannot open, without changing anything.

    Raises RefusedError if rebuilding them on the current version would not help, and EngineError.
    """
    async with backend.engine(cluster) as engine:
        seen = await engine.observe()
        old = too_old(seen, image)
        problem = useless(seen, image) if old else None
        if problem is not None:
            raise RefusedError(
                f"{image.reference} could not open the new indices of cluster {cluster.name} either: {problem}",
                remedy=advise(
                    "upgrade to an intermediate version first: `shardlift check {} --to {}` shows an upgrade path",
                    cluster.name,
                    image.reference,
                ),
            )
        bodies = {}
        for index in old:
            body = None if index.closed else await engine.indices.read(index.name)
            if body is not None:
                bodies[index.name] = body
        plan = plan_rebuilds(seen, image, bodies)
        copied = [bodies[one.index] for one in plan.rebuilds if one.new is not None and one.index in bodies]
        return exclude_rebuilds(plan, await find_copy_obstacles(engine.indices, copied))


async def find_not_in_snapshot(backend: Backend, cluster: Cluster, names: Sequence[str]) -> tuple[str, ...] | None:
    """Return the given indices that have no backup, or None if that is unknown. Reads every repository."""
    if not names:
        return ()
    async with backend.engine(cluster) as engine:
        seen = await engine.observe(backups=True, abandoned=cluster.abandoned, verifications=cluster.verifications)
        return list_not_in_snapshot(names, seen)


async def rebuild_indices(ctx: JobContext, job: Job) -> None:
    """Rebuild the indices of a REINDEX job. May run twice: a finished index no longer exists under its old name."""
    await _rebuild(ctx, job, job.rebuilds, lambda progress: ctx.journal.job_progress(job.id, progress))


async def old_indices(ctx: JobContext, job: Job) -> Wait | None:
    """Rebuild the indices that the next hop cannot open, if the job allows it and nothing else blocks the hop.

    Checks first: whether the rebuild has already started. If so, the rules are skipped, because a half-built index
    makes some of them block.
    """
    if not job.request.reindex or (image := ctx.next_image(job)) is None:
        return None
    rebuilds = job.rebuilds or await _only_obstacles(ctx, job, image)
    if not rebuilds:
        return None
    if not await ctx.journal.job_rebuilds(job.id, rebuilds):
        raise AbortedError("an operator aborted the job")

    async def report(progress: Mapping[str, object]) -> None:
        reason = f"indices to be rebuilt, because {image.reference} cannot open the old ones: {progress['stage']}"
        await ctx.journal.job_waits(job.id, Wait(WaitKind.OTHER, reason))

    waits = None
    try:
        await _rebuild(ctx, job, rebuilds, report)
    except (FencedError, StoreError, AbortedError):
        raise
    except ShardliftError as error:
        reason = f"Shardlift could not rebuild indices for {image.reference}: " + with_remedy(error)
        waits = ctx.blocked(image, reason, AFTER_FAILURE_S)
        await give_up_rebuilds(ctx, job)
    if not await ctx.journal.job_rebuilds(job.id, ()):
        raise AbortedError("an operator aborted the job")
    return waits


async def give_up_rebuilds(ctx: JobContext, job: Job) -> None:
    """Re-enable writes on each index whose rebuild the job left unfinished. Raises if the cluster refuses."""
    now = await ctx.jobs.get(job.id)
    if now is None or not now.rebuilds:
        return
    backend, clock = ctx.admission.backend, ctx.admission.clock
    async with backend.engine(ctx.cluster) as engine:
        work = Reindexing(engine, backend.clock(ctx.cluster, clock), ctx.journal.lease.check, lambda _done, _all: None)
        for one in now.rebuilds:
            await work.give_up(one)


async def _only_obstacles(ctx: JobContext, job: Job, image: Image) -> tuple[Rebuild, ...]:
    """Return the indices to rebuild if they are the only thing that blocks the hop.

    Otherwise return none, and let a later stage report the reason.
    """
    backend = ctx.admission.backend
    intent = upgrade_intent(ctx.cluster, job.request, snapshot_first=job.request.snapshot)  # it can be taken later
    try:
        report, _ = await check_before_hosts(backend, ctx.admission.clock, ctx.cluster, image, intent)
        if {one.rule for one in report.blocking} == {"index_compatible"}:
            return (await find_old_indices(backend, ctx.cluster, image)).rebuilds
    except (RefusedError, EngineError) as error:
        _log.info("no index rebuilt", cluster=ctx.cluster.name, error=error.message)
    return ()


async def _rebuild(
    ctx: JobContext, job: Job, rebuilds: Sequence[Rebuild], report: Callable[[Mapping[str, object]], Awaitable[None]]
) -> None:
    """Rebuild the indices one at a time, continuing after a failure and raising the error at the end."""
    backend, lease = ctx.admission.backend, ctx.journal.lease
    progress: dict[str, object] = {}
    said: dict[str, object] = {}
    failures: list[ShardliftError] = []

    async def work() -> None:
        async with backend.engine(ctx.cluster) as engine:
            clock = backend.clock(ctx.cluster, ctx.admission.clock)
            reindexing = Reindexing(
                engine, clock, lease.check, lambda done, of: progress.update(done_documents=done, total_documents=of)
            )
            for number, one in enumerate(rebuilds, 1):
                stage = f"rebuilding {one.index}, {number} of {len(rebuilds)}"
                progress.update(stage=stage, done_documents=None, total_documents=None)
                try:
                    await reindexing.rebuild(one)
                except ShardliftError as error:
                    lease.check()
                    _log.warning("index not rebuilt", cluster=ctx.cluster.name, index=one.index, error=error.message)
                    failures.append(error)
                    if isinstance(error, EngineError) and error.status is None:
                        break  # no node is responding

    async def tick() -> None:
        await ctx.unless_aborted(job)
        if (now := dict(progress)) != said:
            await report(now)
            said.update(now)

    await supervised(work(), tick)
    if failures:
        more = f"; {len(failures) - 1} more failed" if len(failures) > 1 else ""
        raise ShardliftError(
            f"{failures[0].message}{more}", remedy=failures[0].remedy or "check the log, then try again"
        )
