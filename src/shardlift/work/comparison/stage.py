"""The job stage that runs a comparison. It starts over after a crash, because queries and results are in memory."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import structlog

from shardlift.errors import DriverError, NotFoundError, ShardliftError
from shardlift.execution.supervision import supervised
from shardlift.hosts.protocol import Sandbox
from shardlift.model.comparison import Example, Outcome
from shardlift.model.job import Job
from shardlift.store.giving_way import gave_way
from shardlift.work.comparison.bench import Bench
from shardlift.work.comparison.private import Values
from shardlift.work.comparison.run import DEADLINE_S, Run
from shardlift.work.job_context import JobContext

_SIGNS_OF_LIFE = 10  # per sandbox timeout

_log = structlog.get_logger(__name__)


async def compare(ctx: JobContext, job: Job) -> None:
    """Run the comparison, store its result and remove the sandbox. Stops as soon as other work needs the cluster."""
    assert job.comparison is not None, "each job of this kind has one"
    if job.comparison.outcome is not None:
        return await remove_sandbox(ctx, job)
    bench = Bench(_sandbox(ctx, job), ctx.admission.clock, job.progress)
    said: Mapping[str, object] = job.progress

    async def tick() -> None:
        nonlocal said
        await ctx.unless_aborted(job)
        cluster_id = job.cluster_id
        if await ctx.admission.store.running_tasks(cluster_id) or len(await ctx.jobs.active_on(cluster_id)) > 1:
            raise gave_way()
        if (progress := bench.progress) != said:
            await ctx.journal.job_progress(job.id, progress)
            said = progress

    alive = asyncio.create_task(_keep_alive(bench))
    try:
        await tick()
        outcome, examples = await supervised(_outcome(ctx, job, bench), tick)
    except asyncio.CancelledError:  # the process is exiting, or has lost the lease
        if ctx.journal.lease.certain():
            await _remove(ctx, job)
        raise
    finally:
        alive.cancel()
    await ctx.journal.job_compared(job.id, replace(job.comparison, outcome=outcome))
    ctx.private.ended(job.id, examples)
    await ctx.journal.job_progress(job.id, {"stage": "deleting the sandbox"})
    return await _remove(ctx, job)


async def _outcome(ctx: JobContext, job: Job, bench: Bench) -> tuple[Outcome, tuple[Example, ...]]:
    order, backend = job.comparison, ctx.admission.backend
    assert order is not None, "each job of this kind has one"
    values = ctx.private.of_job.get(job.id, Values())
    if order.file_digest and not values.queries:
        raise ShardliftError(
            "the query file was only held in memory by a process that has exited", remedy="run the comparison again"
        )
    target = backend.target(ctx.cluster, order.target)
    async with backend.engine(ctx.cluster) as engine:
        assert engine.samples is not None, "the request has made sure"
        try:
            return await Run(
                order, target, values.queries, engine, engine.samples, bench, ctx.cluster.abandoned
            ).outcome()
        except ShardliftError:
            raise
        except Exception as error:  # noqa: BLE001  (the message may contain data, so never log or store it)
            frames = traceback.extract_tb(error.__traceback__)[-3:]
            places = ", ".join(f"{Path(one.filename).name}:{one.lineno}" for one in frames)
            raise ShardliftError(f"unexpected {type(error).__name__} at {places}", remedy="please report it") from None


async def _keep_alive(bench: Bench) -> None:
    """Keep renewing the sandbox's deadline while it starts, restores indices, or waits for `--listen` to end."""
    while True:  # until canceled
        await bench.clock.sleep(DEADLINE_S / _SIGNS_OF_LIFE)
        with suppress(DriverError):  # no sandbox exists yet, or the comparison will notice the error
            await bench.sandbox.ask([], each_s=1)


async def remove_sandbox(ctx: JobContext, job: Job) -> None:
    """Delete the sandbox and the in-memory data of a comparison that cannot continue."""
    ctx.private.ended(job.id)
    await _remove(ctx, job)


async def _remove(ctx: JobContext, job: Job) -> None:
    """Delete the sandbox, keeping the downloaded releases on the host if a task may need them."""
    _, newest = await ctx.admission.store.tasks(job.cluster_id, limit=1)
    try:
        await _sandbox(ctx, job).remove(tidy=not any(task.may_go_on for task in newest))
    except (DriverError, NotFoundError) as error:
        _log.warning("the sandbox remains until its timeout", cluster=ctx.cluster.name, error=error.message)


def _sandbox(ctx: JobContext, job: Job) -> Sandbox:
    assert job.comparison is not None, "each job of this kind has one"
    node = next((one for one in ctx.cluster.nodes if one.name == job.comparison.node), None)
    if node is None:
        raise NotFoundError(f"cluster {ctx.cluster.name} no longer has the node {job.comparison.node}")
    return ctx.admission.backend.hosts(ctx.cluster).sandbox(node, key=job.id)
