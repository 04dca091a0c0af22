"""Sub-step 7: the node gets the engine of the target image."""

from __future__ import annotations

from shardlift.execution.context import ONLY_RESTARTED, Outcome, StepContext
from shardlift.execution.host_work import host_work


async def node_replacement(ctx: StepContext) -> Outcome:
    """Switch the stopped node to the target engine by one atomic rename.

    If the plan says so, the node gets an empty data path, or the data folder of its spare node. The old data stays on
    the host until the node is back. If the node is only restarted, its host now runs the script, and reboots.

    Checks first: whether the cluster misses data, before the old data path is set aside. May run twice: the host
    records the switch by task, and does not repeat it.
    """
    if ctx.replaced:
        return await host_work(ctx.policy).replace(ctx)
    if ctx.policy.script or ctx.policy.reboot:
        return await host_work(ctx.policy).script_and_reboot(ctx)
    return ONLY_RESTARTED
