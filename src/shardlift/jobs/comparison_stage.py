"""The job stage that runs a comparison.

After a crash, the comparison starts from the beginning, because its queries and results are kept only in memory.
"""

import asyncio
import traceback
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import structlog

from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.comparison.sandbox.run import SANDBOX_TTL_S, ComparisonRun
from shardlift.comparison.sandbox.sensitive_values import SensitiveValues
from shardlift.errors import DriverError, NotFoundError, ShardliftError
from shardlift.execution.supervision import run_supervised
from shardlift.hosts.protocol import Sandbox
from shardlift.jobs.context import JobContext
from shardlift.model.comparison import Example, Outcome
from shardlift.model.job import Job
from shardlift.store.preemption import make_preemption_error

_HEARTBEATS = 10  # per sandbox timeout

_log = structlog.get_logger(__name__)


async def run_comparison_stage(ctx: JobContext, job: Job) -> None:
    """Run the comparison, store its result and remove the sandbox. Stops as soon as other work needs the cluster."""
    assert job.comparison is not None, "a comparison job has a comparison"
    if job.comparison.outcome is not None:
        return await clean_up_comparison(ctx, job)
    client = SandboxClient(_get_sandbox(ctx, job), ctx.admission.clock, job.progress)
    reported: Mapping[str, object] = job.progress

    async def update_progress() -> None:
        nonlocal reported
        await ctx.reload(job)
        cluster_id = job.cluster_id
        if (
            await ctx.admission.store.list_running_tasks(cluster_id)
            or len(await ctx.jobs.list_active_for_cluster(cluster_id)) > 1
        ):
            raise make_preemption_error()
        if (progress := client.progress) != reported:
            await ctx.journal.record_job_progress(job.id, progress)
            reported = progress

    heartbeat = asyncio.create_task(_keep_alive(client))
    try:
        await update_progress()
        outcome, examples = await run_supervised(_run_comparison(ctx, job, client), update_progress)
    except asyncio.CancelledError:  # the process is exiting, or has lost the lease
        if ctx.journal.lease.is_held():
            await _remove_sandbox(ctx, job)
        raise
    finally:
        heartbeat.cancel()
    await ctx.journal.record_job_comparison(job.id, replace(job.comparison, outcome=outcome))
    ctx.sensitive_values.finish_job(job.id, examples)
    await ctx.journal.record_job_progress(job.id, {"stage": "deleting the sandbox"})
    return await _remove_sandbox(ctx, job)


async def _run_comparison(ctx: JobContext, job: Job, client: SandboxClient) -> tuple[Outcome, tuple[Example, ...]]:
    order = job.comparison
    backend = ctx.admission.backend
    assert order is not None, "a comparison job has a comparison"
    values = ctx.sensitive_values.by_job.get(job.id, SensitiveValues())
    if order.file_digest and not values.queries:
        raise ShardliftError(
            "the query file was only held in memory by a process that has exited", remedy="run the comparison again"
        )
    target = backend.get_target_image(ctx.cluster, order.target)
    async with backend.open_engine(ctx.cluster) as engine:
        assert engine.samples is not None, "validated when the comparison was requested"
        try:
            return await ComparisonRun(
                order,
                target,
                values.queries,
                engine,
                engine.samples,
                client,
                ctx.cluster,
            ).compare_versions()
        except ShardliftError:
            raise
        except Exception as error:  # noqa: BLE001  (the message may contain data, so never log or store it)
            frames = traceback.extract_tb(error.__traceback__)[-3:]
            places = ", ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
            raise ShardliftError(f"unexpected {type(error).__name__} at {places}", remedy="please report it") from None


async def _keep_alive(client: SandboxClient) -> None:
    """Send heartbeats until canceled, so that the sandbox does not expire.

    They keep it alive during startup, index restores and the `--listen` period.
    """
    while True:  # until canceled
        await client.clock.sleep(SANDBOX_TTL_S / _HEARTBEATS)
        with suppress(DriverError):  # no sandbox exists yet, or the comparison will notice the error
            await client.sandbox.send_requests([], each_s=1)


async def clean_up_comparison(ctx: JobContext, job: Job) -> None:
    """Delete the sandbox and the in-memory data of a comparison that cannot continue."""
    ctx.sensitive_values.finish_job(job.id)
    await _remove_sandbox(ctx, job)


async def _remove_sandbox(ctx: JobContext, job: Job) -> None:
    """Delete the sandbox, keeping the downloaded releases on the host if a task may need them."""
    _, newest = await ctx.admission.store.list_tasks(job.cluster_id, limit=1)
    try:
        await _get_sandbox(ctx, job).remove(cleanup=not any(task.can_continue for task in newest))
    except (DriverError, NotFoundError) as error:
        _log.warning("the sandbox remains until its timeout", cluster=ctx.cluster.name, error=error.message)


def _get_sandbox(ctx: JobContext, job: Job) -> Sandbox:
    assert job.comparison is not None, "a comparison job has a comparison"
    node = next((candidate for candidate in ctx.cluster.nodes if candidate.name == job.comparison.node), None)
    if node is None:
        raise NotFoundError(f"cluster {ctx.cluster.name} no longer has the node {job.comparison.node}")
    return ctx.admission.backend.get_cluster_driver(ctx.cluster).get_sandbox(node, job_id=job.id)
