"""Evacuation of unreplicated shards of indices that clients created after sub-step 0."""

from dataclasses import dataclass

from shardlift.execution.context import StepContext
from shardlift.execution.nodes.stop_check import observe_responding_cluster
from shardlift.execution.shards.in_flight_limit import Group, start_relocations
from shardlift.messages.formatting import format_names
from shardlift.model import CopyState, Finding, ShardCopy
from shardlift.planning.plan.explicit_moves import plan_evacuation
from shardlift.planning.safety import find_last_copies, format_shard_names

_NEW = "INDEX_CREATED"


@dataclass(frozen=True, slots=True)
class LateCopies:
    """The relocation status of newly created, unreplicated shards.

    `leaving`: the shards that are relocating.
    `stuck`: why others cannot move.
    `starting`: the shards with a copy that is initializing, after which they can move or no longer have to.
    """

    leaving: frozenset[Group] = frozenset()
    stuck: tuple[Finding, ...] = ()
    starting: frozenset[Group] = frozenset()

    @property
    def awaited(self) -> frozenset[Group]:
        return self.leaving | self.starting

    @property
    def wait_reason(self) -> str:
        if not self.leaving:
            return f"copies of new shards to start: {format_names(format_shard_names(self.starting))}"
        return f"new unreplicated shards to relocate off the node: {format_names(format_shard_names(self.leaving))}"


async def relocate_new_shards(ctx: StepContext, *, may_start: bool = True) -> LateCopies:
    """Start relocating newly created, unreplicated shards off the node.

    Unless the plan has `moves_last_copies` set, it only moves shards whose first replica is still unassigned, as during
    the allocation hold. This function does not wait, so call it repeatedly until no such shards remain. A shard whose
    replica is already recovering is not moved, because waiting for the replica is cheaper.

    The caller must ensure that no snapshot is running, because an explicit move would break the snapshot.
    """
    shards = await ctx.engine.fetch_shards()
    last = find_last_copies(shards, ctx.down_nodes)
    starting = last & {copy.group for copy in shards if copy.state is CopyState.INITIALIZING}
    late = last - {copy.group for copy in shards if _is_expected_to_start(copy, ctx.down_nodes)}
    if not ctx.plan.moves_last_copies:
        late &= {copy.group for copy in shards if copy.node is None and not copy.primary}
    leaving = frozenset(copy.group for copy in shards if copy.group in late and copy.state is CopyState.RELOCATING)
    here = late & {copy.group for copy in shards if copy.node == ctx.node.name and copy.state is CopyState.STARTED}
    if leaving or not here or not may_start:
        return LateCopies(leaving, starting=starting)
    observation = await observe_responding_cluster(ctx)
    plan = plan_evacuation(
        await ctx.build_rule_input(observation),
        ctx.node.name,
        here,
        preferred=ctx.get_upgraded_nodes(observation),
        closed=ctx.also_down,
    )
    verdicts = await start_relocations(ctx, list(zip(plan.moves, plan.sizes_bytes, strict=True)), {}, ())
    return LateCopies(frozenset(verdict.move.group for verdict in verdicts if verdict.allowed), plan.stuck, starting)


def _is_expected_to_start(copy: ShardCopy, down: frozenset[str]) -> bool:
    """Return whether the shard copy is expected to start without intervention.

    This is the case if it is recovering on a node that stays up, or is unassigned and waiting for the node that held
    it.
    """
    return copy.unassigned_reason != _NEW if copy.node is None else copy.node not in down
