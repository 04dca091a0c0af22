"""Sub-step 9: verify the plugins of the target version."""

from shardlift.execution.context import ONLY_RESTARTED, StepContext, StepResult
from shardlift.execution.host_work import get_host_operations


async def verify_node_plugins(ctx: StepContext) -> StepResult:
    """Verify that the upgraded node has every plugin that it had before.

    Plugins are part of the image, so this installs nothing. It only compares the engine's plugins with the backup, and
    therefore may run twice.
    """
    if not ctx.needs_replacement:
        return ONLY_RESTARTED
    return await get_host_operations(ctx.policy).verify_plugins(ctx)
