"""Sub-step 8: restore the configuration, translated to the target version."""

from shardlift.execution.context import ONLY_RESTARTED, StepContext, StepResult
from shardlift.execution.host_work import get_host_operations


async def restore_node_configuration(ctx: StepContext) -> StepResult:
    """Adapt the node's configuration to the target version, adding new defaults and keeping the operator's lines.

    Checks first: whether the node's engine or zone changed at all. May run twice: a file that is already adapted does
    not change again.
    """
    if not ctx.needs_replacement:
        return ONLY_RESTARTED
    return await get_host_operations(ctx.policy).restore(ctx)
