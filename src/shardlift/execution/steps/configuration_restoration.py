"""Sub-step 8: the configuration, translated to the target version."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def configuration_restoration(ctx: StepContext) -> Outcome:
    """Fit the node's configuration to the target version. It gets new defaults; the operator's lines stay.

    Checks first: whether the node got another engine or zone at all. May run twice: a file that fits already does
    not change again.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).restore(ctx)
