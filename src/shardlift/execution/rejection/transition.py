"""The transition from an upgrade to the rejection of its canary, and notes for a rejection that ends early."""

from __future__ import annotations

from shardlift.execution.context import ClusterContext
from shardlift.execution.undo_log import UndoLog
from shardlift.messages.quoting import quote_name
from shardlift.model import Task
from shardlift.planning.rejection import build_rejection_task
from shardlift.store.rejection import RejectionJournal


async def start_canary_rejection(context: ClusterContext, upgrade: Task) -> bool:
    """End the upgrade and store its rejection task, without changing any settings.

    Returns False if the upgrade was aborted first.
    """
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    task = build_rejection_task(
        upgrade, context.cluster.get_node(canary.name).image_id, context.image, context.clock.now()
    )
    message = f"an operator rejected the canary {quote_name(canary.name)}; task {task.id} reverts it to its old version"
    return await RejectionJournal.from_journal(context.journal).reject(task, message)


async def describe_canary_allocation(undo_log: UndoLog, rejection: Task) -> tuple[str, ...]:
    """Describe whether the canary can receive shards after a failed or aborted rejection.

    Call this after restoring the settings.
    """
    (canary,) = rejection.total
    if canary in await undo_log.load_own_exclusions():
        return (
            f"{quote_name(canary)} is excluded from shard allocation until a retry succeeds or you abort the rejection",
        )
    return (f"{quote_name(canary)} can now receive shards, whichever version it runs",)
