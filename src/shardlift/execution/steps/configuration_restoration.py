"""Sub-step 8: the configuration, translated to the target version."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def configuration_restoration(ctx: StepContext) -> Outcome:
    """Build the node's configuration for the target version, from the backup and the defaults of the target image.

    Checks first: whether the node got another engine or zone at all. May run twice: it always starts from the backup,
    so the result is the same.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).restore(ctx)
