"""Sub-step 4: replicas wait for the node instead of being rebuilt elsewhere."""

from __future__ import annotations

from dataclasses import replace

from shardlift.errors import EngineError
from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.shards.retention_leases import wait_for_leases
from shardlift.model import ALLOCATION_ENABLE

_NAMED = 10


async def allocation_hold(ctx: StepContext) -> Outcome:
    """Pause machine learning and transforms, and make the node's replicas wait for it.

    Without the pause, the jobs of each node that stops would begin anew on another one. It lasts until the task ends,
    or waits for an approval, a maintenance window or `resume`. May run twice: jobs that pause are not listed.
    """
    said = ""
    for feature in sorted(await ctx.engine.jobs()):
        refusal = await ctx.undo_log.pause_jobs(feature)
        said += f" {feature} jobs {'are paused' if refusal is None else f'could not be paused: {refusal}'}."
    held = await _hold_replicas(ctx)
    return replace(held, desc=held.desc + said)


async def _hold_replicas(ctx: StepContext) -> Outcome:
    """Keep the engine from rebuilding the node's replicas elsewhere, and flush all indices.

    With `drain` nothing is held: no copy is left on the node, and the setting would also stop relocations to others.

    Checks first: whether the engine could update the node's copies later without copying their files again; it waits
    for that. May run twice: the undo log knows the setting, and a second flush costs little.
    """
    if not (ctx.strategy.keeps_data or ctx.plan.takes_over):
        return Outcome("Not needed: no shard copy is missing while the node is down.")
    # In a downtime, no copy misses a write.
    rebuilt, evidence = ((), {}) if ctx.policy.downtime else await wait_for_leases(ctx)
    if rebuilt:
        evidence |= {
            "rebuilt": [f"{one.index}[{one.shard}]" for one in rebuilt[:_NAMED]],
            "rebuilt_copies": len(rebuilt),
        }
    await ctx.undo_log.set_value(ALLOCATION_ENABLE, "primaries")
    ctx.check_lease()
    try:
        await ctx.engine.flush()
    except EngineError as error:
        # A flush only shortens the recovery. Without it the node replays more operations.
        return Outcome(f"Replicas are held until the node rejoins. The flush failed: {error.message}", evidence)
    if rebuilt:
        return Outcome(
            "Replicas are held until the node rejoins, and all indices are flushed. The engine may copy the files of "
            f"{len(rebuilt)} shard copies again, because they have had many recent writes. No data is at risk.",
            evidence,
        )
    return Outcome("Replicas are held until the node rejoins, and all indices are flushed.", evidence)
