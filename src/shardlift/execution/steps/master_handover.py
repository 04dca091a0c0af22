"""Sub-step 2: elect a different master while the current one is still running."""

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.undo_log import VOTING


async def hand_over_master(ctx: StepContext) -> StepResult:
    """Have the cluster elect a different master before the current one stops.

    Otherwise, writes would stall until an election timeout expires. A voting exclusion makes the elected master step
    down. It is removed right after the election, because it leaves only one of three masters voting, and losing that
    master would halt the cluster.

    Masters that stop together with the node must not be elected, so they are excluded first. The elected master then
    steps down only once, in favor of a master that stays up.

    Checks first: whether the node is the elected master. May run twice: if a different master is already elected, it
    only removes Shardlift's voting exclusions.
    """
    elected = await ctx.engine.fetch_elected_master()
    if elected != ctx.node.name:
        await ctx.undo_log.revert_changes(kind=VOTING)
        return StepResult(f"Not needed: the elected master is {elected}.", {"elected": elected})
    members = await ctx.engine.fetch_all_nodes() if ctx.also_down else ()
    other_masters = [member.name for member in members if member.name in ctx.also_down and member.is_master_eligible]
    for name in (*other_masters, ctx.node.name):
        if not await ctx.undo_log.exclude_from_voting(name):
            await ctx.undo_log.revert_changes(kind=VOTING)
            return StepResult(
                "This version has no master handover; the other nodes elect a master when this one stops."
            )
    elected = await _wait_for_election(ctx)
    await ctx.undo_log.revert_changes(kind=VOTING)
    return StepResult(f"The node was the elected master; {elected} has taken over.", {"elected": elected})


async def _wait_for_election(ctx: StepContext) -> str:
    await ctx.report({"waiting_for": "a different master to be elected"})
    async for _ in ctx.poll_until_timeout(ctx.settings.handover_timeout_s):
        try:
            elected = await ctx.engine.fetch_elected_master()
        except EngineError:
            continue  # the cluster does not respond during the election
        if elected is not None and elected not in ctx.down_nodes:
            return elected
    raise StepFailedError(
        f"no other master was elected within {ctx.settings.handover_timeout_s:.0f} s",
        remedy="check the logs of the master-eligible nodes, then try again",
    )
