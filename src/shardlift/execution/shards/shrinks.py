"""Evacuation and replacement of a node while lifecycle policies pin indices, so that their copies cannot move."""

from http import HTTPStatus

from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.nodes.lifecycle_wait import LifecycleWait
from shardlift.execution.shards.evacuation import evacuate_node
from shardlift.messages.quoting import quote_name
from shardlift.model import ObservedNode, SubStep
from shardlift.planning.lifecycle_work import ILM_PIN, find_pinned_indices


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


async def carry_over_pins(ctx: StepContext, member: ObservedNode) -> list[str]:
    """Let ILM's pins follow a node that has rejoined with a new ID, and return notes about them. May run twice.

    ILM would otherwise wait for the old ID forever: it cannot choose another node while the pin is set.
    """
    old_id = ctx.get_evidence(SubStep.SAFETY_CHECK).get("node_id")
    if not ctx.has_policies or old_id in {None, member.id}:
        return []
    observation = await ctx.engine.observe()
    pinned = find_pinned_indices(observation)
    notes = []
    for index in observation.indices:
        if pinned.get(index.name) != ILM_PIN or index.settings[ILM_PIN] != old_id:
            continue
        name = quote_name(index.name)
        ctx.check_lease()
        try:
            await ctx.engine.indices.put_settings(index.name, {ILM_PIN: member.id})
        except EngineError as error:
            if error.is_retryable:
                raise
            if error.status != HTTPStatus.NOT_FOUND:
                notes.append(f"ILM cannot shrink {name}, which it has pinned to the node's old ID: {error.message}")
        else:
            notes.append(f"the pin for the shrink of {name} now has the node's new ID")
    return notes
