"""Sub-step 5: a backup of the node's configuration."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def configuration_backup(ctx: StepContext) -> Outcome:
    """Copy configuration, keystore, certificates and plugin list off the node.

    Checks first: whether the node gets another engine or zone at all. May run twice: the host keeps one backup per
    task, and returns it again.
    """
    if not ctx.replaced:
        return ONLY_RESTARTED
    return await host_work(ctx.policy).backup(ctx)
