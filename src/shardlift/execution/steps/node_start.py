"""Sub-step 10: start the engine and wait for it to respond over HTTP."""

from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.host_work import get_host_operations
from shardlift.model import EXCLUDE_NAME


async def start_node_engine(ctx: StepContext) -> StepResult:
    """Start the engine and wait until it responds over HTTP. Fails immediately if the process exits.

    Checks first: whether a canary is still excluded from allocation, so that it joins without shards. May run twice:
    the host never starts a second process for the same node.
    """
    ctx.check_lease()
    if ctx.plan.canary:
        # A canary without shards was not evacuated, and another client may have removed the exclusion.
        await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
        ctx.check_lease()
    return await get_host_operations(ctx.policy).start(ctx)
