"""Sub-step 8: restore the configuration, translated to the target version."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def configuration_restoration(ctx: StepContext) -> Outcome:
    """Adapt the node's configuration to the target version, adding new defaults and keeping the operator's lines.

    Checks first: whether the node's engine or zone changed at all. May run twice: a file that is already adapted does
    not change again.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).restore(ctx)
