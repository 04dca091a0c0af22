"""Sub-step 9: verify the plugins of the target version."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def plugin_installation(ctx: StepContext) -> Outcome:
    """Verify that the upgraded node has every plugin that it had before.

    Plugins are part of the image, so this installs nothing. It only compares the engine's plugins with the backup, and
    therefore may run twice.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).plugins(ctx)
