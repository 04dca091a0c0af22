"""Spare nodes: extra nodes that exist only during a task.

The `surge` strategy uses spare nodes to hold shard copies. A temporary master is a spare node without shards, which
votes while master nodes change zones.

A spare node is written to the undo log before it is created, and that entry is closed after it is fully deleted. After
a crash, the next process therefore neither duplicates nor forgets it. A spare node is never stopped while it has the
only started copy of a shard (invariant 1): its copies are relocated first, or another node takes over its data
directory.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.ended_process import engine_ended
from shardlift.execution.nodes.temporary_master import votes_with, votes_without
from shardlift.execution.shards.evacuation import evacuate
from shardlift.execution.shards.explicit_moves import move_last_copies
from shardlift.execution.shards.recovery_rate import with_raised_rate
from shardlift.execution.undo_log import VOTING, UndoLog
from shardlift.model import EXCLUDE_ID, Health, InstanceType, Node
from shardlift.planning.plan.spare_nodes import needs_master, spare_roles
from shardlift.planning.plan.temporary_master import temporary_master_roles
from shardlift.planning.roles import holds_data
from shardlift.planning.safety import last_copies, shard_names
from shardlift.store.codec import spare_from, to_json
from shardlift.store.journal import Control
from shardlift.system.deadlines import STOP_CHECK_VALID_S
from shardlift.system.pausing import limit_pause

_GONE_S = 60.0
_HANDOVER_S = 60.0


async def join_temporary_master(ctx: StepContext) -> None:
    """Add the temporary master before a master stops, and wait until three other nodes can vote.

    Does nothing if the plan has no temporary master for the node. Raises StepFailedError.
    """
    if ctx.plan.spare is None or not ctx.plan.has_temporary_master:
        return
    await join_spare(ctx, ctx.plan.spare)
    await votes_with(ctx, ctx.plan.spare)


async def join_spare(ctx: StepContext, name: str) -> Node:
    """Create the named spare node if needed, and return it once it has joined. Raises StepFailedError."""
    spare = await known_spare(ctx, name)
    if spare is not None and (spare.image_id != ctx.image.id or ctx.plan.spare_zone not in (None, spare.zone)):
        await end_spare(ctx, spare)  # left by an earlier task with a different image or zone
        spare = None
    if spare is None:
        spare = await _new_spare(ctx, name)
    if await ctx.hosts.process(spare) is None:  # never touch the files of a running node
        ctx.check_lease()
        await ctx.provisioner.create(spare, ctx.image, seeds=ctx.cluster.nodes, heap_mib=ctx.cluster.heap_mib)
    await _join(ctx, spare)
    return spare


async def take_over(ctx: StepContext) -> None:
    """Stop the spare node and hand its data directory to the stopped node, without copying data.

    To the cluster, this looks like the spare node restarting under the node's name, so every shard on it needs a
    started copy elsewhere. Shards of newly created indices that have none are relocated first.
    """
    assert ctx.plan.spare is not None, "only a node with a spare takes over"
    spare = await known_spare(ctx, ctx.plan.spare)
    if spare is None:
        raise StepFailedError(
            f"the undo log has no spare node {ctx.plan.spare}",
            remedy="look for its data in the node directories of the cluster, then report this error",
        )
    if await ctx.hosts.process(spare) is not None:
        spare_ctx = _must_finish(context_of_spare(ctx, spare, also_away=frozenset({ctx.node.name})))
        await with_raised_rate(spare_ctx, move_last_copies)
        await _stop(spare_ctx)
    ctx.check_lease()
    await ctx.provisioner.hand_over(spare, ctx.node, key=ctx.task_id)


async def remove_unneeded_spare(ctx: StepContext) -> None:
    """Remove the spare node if no other node of the plan needs it."""
    if ctx.plan.spare is None or not (ctx.plan.takes_over or ctx.plan.empties_spare):
        return
    spare = await known_spare(ctx, ctx.plan.spare)
    if spare is None:
        return
    if ctx.plan.takes_over:
        await _remove(ctx, spare)
    else:
        await end_spare(with_empty_node(ctx, ctx.node.name), spare)


async def spares_left(undo_log: UndoLog) -> tuple[str, ...]:
    """Return a note for each spare node that a failed task leaves behind."""
    return tuple(
        f"the spare node {change.key} is kept for a retry; if you abort the task, Shardlift evacuates and removes it"
        for change in await undo_log.spares()
    )


async def end_spares(ctx: StepContext) -> tuple[str, ...]:
    """Evacuate and remove all spare nodes, outside of any sub-step. Return a note for each that has to stay."""

    async def report(_progress: Mapping[str, object]) -> None:
        return None

    notes = []
    for change in await ctx.undo_log.spares():
        spare = spare_from(change.ours)
        try:
            await end_spare(replace(ctx, report=report), spare)
        except StepFailedError as error:
            why = "its shards cannot be relocated" if holds_data(spare, None) else "the cluster needs its vote"
            notes.append(f"the spare node {spare.name} stays in the cluster, because {why}: {error.message}")
    return tuple(notes)


async def end_spare(ctx: StepContext, spare: Node) -> None:
    """Evacuate, stop and delete the spare node.

    Raises StepFailedError while it has the only started copy of a shard, or while the cluster needs its vote.
    """
    spare_ctx = _must_finish(context_of_spare(ctx, spare, also_away=frozenset()))
    if await ctx.hosts.process(spare) is None:
        await _wait_until_gone(ctx, spare)
        if await _is_missed(spare_ctx):
            await ctx.provisioner.create(spare, ctx.image, seeds=ctx.cluster.nodes, heap_mib=ctx.cluster.heap_mib)
            await _join(ctx, spare)
    if await ctx.hosts.process(spare) is not None:
        await _join(ctx, spare)
        if holds_data(spare, None):
            await evacuate(spare_ctx)
        else:
            await votes_without(spare_ctx, spare.name)
        await _leave_votes(spare_ctx)
        await _stop(spare_ctx)
    await _remove(ctx, spare)


async def _is_missed(spare_ctx: StepContext) -> bool:
    """Return whether the cluster may still need the shard copies or the vote of a stopped spare node."""
    if holds_data(spare_ctx.node, None):
        return (await spare_ctx.engine.health()).status is not Health.GREEN
    try:
        await votes_without(spare_ctx, spare_ctx.node.name)
    except StepFailedError:
        return True
    return False


async def known_spare(ctx: StepContext, name: str) -> Node | None:
    """Look up a spare node by name in the undo log, whichever task created it."""
    for change in await ctx.undo_log.spares():
        if change.key == name:
            return spare_from(change.ours)
    return None


async def _new_spare(ctx: StepContext, name: str) -> Node:
    rule_input = await ctx.rule_input(await ctx.engine.observe())
    ((address, http_port, transport_port),) = await ctx.provisioner.allocate(1, await ctx.undo_log.addresses())
    if ctx.plan.has_temporary_master:
        kind, roles = InstanceType.MASTER, temporary_master_roles(ctx.node, rule_input.seen.node(ctx.node.name))
    else:
        kind, roles = ctx.node.instance_type, spare_roles(ctx.node, votes=needs_master(rule_input))
    spare = Node(
        id=str(uuid.uuid4()),
        cluster_id=ctx.cluster.id,
        name=name,
        instance_type=kind,
        roles=roles,
        zone=ctx.plan.spare_zone or ctx.node.zone,
        address=address,
        http_port=http_port,
        transport_port=transport_port,
        image_id=ctx.image.id,
    )
    await ctx.undo_log.add_spare(name, to_json(spare))
    return spare


async def _join(ctx: StepContext, spare: Node) -> None:
    """Start the spare node if it is down, and wait until it has joined the cluster and responds."""
    ctx.check_lease()
    process = await ctx.driver.start(spare)
    await ctx.report({"waiting_for": f"the spare node {spare.name} to join the cluster", "pid": process.pid})
    async for _ in ctx.rounds(ctx.settings.boot_timeout_s):
        try:
            members = {member.name: member for member in await ctx.engine.nodes()}
        except EngineError:
            continue  # retry on the next poll
        # If it crashed, the cluster may still list the old process while the new one boots.
        if spare.name in members and await ctx.engine.answers(spare.name):
            return
        if await ctx.hosts.process(spare) is None:
            what = f"the spare node {spare.name} exited before it joined the cluster"
            remedy = "fix the cause shown in the log, then try again; or use a different strategy"
            raise await engine_ended(ctx, spare, what, remedy=remedy)
    raise StepFailedError(
        f"the spare node {spare.name} did not join within {ctx.settings.boot_timeout_s:.0f} s",
        evidence={"log": list(await ctx.hosts.log_tail(spare))},
        remedy="check the log; if the machine is just slow, increase SHARDLIFT_BOOT_TIMEOUT_S, then try again",
    )


async def _wait_until_gone(ctx: StepContext, spare: Node) -> None:
    """Wait until the cluster notices that the node is gone. Until then its copies would count as started."""
    async for _ in ctx.rounds(_GONE_S):
        member = spare.name in {member.name for member in await ctx.engine.nodes()}
        # One list may still include the dead node after the other has dropped it.
        if not member and all(copy.node != spare.name for copy in await ctx.engine.shards()):
            return
    raise StepFailedError(
        f"the spare node {spare.name} has no process, but is still in the cluster",
        remedy=f"find the process that responds at {spare.url}, stop it, then try again",
    )


async def _leave_votes(spare_ctx: StepContext) -> None:
    """Exclude the spare node from voting, so that the cluster keeps its majority when it stops."""
    member = next((one for one in await spare_ctx.engine.nodes() if one.name == spare_ctx.node.name), None)
    if member is None or not member.master_eligible:
        return
    if not await spare_ctx.undo_log.exclude_from_voting(spare_ctx.node.name):
        return
    async for _ in spare_ctx.rounds(_HANDOVER_S):
        voting = await spare_ctx.engine.voting()
        if voting is None or (member.id not in voting.config_ids and await spare_ctx.engine.elected() != member.name):
            return
    raise StepFailedError(
        f"the spare node {member.name} is still in the voting configuration",
        remedy="check the elected master's log, then try again",
    )


async def _stop(spare_ctx: StepContext) -> None:
    """Stop the spare node.

    Raises StepFailedError if it has the only started copy of a shard, or any copy while another node is down.
    """
    with limit_pause(STOP_CHECK_VALID_S):
        await _require_may_stop(spare_ctx)
        spare_ctx.check_lease()
        await spare_ctx.driver.stop(spare_ctx.node, timeout_s=spare_ctx.settings.stop_timeout_s)


async def _require_may_stop(spare_ctx: StepContext) -> None:
    copies = await spare_ctx.engine.shards()
    if any(copy.node == spare_ctx.node.name for copy in copies):
        there = {member.name for member in await spare_ctx.engine.nodes()} | spare_ctx.away
        missing = sorted(node.name for node in spare_ctx.cluster.nodes if node.name not in there)
        if missing:
            raise StepFailedError(
                f"{', '.join(missing)} is down, and the spare node {spare_ctx.node.name} still holds shards",
                evidence={"missing": missing},
                remedy="check its log for the cause, start it, then try again",
            )
    alone = shard_names(last_copies(copies, spare_ctx.away))
    if alone:
        raise StepFailedError(
            f"{len(alone)} shards have their only started copy on the spare node {spare_ctx.node.name}",
            evidence={"shards_left": alone[:20]},
            remedy="try again: Shardlift relocates these copies first",
        )


async def _remove(ctx: StepContext, spare: Node) -> None:
    ctx.check_lease()
    await ctx.provisioner.delete(spare)
    await ctx.undo_log.restore(kind=VOTING)
    await ctx.undo_log.restore(key=EXCLUDE_ID)
    await ctx.undo_log.spare_gone(spare.name)


def with_empty_node(ctx: StepContext, name: str) -> StepContext:
    """Return a copy of the context in which the named empty node is the first choice for relocations."""
    return replace(ctx, upgraded_batches=(*ctx.upgraded_batches, frozenset({name})))


def context_of_spare(ctx: StepContext, spare: Node, *, also_away: frozenset[str]) -> StepContext:
    """Return a copy of the context in which sub-steps operate on the spare node."""
    plan = replace(
        ctx.plan, name=spare.name, drained=True, moves_last_copies=False, repair=False, canary=False, spare=None
    )
    return replace(ctx, node=spare, plan=plan, also_away=also_away)


def _must_finish(ctx: StepContext) -> StepContext:
    """Return a copy of the context that ignores abort requests. The abort takes effect after that work."""

    async def control() -> Control:
        return replace(await ctx.control(), aborting=False)

    return replace(ctx, control=control)
