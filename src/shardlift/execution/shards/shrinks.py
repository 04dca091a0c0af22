"""Evacuation in a cluster whose lifecycle policies pin indices, so that their copies cannot move for a while."""

from __future__ import annotations

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.nodes.lifecycle_wait import LifecycleWait
from shardlift.execution.shards.evacuation import evacuate_node


async def evacuate_between_shrinks(ctx: StepContext) -> StepResult:
    """Evacuate the node, and do so again if copies had to stay because a lifecycle policy was shrinking their index."""
    lifecycle = LifecycleWait(ctx)
    while True:  # `lifecycle` limits its waits
        try:
            result = await evacuate_node(ctx, lifecycle)
        except StepFailedError as error:
            if "shards_left" not in error.evidence or not await lifecycle.wait():
                raise
        else:
            if "copies_kept" not in result.evidence or not await lifecycle.wait():
                return result
