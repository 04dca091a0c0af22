"""Describes a canary that is waiting for approval: its shards, the missing replicas, and whether it can be rejected."""

from __future__ import annotations

from shardlift.engine.parsers import infer_engine
from shardlift.execution.context import StepContext
from shardlift.execution.shards.missing_copies import fetch_canary_shard_status
from shardlift.model import ObservedNode, Version, Wait, WaitKind
from shardlift.model.wait import CAN_REVERT
from shardlift.planning.rejection import find_version_obstacle


def describe_approval_wait(ctx: StepContext, canary: ObservedNode, held: int | None = None, missing: str = "") -> Wait:
    """Build the wait status for a canary that needs approval.

    The status does not offer the option to reject the canary. `held` is the number of shard copies on the canary, or
    None if unknown.
    """
    reason = f"approval; the canary is running {canary.engine} {canary.version}, and receives no "
    took = f"more shards until then; it received {held} when it was started after the task had failed"
    reason += took if held else "shards until then"
    evidence: dict[str, object] = {"task_id": ctx.task_id}
    if held is not None:
        evidence["copies_held"] = held
    if missing:
        reason += f"; {missing}"
        evidence["missing_replicas"] = missing
    return Wait(WaitKind.APPROVAL, reason, evidence)


async def fetch_approval_wait_status(ctx: StepContext, canary: ObservedNode) -> Wait:
    """Build the canary's approval wait status from the cluster's current state. Raises EngineError."""
    shard_count, missing = await fetch_canary_shard_status(ctx)
    wait = describe_approval_wait(ctx, canary, shard_count, missing)
    if shard_count or not await _can_revert(ctx):
        return wait
    return Wait(wait.kind, wait.reason, {**wait.evidence, CAN_REVERT: True})


async def _can_revert(ctx: StepContext) -> bool:
    """Return whether the node versions allow a rejection. Temporary obstacles, such as a down node, are ignored."""
    if ctx.plan.lacks_old_version:
        return False
    # A spare node and a repaired node also run the new version.
    if ctx.restarts or ctx.plan.spare or ctx.upgraded_batches:
        return False
    if any(node.image_id == ctx.image.id for node in ctx.cluster.nodes):  # this includes nodes that are down
        return False
    old = Version.parse(ctx.plan.from_version)
    others = [member for member in await ctx.engine.fetch_nodes() if member.name != ctx.node.name]
    return find_version_obstacle(others, infer_engine(old), old, str(ctx.image.version)) is None
