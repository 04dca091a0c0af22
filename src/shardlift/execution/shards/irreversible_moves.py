"""The check before shard copies move off a node, because a move to a newer version cannot be undone.

A replica is never allocated to an older node than its primary. If a primary moves to a newer node while one of its
replicas is missing, that replica may have no node left until the next one is upgraded. Waiting would have restored it.
"""

from collections.abc import Collection

from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.absent_nodes import list_absent_nodes, wait_for_absent_nodes
from shardlift.execution.nodes.stop_check import FRESH_READ_S, require_responses
from shardlift.execution.shards.stalls import StallTimers, explain_copies, find_queued_shards
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, CopyState, Health, Move, ShardCopy
from shardlift.model.observation import Members
from shardlift.planning.safety import Shard, format_shard_names

_EXPLAINED_MAX = 50
_CANCELED_MAX = 100
_LONG_POLL_S = 5.0
# The engine has found a node for the unassigned copy, is still searching, or is waiting for the node that held it.
_PENDING_DECISIONS = frozenset({"yes", "throttled", "awaiting_info", "allocation_delayed"})


async def wait_until_moves_are_safe(ctx: StepContext, groups: Collection[Shard] | None = None) -> bool:
    """Suspend the evacuation while a node is absent, or while a move to a newer node could strand a replica.

    Call this right before starting moves, and on each poll while the engine moves copies. Returns whether it has
    waited: the caller's view of the shards is then outdated, and the node may no longer be excluded.

    Replicas that waiting would not restore delay nothing, such as those that need another upgraded node. `groups`
    are the shards that can move before the next call. The default is all of them, as with an exclusion.
    """
    has_waited = False
    recovering: list[str] = []
    timers = StallTimers(ctx)
    async for _ in ctx.poll_until_timeout(ctx.settings.drain_timeout_s):
        members = await ctx.engine.fetch_members()
        start_s = ctx.clock.elapsed_s()
        newer = _find_newer_nodes(ctx, members)
        may_strand = newer and not list_absent_nodes(ctx, members)
        recovering = await _list_recovering_shards(ctx, groups, timers) if may_strand else []
        if ctx.clock.elapsed_s() - start_s > FRESH_READ_S:
            members = await ctx.engine.fetch_members()
        if not recovering and not list_absent_nodes(ctx, members):
            if newer:
                await require_responses(ctx, members.unresponsive_names, members.details)
            return has_waited
        has_waited = True
        await ctx.raise_if_aborted("while shards were being relocated off the node")
        if newer:
            await _suspend_evacuation(ctx, members, newer)
        if recovering:
            reason = f"replicas to recover before their primaries move to a newer version: {format_names(recovering)}"
            await ctx.report({"waiting_for": reason})
            await ctx.engine.fetch_health(wait_stable=True, timeout_s=_LONG_POLL_S)
        else:
            timers.pause()
            await wait_for_absent_nodes(ctx)
    raise StepFailedError(
        f"replicas were still recovering after {ctx.settings.drain_timeout_s:.0f} s: {format_names(recovering)}",
        remedy="find out why recovery is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


async def fetch_node_shards(ctx: StepContext) -> tuple[ShardCopy, ...]:
    """Return the copies of at least the node's indices. Later checks read the whole routing table."""
    return await (ctx.engine.fetch_shards_on_node(ctx.node.name) if ctx.is_large_cluster else ctx.engine.fetch_shards())


def _find_newer_nodes(ctx: StepContext, members: Members) -> frozenset[str]:
    """Return the members that run a newer version than the node, or may do so because they do not respond."""
    source = members.details.get(ctx.node.name)
    if source is None:
        return frozenset()
    newer = {member.name for member in members.responding if member.release > source.release}
    is_upgraded = (source.engine, source.version) == (ctx.image.engine, ctx.image.version)
    return frozenset(newer if is_upgraded else {*newer, *members.unresponsive_names})


async def _list_recovering_shards(ctx: StepContext, groups: Collection[Shard] | None, timers: StallTimers) -> list[str]:
    """Return the node's primaries that have a replica which is recovering, or is about to.

    Raises StepFailedError if a replica has been about to recover for `safety_timeout_s`, without a visible obstacle.
    """
    start_s = ctx.clock.elapsed_s()
    if (groups is not None and not groups) or (await ctx.engine.fetch_health()).status is Health.GREEN:
        return []
    missing = _find_missing_replicas(await fetch_node_shards(ctx), ctx.node.name)
    missing = [copy for copy in missing if groups is None or copy.group in groups]
    if recovering := {copy.group for copy in missing if copy.state is CopyState.INITIALIZING}:
        timers.pause()
        return format_shard_names(recovering)
    for copy in missing[:_EXPLAINED_MAX]:
        explained = await explain_copies(ctx, [copy])
        if explained is None:  # the replica has started to recover, or its index is gone
            return format_shard_names({copy.group})
        if explained[0].can_move in _PENDING_DECISIONS:
            has_end = explained[0].can_move == "allocation_delayed" or await find_queued_shards(ctx, explained)
            timers.record(() if has_end else (copy.group,), start_s)
            if timers.find_expired(ctx.settings.safety_timeout_s):
                raise _make_unassigned_replica_error(ctx, copy, explained[0].can_move)
            return format_shard_names({copy.group})
    return []


def _make_unassigned_replica_error(ctx: StepContext, copy: ShardCopy, decision: str) -> StepFailedError:
    body = {"index": copy.index, "shard": copy.shard, "primary": False}
    return StepFailedError(
        f"a replica of {copy.index}[{copy.shard}] did not start to recover within "
        f"{ctx.settings.safety_timeout_s:.0f} s (the engine's decision is {decision}), so its primary cannot move to "
        "a newer version",
        remedy=advise(
            "find the cause with {}, fix it, then try again", request("GET _cluster/allocation/explain", body=body)
        ),
    )


def _find_missing_replicas(shards: tuple[ShardCopy, ...], node: str) -> list[ShardCopy]:
    """Return the replicas that are not started, and whose primary is on the node."""
    primaries: set[Shard] = {copy.group for copy in shards if copy.primary and copy.node == node and copy.is_serving}
    return [copy for copy in shards if copy.group in primaries and not copy.is_serving and not copy.search_only]


async def _suspend_evacuation(ctx: StepContext, members: Members, newer: frozenset[str]) -> None:
    """Lift the node's exclusion, and cancel the moves of its primaries to newer nodes if they lack a replica.

    The exclusion goes first, or the engine would start the same moves again. A canary that runs the new version keeps
    it, because the copies that it received could not return.
    """
    source = members.details.get(ctx.node.name)
    if source is None:
        return
    if not ctx.plan.canary:
        await ctx.undo_log.revert_changes(key=EXCLUDE_ID, item=source.id)
    elif ctx.is_restart or (source.engine, source.version) != (ctx.image.engine, ctx.image.version):
        await ctx.undo_log.revert_changes(key=EXCLUDE_NAME, item=source.name)
    shards = await fetch_node_shards(ctx)
    incomplete = {copy.group for copy in _find_missing_replicas(shards, source.name)}
    moves = [
        Move(copy.index, copy.shard, source.name, copy.relocating_to)
        for copy in shards
        if copy.primary and copy.group in incomplete and copy.relocating_to in newer and copy.relocating_to
    ]
    if moves:
        ctx.check_lease()
        await ctx.engine.cancel_moves(tuple(moves[:_CANCELED_MAX]))
