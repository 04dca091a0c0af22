"""Spare nodes: extra nodes that exist only during a task.

The `surge` strategy uses spare nodes to hold shard copies. A temporary master is a spare node without shards, which
votes while master nodes change zones.

A spare node is written to the undo log before it is created, and that entry is closed after it is fully deleted. After
a crash, the next process therefore neither duplicates nor forgets it. A spare node is never stopped while it has the
only started copy of a shard (invariant 1): its copies are relocated first, or another node takes over its data
directory.
"""

import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError
from shardlift.execution.nodes.absent_nodes import wait_for_absent_nodes
from shardlift.execution.nodes.process_exit import make_engine_exit_error
from shardlift.execution.nodes.stop_check import observe_responding_cluster
from shardlift.execution.nodes.temporary_master import wait_for_quorum_with_spare, wait_for_quorum_without_spare
from shardlift.execution.shards.explicit_moves import move_unreplicated_shards
from shardlift.execution.shards.recovery_rate import run_with_raised_recovery_limit
from shardlift.execution.shards.shrinks import evacuate_between_shrinks
from shardlift.execution.undo_log import VOTING, UndoLog
from shardlift.hosts.guards import StopGuard
from shardlift.messages.formatting import pluralize
from shardlift.model import EXCLUDE_ID, Health, InstanceType, Node
from shardlift.planning.allocation.limits import select_custom_attributes
from shardlift.planning.plan.spare_nodes import choose_spare_roles, needs_master_eligible_spare
from shardlift.planning.plan.temporary_master import get_temporary_master_roles
from shardlift.planning.roles import is_data_node
from shardlift.planning.safety import find_last_copies, format_shard_names
from shardlift.store.codec import decode_spare_node, to_json
from shardlift.store.journal import TaskControlState

_LEAVE_TIMEOUT_S = 60.0
_HANDOVER_TIMEOUT_S = 60.0
_RECOVERY_TIMEOUT_S = 60.0


async def add_temporary_master(ctx: StepContext) -> None:
    """Add the temporary master before a master stops, and wait until three other nodes can vote.

    Does nothing if the plan has no temporary master for the node. Raises StepFailedError.
    """
    if ctx.plan.spare is None or not ctx.plan.has_temporary_master:
        return
    await ensure_spare_node(ctx, ctx.plan.spare)
    await wait_for_quorum_with_spare(ctx, ctx.plan.spare)


async def ensure_spare_node(ctx: StepContext, name: str) -> Node:
    """Create the named spare node if needed, and return it once it has joined. Raises StepFailedError."""
    spare = await find_spare_node(ctx, name)
    if spare is not None and (spare.image_id != ctx.image.id or ctx.plan.spare_zone not in (None, spare.zone)):
        await decommission_spare(ctx, spare)  # left by an earlier task with a different image or zone
        spare = None
    if spare is None:
        spare = await _register_spare(ctx, name)
    if await ctx.hosts.find_process(spare) is None:  # never touch the files of a running node
        attributes = {} if ctx.plan.has_temporary_master else await _fetch_attributes(ctx)
        ctx.check_lease()
        await ctx.provisioner.create_node(
            spare, ctx.image, seeds=ctx.cluster.nodes, heap_mib=ctx.cluster.heap_mib, attributes=attributes
        )
    await _start_spare(ctx, spare)
    return spare


async def _fetch_attributes(ctx: StepContext) -> Mapping[str, str]:
    """Return the node's attributes. With them, its spare node meets the same allocation filters, and no others.

    Raises UnresponsiveMemberError, because the spare node keeps the configuration with which it is created.
    """
    member = await ctx.engine.fetch_node(ctx.node.name)
    return {} if member is None else select_custom_attributes(member)


