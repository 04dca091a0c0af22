"""Sub-step 6: stop the engine process."""

from functools import partial

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.host_work import get_host_operations
from shardlift.execution.nodes.absent_nodes import OutdatedChecksError, list_absent_nodes
from shardlift.execution.nodes.spare_nodes import add_temporary_master
from shardlift.execution.nodes.stop_check import (
    FRESH_READ_S,
    UnreachableMemberError,
    find_stop_blocker,
    observe_responding_cluster,
)
from shardlift.execution.nodes.versions import require_same_version
from shardlift.execution.shards.late_copies import LateCopies, relocate_new_shards
from shardlift.execution.snapshot_waits import refresh_snapshot, wait_for_running_snapshots
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.ssh.scripts import load_script
from shardlift.planning.lifecycle_work import find_managed_indices, find_pinned_indices
from shardlift.planning.rules.unassigned import is_waiting_for_node
from shardlift.planning.safety import Shard, find_endangered_shards, find_last_copies

# A node that is only briefly unresponsive does not count as down.
_GRACE_PERIOD_S = 10.0


async def shut_down_node(ctx: StepContext) -> StepResult:
    """Stop the engine process with SIGTERM, followed by SIGKILL after a timeout.

    Checks first what may have changed since the safety check: all other nodes are in the cluster and respond, they can
    elect a master, no shard has its only started copy here, and no snapshot is running. May run twice: stopping a
    stopped process does nothing.
    """
    await check_stop_prerequisites(ctx)
    check = partial(_require_safe_to_stop, ctx)
    if await ctx.hosts.find_process(ctx.node) is not None:
        await _check_other_hosts(ctx)
        await add_temporary_master(ctx)
        ctx = ctx.with_stop_guard(check, checked_s=await check())
    elif not ctx.policy.is_operator_managed:  # the engine may start again before the stop arrives
        ctx = ctx.with_stop_guard(check)
    return await get_host_operations(ctx.policy).stop(ctx)


async def check_stop_prerequisites(ctx: StepContext) -> None:
    """Check the script, the installed version, the image, the package lock and the disk space before the stop."""
    if ctx.policy.script:
        load_script(ctx.policy.script)  # raises an error if it cannot be read
    if ctx.needs_replacement and not ctx.policy.is_operator_managed:
        if not await ctx.hosts.is_image_ready(ctx.image, ctx.node):
            await ctx.hosts.prepare_image(ctx.image)
        await ctx.driver.check_installation(ctx.node, ctx.image, task_id=ctx.task_id)
    await require_same_version(ctx)


async def _check_other_hosts(ctx: StepContext) -> None:
    """Check that the other hosts can install the target version, before the first node stops.

    A problem that was found later would halt the upgrade while the cluster runs mixed versions.
    """
    installs = ctx.needs_replacement and ctx.node.image_id != ctx.image.id and not ctx.policy.is_operator_managed
    if installs and ctx.hosts.inspects and not ctx.upgraded_batches:
        others = [node for node in ctx.cluster.nodes if node.name not in ctx.down_nodes]
        await map_concurrently(others, lambda node: ctx.driver.check_installation(node, ctx.image, task_id=ctx.task_id))


async def _require_safe_to_stop(ctx: StepContext) -> float:
    """Raise StepFailedError unless the node can be stopped safely now.

    Cluster membership alone is not enough: a hung master-eligible node cannot vote, but remains in the node list for
    half a minute. Unreplicated shards of new indices are relocated first, if the plan moves such shards.
    Shards that appear after `safety_timeout_s` no longer extend the wait.

    Returns the time at which the successful check started.
    """
    problem = None
    moved_s = None
    awaited = frozenset[Shard]()
    late_until_s = ctx.clock.elapsed_s() + ctx.settings.safety_timeout_s
    async for _ in ctx.poll_until_timeout(ctx.settings.drain_timeout_s):
        await wait_for_running_snapshots(ctx)
        if await refresh_snapshot(ctx):
            continue
        start_s = ctx.clock.elapsed_s()
        problem = await find_stop_blocker(ctx)
        if problem is None:
            if ctx.clock.elapsed_s() - start_s > FRESH_READ_S and await ctx.engine.is_snapshot_running():
                continue
            return start_s
        await _raise_if_node_has_left(ctx)
        is_early = moved_s is None or start_s < late_until_s
        late = await relocate_new_shards(ctx, may_start=is_early) if problem.findings else LateCopies()
        awaited = late.awaited if is_early else late.awaited & awaited
        if awaited:
            await ctx.raise_if_aborted("before the node was stopped")
            await ctx.report({"waiting_for": late.wait_reason})
        elif problem.findings:
            await _raise_if_policy_is_working(ctx)
        may_be_slow = isinstance(problem, UnreachableMemberError)
        if may_be_slow:
            await ctx.raise_if_aborted("before the node was stopped")
            await ctx.report({"waiting_for": f"a response: {problem.message}"})
        if awaited or moved_s is None:
            moved_s = ctx.clock.elapsed_s()
        elif start_s - moved_s >= (ctx.settings.safety_timeout_s if may_be_slow else _GRACE_PERIOD_S):
            break
    raise problem or StepFailedError("a snapshot has started during each check", remedy="try again when none is due")


async def _raise_if_node_has_left(ctx: StepContext) -> None:
    """Raise OutdatedChecksError if another node is absent, or has returned and is still waiting for its replicas."""
    members = await ctx.engine.fetch_members()
    if ctx.plan.repair or ctx.node.name not in members:
        return
    if list_absent_nodes(ctx, members):
        raise OutdatedChecksError
    shards = await ctx.engine.fetch_shards()
    last_copies = find_last_copies(shards, ctx.down_nodes)
    if any(copy.group in last_copies and is_waiting_for_node(copy) for copy in shards):
        raise OutdatedChecksError


async def _raise_if_policy_is_working(ctx: StepContext) -> None:
    """Raise OutdatedChecksError if a shard lacks a copy elsewhere because it is new, pinned or moving to the node.

    The earlier sub-steps wait for that work, without the allocation hold that keeps a new replica from starting.
    """
    if not ctx.has_policies:
        return
    observation = await observe_responding_cluster(ctx)
    endangered = find_endangered_shards(observation.shards, ctx.down_nodes)
    pinned, managed = find_pinned_indices(observation), find_managed_indices(observation)
    if any(
        copy.index in pinned or (copy.is_new and copy.index in managed) or copy.relocating_to in ctx.down_nodes
        for shard in endangered
        for copy in observation.groups[shard]
    ):
        raise OutdatedChecksError
