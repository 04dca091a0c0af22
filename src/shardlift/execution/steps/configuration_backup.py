"""Sub-step 5: back up the node's configuration."""

from shardlift.execution.context import ONLY_RESTARTED, StepContext, StepResult
from shardlift.execution.host_work import get_host_operations


async def back_up_configuration(ctx: StepContext) -> StepResult:
    """Back up the node's configuration, keystore, certificates and plugin list.

    Checks first: whether the node's engine or zone changes at all. May run twice: the host keeps one backup per task,
    and returns it again.
    """
    if not ctx.needs_replacement:
        return ONLY_RESTARTED
    return await get_host_operations(ctx.policy).backup(ctx)
