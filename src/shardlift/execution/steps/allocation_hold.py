"""Sub-step 4: disable replica allocation, so that the node's replicas are not rebuilt elsewhere."""

from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.shards.retention_leases import wait_for_retention_leases
from shardlift.messages.formatting import pluralize
from shardlift.model import ALLOCATION_ENABLE, SubStep
from shardlift.model.task import HAS_JOBS

_MAX_LISTED = 10


async def pause_jobs_and_replica_allocation(ctx: StepContext) -> StepResult:
    """Pause machine learning jobs and transforms, and disable replica allocation while the node is down.

    Without the pause, the jobs of each stopped node would restart on another node. The jobs are resumed when the task
    ends, or when it starts waiting for an approval, a maintenance window or `shardlift task resume`.

    May run twice: jobs that are already paused are not listed as active.
    """
    notes = ""
    # This request makes the master serialize all mappings, and the safety check has just made a similar one.
    may_have_jobs = ctx.get_evidence(SubStep.SAFETY_CHECK).get(HAS_JOBS, True)
    for feature in sorted(await ctx.engine.fetch_active_features() if may_have_jobs else ()):
        refusal = await ctx.undo_log.pause_jobs(feature)
        notes += f" {feature} jobs {'are paused' if refusal is None else f'could not be paused: {refusal}'}."
    result = await _disable_replica_allocation(ctx)
    return replace(result, desc=result.desc + notes)


async def _disable_replica_allocation(ctx: StepContext) -> StepResult:
    """Keep the engine from rebuilding the node's replicas elsewhere, and flush all indices.

    Skipped for the `drain` strategy: no copy is left on the node, and the setting would also block other relocations.

    Checks first: whether the node's copies can later recover without a full file copy, and waits until they can. May
    run twice: the undo log tracks the setting, and a second flush is cheap.
    """
    if not (ctx.strategy.keeps_data or ctx.plan.takes_over):
        return StepResult("Not needed: no shard copy is missing while the node is down.")
    # No copy misses any writes during a full-cluster restart.
    rebuilt, evidence = ((), {}) if ctx.policy.downtime else await wait_for_retention_leases(ctx)
    if rebuilt:
        evidence |= {
            "rebuilt": [f"{copy.index}[{copy.shard}]" for copy in rebuilt[:_MAX_LISTED]],
            "rebuilt_copies": len(rebuilt),
        }
    await ctx.undo_log.set_value(ALLOCATION_ENABLE, "primaries")
    ctx.check_lease()
    try:
        await ctx.engine.flush()
    except EngineError as error:
        # A flush only shortens the recovery. Without it the node replays more operations.
        return StepResult(f"Replicas are held until the node rejoins. The flush failed: {error.message}", evidence)
    if rebuilt:
        return StepResult(
            "Replicas are held until the node rejoins, and all indices are flushed. The engine may copy the files of "
            f"{pluralize(len(rebuilt), 'shard copy', 'shard copies')} again, because of many recent writes.",
            evidence,
        )
    return StepResult("Replicas are held until the node rejoins, and all indices are flushed.", evidence)