async def restart_dead_spare(ctx: StepContext) -> None:
    """Start the node's spare node again if it has died, and the cluster is red or has no master without it.

    No service manager watches a spare node, and operators have no command that starts one. Raises StepFailedError.
    """
    spare = None if ctx.plan.spare is None else await find_spare_node(ctx, ctx.plan.spare)
    if spare is None or await ctx.hosts.find_process(spare) is not None:
        return
    with suppress(EngineError):  # the cluster may have lost its master
        await _wait_for_spare_to_leave(ctx, spare)
        if (await ctx.engine.fetch_health()).status is not Health.RED:
            return
    await _start_spare(ctx, spare)
    async for _ in ctx.poll_until_timeout(_RECOVERY_TIMEOUT_S):  # the sub-step reports a cluster that stays red
        if (await ctx.engine.fetch_health()).status is not Health.RED:
            return


async def take_over_spare_node_data(ctx: StepContext) -> None:
    """Stop the spare node and hand its data directory to the stopped node, without copying data.

    To the cluster, this looks like the spare node restarting under the node's name, so every shard on it needs a
    started copy elsewhere. Shards of newly created indices that have none are relocated first.
    """
    assert ctx.plan.spare is not None, "only a node with a spare takes over"
    spare = await find_spare_node(ctx, ctx.plan.spare)
    if spare is None:
        raise StepFailedError(
            f"the undo log has no spare node {ctx.plan.spare}",
            remedy="look for its data in the node directories of the cluster, then report this error",
        )
    if await ctx.hosts.find_process(spare) is not None:
        spare_ctx = _make_unabortable(create_spare_context(ctx, spare, also_down=frozenset({ctx.node.name})))
        await run_with_raised_recovery_limit(spare_ctx, move_unreplicated_shards)
        while await wait_for_absent_nodes(spare_ctx):
            await run_with_raised_recovery_limit(spare_ctx, move_unreplicated_shards)
        await _stop_spare(spare_ctx)
    ctx.check_lease()
    await ctx.provisioner.transfer_data(spare, ctx.node, task_id=ctx.task_id)


async def remove_unneeded_spare(ctx: StepContext) -> None:
    """Remove the spare node if no other node of the plan needs it."""
    if ctx.plan.spare is None or not (ctx.plan.takes_over or ctx.plan.empties_spare):
        return
    spare = await find_spare_node(ctx, ctx.plan.spare)
    if spare is None:
        return
    if ctx.plan.takes_over:
        await _delete_spare(ctx, spare)
    else:
        await decommission_spare(prefer_relocation_target(ctx, ctx.node.name), spare)


async def describe_remaining_spares(undo_log: UndoLog) -> tuple[str, ...]:
    """Return a note for each spare node that a failed task leaves behind."""
    return tuple(
        f"the spare node {change.key} is kept for a retry; if you abort the task, Shardlift evacuates and removes it"
        for change in await undo_log.list_spare_nodes()
    )


async def decommission_all_spares(ctx: StepContext) -> tuple[str, ...]:
    """Evacuate and remove all spare nodes, and return a note for each one that cannot be removed."""
    notes = []
    for change in await ctx.undo_log.list_spare_nodes():
        spare = decode_spare_node(change.ours)
        try:
            await decommission_spare(replace(omit_progress(ctx), waits_for_absent_nodes=False), spare)
        except StepFailedError as error:
            reason = "its shards cannot be relocated" if is_data_node(spare, None) else "the cluster needs its vote"
            notes.append(f"the spare node {spare.name} stays in the cluster, because {reason}: {error.message}")
    return tuple(notes)


async def decommission_spare(ctx: StepContext, spare: Node) -> None:
    """Evacuate, stop and delete the spare node.

    Raises StepFailedError while it has the only started copy of a shard, or while the cluster needs its vote.
    """
    spare_ctx = _make_unabortable(create_spare_context(ctx, spare, also_down=frozenset()))
    if await ctx.hosts.find_process(spare) is None:
        await _wait_for_spare_to_leave(ctx, spare)
        if await _is_spare_needed(spare_ctx):
            await ctx.provisioner.create_node(spare, ctx.image, seeds=ctx.cluster.nodes, heap_mib=ctx.cluster.heap_mib)
            await _start_spare(ctx, spare)
    if await ctx.hosts.find_process(spare) is not None:
        await _start_spare(ctx, spare)
        if is_data_node(spare, None):
            await evacuate_between_shrinks(spare_ctx)
        else:
            await wait_for_quorum_without_spare(spare_ctx, spare.name)
        await _exclude_spare_from_voting(spare_ctx)
        await _stop_spare(spare_ctx)
    await _delete_spare(ctx, spare)


