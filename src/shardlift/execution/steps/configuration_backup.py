"""Sub-step 5: back up the node's configuration."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def configuration_backup(ctx: StepContext) -> Outcome:
    """Back up the node's configuration, keystore, certificates and plugin list.

    Checks first: whether the node's engine or zone changes at all. May run twice: the host keeps one backup per task,
    and returns it again.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).backup(ctx)
