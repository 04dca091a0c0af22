"""Mutations that inject bugs into full-cluster restarts, rollbacks and rejections. See `mutations.py`."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from unittest.mock import patch

from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.downtime.rollback import RollbackSteps
from shardlift.execution.nodes import revert
from shardlift.execution.procedures import failure_recovery
from shardlift.execution.rejection.steps import REJECTION_STEPS
from shardlift.execution.undo_log import UndoLog
from shardlift.model import EXCLUDE_NAME, SubStep, backups
from shardlift.model.upgrade_periods import UpgradePeriod
from tests.support.clusters.mutations import MutationFactory


async def do_nothing(*_args: object, **_more: object) -> None:
    return None


@contextmanager
def roll_back_despite_writes() -> Iterator[None]:
    """Roll back every failed upgrade automatically, even if the new version has accepted writes."""
    with (
        patch.object(failure_recovery, "_prepare_automatic_rollback", do_nothing),
        patch.object(RollbackSteps, "_require_no_writes", do_nothing),
    ):
        yield


@contextmanager
def roll_back_first_node_only() -> Iterator[None]:
    original = RollbackSteps._restore_rollback_data

    async def restore_first_node_only(self: RollbackSteps, ctx: StepContext) -> StepResult:
        return await original(self, ctx) if ctx.node == ctx.cluster.nodes[0] else StepResult("Planted: it stays.")

    with patch.object(RollbackSteps, "_restore_rollback_data", restore_first_node_only):
        yield


@contextmanager
def remove_canary_exclusion_early() -> Iterator[None]:
    """Make a canary rejection start by reverting the upgrade's setting changes, as other tasks do."""

    async def revert(ctx: StepContext) -> StepResult:
        await ctx.undo_log.revert_changes(key=EXCLUDE_NAME)
        await ctx.undo_log.revert_changes()
        return StepResult("Planted: nothing of the upgrade is left.")

    with patch.dict(REJECTION_STEPS, {SubStep.DATA_MIGRATION: revert}):
        yield


RECOVERY_MUTATIONS: Mapping[str, MutationFactory] = {
    "rollback despite writes": roll_back_despite_writes,
    "failed node stays down": lambda: patch.object(revert, "_reinstall_old_version", do_nothing),
    "only the first node is rolled back": roll_back_first_node_only,
    "restored settings are not reverted": lambda: patch.object(UndoLog, "mark_changes_unreverted", do_nothing),
    "exclusion ends with the upgrade": remove_canary_exclusion_early,
    "a snapshot's version is trusted": lambda: patch.object(UpgradePeriod, "affects", return_value=False),
    "every backup counts for a rollback": lambda: patch.object(backups, "can_restore", return_value=True),
}