async def _is_spare_needed(spare_ctx: StepContext) -> bool:
    """Return whether the cluster may still need the shard copies or the vote of a stopped spare node."""
    if is_data_node(spare_ctx.node, None):
        return (await spare_ctx.engine.fetch_health()).status is not Health.GREEN
    try:
        await wait_for_quorum_without_spare(spare_ctx, spare_ctx.node.name)
    except StepFailedError:
        return True
    return False


async def find_spare_node(ctx: StepContext, name: str) -> Node | None:
    """Look up a spare node by name in the undo log, whichever task created it."""
    for change in await ctx.undo_log.list_spare_nodes():
        if change.key == name:
            return decode_spare_node(change.ours)
    return None


async def _register_spare(ctx: StepContext, name: str) -> Node:
    rule_input = await ctx.build_rule_input(await observe_responding_cluster(ctx))
    ((address, http_port, transport_port),) = await ctx.provisioner.allocate_endpoints(
        1, await ctx.undo_log.load_used_addresses()
    )
    if ctx.plan.has_temporary_master:
        kind = InstanceType.MASTER
        roles = get_temporary_master_roles(ctx.node, rule_input.observation.find_node(ctx.node.name))
    else:
        kind, roles = (
            ctx.node.instance_type,
            choose_spare_roles(ctx.node, votes=needs_master_eligible_spare(rule_input)),
        )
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
    await ctx.undo_log.add_spare_node(name, to_json(spare))
    return spare


async def _start_spare(ctx: StepContext, spare: Node) -> None:
    """Start the spare node if it is down, and wait until it has joined the cluster and responds."""
    ctx.check_lease()
    process = await ctx.driver.start(spare)
    await ctx.report({"waiting_for": f"the spare node {spare.name} to join the cluster", "pid": process.pid})
    async for _ in ctx.poll_until_timeout(ctx.settings.boot_timeout_s):
        try:
            members = {member.name: member for member in await ctx.engine.fetch_nodes()}
        except EngineError:
            continue  # retry on the next poll
        # If it crashed, the cluster may still list the old process while the new one boots.
        if spare.name in members and await ctx.engine.is_reachable(spare.name):
            return
        if await ctx.hosts.find_process(spare) is None:
            message = f"the spare node {spare.name} exited before it joined the cluster"
            remedy = "fix the cause shown in the log, then try again; or use a different strategy"
            raise await make_engine_exit_error(ctx, spare, message, remedy=remedy)
    raise StepFailedError(
        f"the spare node {spare.name} did not join within {ctx.settings.boot_timeout_s:.0f} s",
        evidence={"log": list(await ctx.hosts.read_log_tail(spare))},
        remedy="check the log; if the machine is just slow, increase SHARDLIFT_BOOT_TIMEOUT_S, then try again",
    )


async def _wait_for_spare_to_leave(ctx: StepContext, spare: Node) -> None:
    """Wait until the cluster has noticed that the stopped spare node is gone.

    Until then, the cluster still reports the node's shard copies as started.
    """
    async for _ in ctx.poll_until_timeout(_LEAVE_TIMEOUT_S):
        member = spare.name in await ctx.engine.fetch_members()
        # One list may still include the dead node after the other has dropped it.
        if not member and all(copy.node != spare.name for copy in await ctx.engine.fetch_shards()):
            return
    raise StepFailedError(
        f"the spare node {spare.name} has no process, but is still in the cluster",
        remedy=f"find the process that responds at {spare.url}, stop it, then try again",
    )


