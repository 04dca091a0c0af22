"""Sub-step 0: relocate shard copies off the node."""

from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.nodes.lifecycle_wait import LifecycleWait
from shardlift.execution.nodes.spare_nodes import (
    add_temporary_master,
    create_spare_context,
    ensure_spare_node,
    prefer_relocation_target,
)
from shardlift.execution.shards.explicit_moves import move_unreplicated_shards
from shardlift.execution.shards.recovery_rate import run_with_raised_recovery_limit
from shardlift.execution.shards.shrinks import evacuate_between_shrinks
from shardlift.execution.snapshot_waits import refresh_snapshot
from shardlift.model import SubStep


async def migrate_node_data(ctx: StepContext) -> StepResult:
    """Relocate the shard copies that the cluster would lose or need while the node is down.

    The strategy determines which ones. If the plan has a spare node, that node joins the cluster first.

    Checks first: whether our cluster settings are still in effect, and which copies are still on the node. May run
    twice: it only moves the remaining copies, and finds its spare node in the undo log.
    """
    if ctx.plan.spare is None:
        return await evacuate_between_shrinks(ctx)
    await ctx.undo_log.reapply_settings()
    if not ctx.upgraded_batches:  # ISM becomes idle once the first spare node has joined
        await LifecycleWait(ctx).wait()
    await refresh_snapshot(ctx)
    start_s = ctx.clock.elapsed_s()
    if "spare" in ctx.get_evidence(SubStep.NODE_REPLACEMENT):
        # The half-upgraded node was started externally. It already has the spare node's data directory, and keeps it.
        return await run_with_raised_recovery_limit(ctx, move_unreplicated_shards)
    if ctx.plan.has_temporary_master:
        await add_temporary_master(ctx)
        return StepResult(
            f"The node holds no shards. The temporary master {ctx.plan.spare} votes in its place.",
            {"spare": ctx.plan.spare, "spare_boot_s": round(ctx.clock.elapsed_s() - start_s, 3)},
        )
    spare = await ensure_spare_node(ctx, ctx.plan.spare)
    # Recorded separately, because the ETA uses evacuation times and later nodes do not wait for this boot.
    boot_s = ctx.clock.elapsed_s() - start_s
    result = await evacuate_between_shrinks(prefer_relocation_target(ctx, ctx.plan.fills or spare.name))
    if ctx.plan.takes_over:
        # The spare node stops to hand over its data directory, so its unreplicated shards must move too.
        spare_ctx = create_spare_context(ctx, spare, also_down=frozenset({ctx.node.name}))
        await run_with_raised_recovery_limit(spare_ctx, move_unreplicated_shards)
    return StepResult(
        f"{result.desc} The spare node {spare.name} takes its place.",
        {**result.evidence, "spare": spare.name, "spare_boot_s": round(boot_s, 3)},
    )
