"""The moment in which an upgrade hands its canary to the rejection, and what a rejection says if it ends early."""

from __future__ import annotations

from shardlift.execution.context import ClusterContext
from shardlift.execution.undo_log import UndoLog
from shardlift.model import Task
from shardlift.planning.rejection import rejection_of
from shardlift.store.rejection import RejectionJournal
from shardlift.text.printed import named


async def turn_round(context: ClusterContext, upgrade: Task) -> bool:
    """End the upgrade, and store its rejection. Returns False if an abort has come first. No setting changes."""
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    back = rejection_of(upgrade, context.cluster.node(canary.name).image_id, context.image, context.clock.now())
    message = f"an operator rejected the canary {named(canary.name)}; task {back.id} reverts it to its old version"
    return await RejectionJournal.of(context.journal).reject(back, message)


async def canary_note(undo_log: UndoLog, rejection: Task) -> tuple[str, ...]:
    """Say what becomes of the canary of a rejection that has failed or was aborted. Call it after the settings."""
    (canary,) = rejection.total
    if canary in await undo_log.own_tokens():
        return (f"{named(canary)} is excluded from shard allocation until a retry succeeds or you abort the rejection",)
    return (f"{named(canary)} can now receive shards, whichever version it runs",)
