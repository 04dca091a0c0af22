"""Sub-step 0: shard copies leave the node."""

from __future__ import annotations

from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.nodes.spare_nodes import context_of_spare, join_spare, join_temporary_master, with_empty_node
from shardlift.execution.shards.evacuation import evacuate
from shardlift.execution.shards.explicit_moves import move_last_copies
from shardlift.execution.shards.recovery_rate import with_raised_rate
from shardlift.model import SubStep


async def data_migration(ctx: StepContext) -> Outcome:
    """Move the shard copies off the node that the cluster would lose or miss while it is away.

    Which ones these are depends on the strategy. If the plan has a spare node, that node joins the cluster first.

    Checks first: whether our cluster settings are still in force, and which copies are still on the node. May run
    twice: it only moves copies that are still there, and finds its spare node in the undo log.
    """
    if ctx.plan.spare is None:
        return await evacuate(ctx)
    await ctx.undo_log.reassert()
    begun_s = ctx.clock.elapsed_s()
    if "spare" in ctx.evidence_of(SubStep.NODE_REPLACEMENT):
        # Someone started the half-upgraded node. It already has the data folder of the spare node, and keeps it.
        return await with_raised_rate(ctx, move_last_copies)
    if ctx.plan.has_temporary_master:
        await join_temporary_master(ctx)
        return Outcome(
            f"The node holds no shards. The temporary master {ctx.plan.spare} votes in its place.",
            {"spare": ctx.plan.spare, "spare_boot_s": round(ctx.clock.elapsed_s() - begun_s, 3)},
        )
    spare = await join_spare(ctx, ctx.plan.spare)
    # A value of its own: other nodes do not wait for this boot, and the ETA uses the duration of evacuations.
    boot_s = ctx.clock.elapsed_s() - begun_s
    done = await evacuate(with_empty_node(ctx, ctx.plan.fills or spare.name))
    if ctx.plan.takes_over:
        # The spare node stops when it hands over its data folder. So copies that only it has must leave it, too.
        only_on_spare = context_of_spare(ctx, spare, also_away=frozenset({ctx.node.name}))
        await with_raised_rate(only_on_spare, move_last_copies)
    return Outcome(
        f"{done.desc} The spare node {spare.name} takes its place.",
        {**done.evidence, "spare": spare.name, "spare_boot_s": round(boot_s, 3)},
    )
