"""Sub-step 9: plugins of the target version."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def plugin_installation(ctx: StepContext) -> Outcome:
    """Make sure that the node has every plugin that it had before, in the target version.

    Plugins are part of the image. So this sub-step installs nothing; it compares the engine's plugins with the backup.
    For the same reason it may run twice.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).plugins(ctx)
