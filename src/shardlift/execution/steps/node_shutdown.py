"""Sub-step 6: stop the engine process."""

from __future__ import annotations

from dataclasses import replace

from shardlift.execution.context import Outcome, StepContext, StepFailedError
from shardlift.execution.host_work import host_work
from shardlift.execution.nodes.spare_nodes import join_temporary_master
from shardlift.execution.nodes.stop_check import why_not_stop
from shardlift.execution.nodes.versions import require_same_version
from shardlift.execution.shards.late_copies import LateCopies, move_late_copies
from shardlift.hosts.at_once import on_each
from shardlift.hosts.ssh.scripts import script_of
from shardlift.system.deadlines import STOP_CHECK_VALID_S

# A node that is only briefly unresponsive does not count as down.
_BLIP_S = 10.0


async def node_shutdown(ctx: StepContext) -> Outcome:
    """Stop the engine process with SIGTERM, followed by SIGKILL after a timeout.

    Checks first what may have changed since the safety check: all other nodes are in the cluster and respond, they can
    elect a master, no shard has its only started copy here, and no snapshot is running. May run twice: stopping a
    stopped process does nothing.
    """
    await require_means(ctx)
    if await ctx.hosts.process(ctx.node) is not None:
        await _check_other_hosts(ctx)
        await join_temporary_master(ctx)
        ctx = await _check_stop(ctx)
    return await host_work(ctx.policy).stop(ctx)


async def require_means(ctx: StepContext) -> None:
    """Check the script, the installed version, the image, the package lock and the disk space before the stop."""
    if ctx.policy.script:
        script_of(ctx.policy.script)  # raises an error if it cannot be read
    if ctx.replaced and not ctx.policy.operated:
        if not await ctx.hosts.image_ready(ctx.image, ctx.node):
            await ctx.hosts.prepare(ctx.image)
        await ctx.driver.check_installation(ctx.node, ctx.image, key=ctx.task_id)
    await require_same_version(ctx)


async def _check_other_hosts(ctx: StepContext) -> None:
    """Check the other hosts before the first stop, so that none halts the upgrade later with mixed versions."""
    installs = ctx.replaced and ctx.node.image_id != ctx.image.id and not ctx.policy.operated
    if installs and ctx.hosts.inspects and not ctx.upgraded_batches:
        others = [node for node in ctx.cluster.nodes if node.name not in ctx.away]
        await on_each(others, lambda node: ctx.driver.check_installation(node, ctx.image, key=ctx.task_id))


async def _check_stop(ctx: StepContext) -> StepContext:
    """Check that the node can stop, and return a context that repeats the check if the stop is delayed.

    A suspension of this process is one cause of such a delay.
    """
    checked_s = await _require_may_stop(ctx)

    async def recheck() -> bool:
        nonlocal checked_s
        if ctx.clock.elapsed_s() - checked_s < STOP_CHECK_VALID_S:
            return False
        await ctx.report({"waiting_for": "the checks before the stop, which are repeated after a delay"})
        await _require_may_stop(ctx)
        checked_s = ctx.clock.elapsed_s()  # otherwise, checks that are always this slow would repeat forever
        return True

    return replace(ctx, recheck_stop=recheck)


async def _require_may_stop(ctx: StepContext) -> float:
    """Raise StepFailedError unless the node can be stopped safely now. Returns the start time of that check.

    A hung master-eligible node stays in the cluster for half a minute, but its vote is already missing. Unreplicated
    shards of new indices are relocated first, if the plan moves such copies.
    """
    problem, moved_s = None, None
    async for _ in ctx.rounds(ctx.settings.drain_timeout_s):
        await snapshots_end(ctx)
        begun_s = ctx.clock.elapsed_s()
        problem = await why_not_stop(ctx)
        if problem is None:
            return begun_s
        late = await move_late_copies(ctx) if problem.findings else LateCopies()
        if late.leaving:
            await ctx.unless_aborted("before the node was stopped")
            await ctx.report({"waiting_for": late.waiting_for})
        if late.leaving or moved_s is None:
            moved_s = ctx.clock.elapsed_s()
        elif begun_s - moved_s >= _BLIP_S:
            break
    assert problem is not None, "there was at least one round"
    raise problem


async def snapshots_end(ctx: StepContext) -> None:
    """Wait for snapshots that started after the safety check, because stopping the node would make them partial."""
    async for _ in ctx.rounds(ctx.settings.safety_timeout_s):
        if not await ctx.engine.snapshot_runs():
            return
        await ctx.unless_aborted("before the node was stopped")
        await ctx.report({"waiting_for": "a snapshot to finish, which would be incomplete without the node"})
    raise StepFailedError(
        f"a snapshot has been running for {ctx.settings.safety_timeout_s:.0f} s",
        remedy="check it with GET _snapshot/_status, and try again when it has finished",
    )
