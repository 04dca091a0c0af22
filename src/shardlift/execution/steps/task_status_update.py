"""Sub-step 12: clean up and mark the node as done."""

from functools import partial

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.host_work import get_host_operations
from shardlift.execution.nodes.spare_nodes import remove_unneeded_spare
from shardlift.hosts.guards import check_before_retries
from shardlift.model import Health, SubStep


async def finish_node(ctx: StepContext) -> StepResult:
    """Delete the node's old data, and remove its spare node if no other node needs it.

    Both were kept only in case the node had to be reverted.

    Checks first: whether the cluster is red, because the old data may then be the only copy. May run twice: deletion is
    idempotent.
    """
    await _require_old_data_unneeded(ctx)
    await remove_unneeded_spare(ctx)
    ctx.check_lease()
    with check_before_retries(partial(_require_old_data_unneeded, ctx)):
        await get_host_operations(ctx.policy).finish(ctx)
    return StepResult(SubStep.TASK_STATUS_UPDATE.desc)


async def _require_old_data_unneeded(ctx: StepContext) -> None:
    if ctx.plan.fresh_data and (await ctx.engine.fetch_health()).status is Health.RED:
        raise StepFailedError(
            "the cluster is red, so Shardlift did not delete the node's old data",
            remedy="check which primaries are missing; the old data is next to the node's data directory",
        )