async def _exclude_spare_from_voting(spare_ctx: StepContext) -> None:
    """Exclude the spare node from voting, so that the cluster keeps its majority when it stops."""
    member = await spare_ctx.engine.fetch_node(spare_ctx.node.name)
    if member is None or not member.is_master_eligible:
        return
    if not await spare_ctx.undo_log.exclude_from_voting(spare_ctx.node.name):
        return
    async for _ in spare_ctx.poll_until_timeout(_HANDOVER_TIMEOUT_S):
        voting = await spare_ctx.engine.fetch_voting_config()
        if voting is None or (
            member.id not in voting.config_ids and await spare_ctx.engine.fetch_elected_master() != member.name
        ):
            return
    raise StepFailedError(
        f"the spare node {member.name} is still in the voting configuration",
        remedy="check the elected master's log, then try again",
    )


async def _stop_spare(spare_ctx: StepContext) -> None:
    """Stop the spare node.

    Raises StepFailedError if it has the only started copy of a shard, or any copy while another node is down.
    """

    async def check() -> None:
        await _require_safe_to_stop(spare_ctx)
        spare_ctx.check_lease()

    guard = StopGuard(check, spare_ctx.clock)
    await check()
    with guard.activate():
        await spare_ctx.driver.stop(spare_ctx.node, timeout_s=spare_ctx.settings.stop_timeout_s)


async def _require_safe_to_stop(spare_ctx: StepContext) -> None:
    copies = await spare_ctx.engine.fetch_shards()
    if any(copy.node == spare_ctx.node.name for copy in copies):
        present = {member.name for member in await spare_ctx.engine.fetch_all_nodes()} | spare_ctx.down_nodes
        missing = sorted(node.name for node in spare_ctx.cluster.nodes if node.name not in present)
        if missing:
            raise StepFailedError(
                f"{', '.join(missing)} is down, and the spare node {spare_ctx.node.name} still holds shards",
                evidence={"missing": missing},
                remedy="check its log for the cause, start it, then try again",
            )
    unreplicated = format_shard_names(find_last_copies(copies, spare_ctx.down_nodes))
    if unreplicated:
        raise StepFailedError(
            f"{pluralize(len(unreplicated), 'shard has its', 'shards have their')} only started copy "
            f"on the spare node {spare_ctx.node.name}",
            evidence={"shards_left": unreplicated[:20]},
            remedy="try again: Shardlift relocates these copies first",
        )


async def _delete_spare(ctx: StepContext, spare: Node) -> None:
    ctx.check_lease()
    await ctx.provisioner.delete_node(spare)
    await ctx.undo_log.revert_changes(kind=VOTING)
    await ctx.undo_log.revert_changes(key=EXCLUDE_ID)
    await ctx.undo_log.mark_spare_removed(spare.name)


def prefer_relocation_target(ctx: StepContext, name: str) -> StepContext:
    """Return a copy of the context in which the named empty node is the first choice for relocations."""
    return replace(ctx, upgraded_batches=(*ctx.upgraded_batches, frozenset({name})))


def create_spare_context(ctx: StepContext, spare: Node, *, also_down: frozenset[str]) -> StepContext:
    """Return a copy of the context in which sub-steps operate on the spare node."""
    plan = replace(
        ctx.plan, name=spare.name, drained=True, moves_last_copies=False, repair=False, canary=False, spare=None
    )
    return replace(ctx, node=spare, plan=plan, also_down=also_down)


def omit_progress(ctx: StepContext) -> StepContext:
    """Return a copy of the context that reports no progress, for work outside of any sub-step."""

    async def ignore_progress(_progress: Mapping[str, object]) -> None:
        return None

    return replace(ctx, report=ignore_progress)


def _make_unabortable(ctx: StepContext) -> StepContext:
    """Return a copy of the context that ignores abort requests.

    A pending abort takes effect after the operation that uses this copy has finished.
    """

    async def load_control() -> TaskControlState:
        return replace(await ctx.control(), aborting=False)

    return replace(ctx, control=load_control)
