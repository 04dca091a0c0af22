"""Sub-step 7: replace the node's engine with that of the target image."""

from shardlift.execution.context import ONLY_RESTARTED, StepContext, StepResult
from shardlift.execution.host_work import get_host_operations


async def replace_node_engine(ctx: StepContext) -> StepResult:
    """Switch the stopped node to the target engine with one atomic rename.

    If planned, the node gets an empty data path or its spare node's data directory. The old data stays on the host
    until the node has rejoined. For a restart, the host runs the user's script and reboots instead, if requested.

    Checks first: whether the cluster is missing data, before the old data path is set aside. May run twice: the host
    records the switch per task, and does not repeat it.
    """
    if ctx.needs_replacement:
        return await get_host_operations(ctx.policy).replace(ctx)
    if ctx.policy.script or ctx.policy.reboot:
        return await get_host_operations(ctx.policy).run_script_and_reboot(ctx)
    return ONLY_RESTARTED
