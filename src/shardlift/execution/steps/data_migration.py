"""Sub-step 0: relocate shard copies off the node."""

from __future__ import annotations

from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.nodes.spare_nodes import context_of_spare, join_spare, join_temporary_master, with_empty_node
from shardlift.execution.shards.evacuation import evacuate
from shardlift.execution.shards.explicit_moves import move_last_copies
from shardlift.execution.shards.recovery_rate import with_raised_rate
from shardlift.model import SubStep


async def data_migration(ctx: StepContext) -> Outcome:
    """Relocate the shard copies that the cluster would lose or need while the node is down.

    The strategy determines which ones. If the plan has a spare node, that node joins the cluster first.

    Checks first: whether our cluster settings are still in effect, and which copies are still on the node. May run
    twice: it only moves the remaining copies, and finds its spare node in the undo log.
    """
    if ctx.plan.spare is None:
        return await evacuate(ctx)
    await ctx.undo_log.reassert()
    begun_s = ctx.clock.elapsed_s()
    if "spare" in ctx.evidence_of(SubStep.NODE_REPLACEMENT):
        # The half-upgraded node was started externally. It already has the spare node's data directory, and keeps it.
        return await with_raised_rate(ctx, move_last_copies)
    if ctx.plan.has_temporary_master:
        await join_temporary_master(ctx)
        return Outcome(
            f"The node holds no shards. The temporary master {ctx.plan.spare} votes in its place.",
            {"spare": ctx.plan.spare, "spare_boot_s": round(ctx.clock.elapsed_s() - begun_s, 3)},
        )
    spare = await join_spare(ctx, ctx.plan.spare)
    # Recorded separately, because the ETA uses evacuation times and later nodes do not wait for this boot.
    boot_s = ctx.clock.elapsed_s() - begun_s
    done = await evacuate(with_empty_node(ctx, ctx.plan.fills or spare.name))
    if ctx.plan.takes_over:
        # The spare node stops to hand over its data directory, so its unreplicated shards must move too.
        only_on_spare = context_of_spare(ctx, spare, also_away=frozenset({ctx.node.name}))
        await with_raised_rate(only_on_spare, move_last_copies)
    return Outcome(
        f"{done.desc} The spare node {spare.name} takes its place.",
        {**done.evidence, "spare": spare.name, "spare_boot_s": round(boot_s, 3)},
    )
