"""The transition from an upgrade to the rejection of its canary, and notes for a rejection that ends early."""

from __future__ import annotations

from shardlift.execution.context import ClusterContext
from shardlift.execution.undo_log import UndoLog
from shardlift.model import Task
from shardlift.planning.rejection import rejection_of
from shardlift.store.rejection import RejectionJournal
from shardlift.text.printed import named


async def turn_round(context: ClusterContext, upgrade: Task) -> bool:
    """End the upgrade and store its rejection task, without changing any settings.

    Returns False if the upgrade was aborted first.
    """
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    back = rejection_of(upgrade, context.cluster.node(canary.name).image_id, context.image, context.clock.now())
    message = f"an operator rejected the canary {named(canary.name)}; task {back.id} reverts it to its old version"
    return await RejectionJournal.of(context.journal).reject(back, message)


async def canary_note(undo_log: UndoLog, rejection: Task) -> tuple[str, ...]:
    """Describe whether the canary can receive shards after a failed or aborted rejection.

    Call this after restoring the settings.
    """
    (canary,) = rejection.total
    if canary in await undo_log.own_tokens():
        return (f"{named(canary)} is excluded from shard allocation until a retry succeeds or you abort the rejection",)
    return (f"{named(canary)} can now receive shards, whichever version it runs",)
