"""Mutations that inject bugs into full-cluster restarts, rollbacks and rejections. See `mutations.py`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from unittest.mock import patch

from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.downtime.rollback import RollbackSteps
from shardlift.execution.nodes import way_back
from shardlift.execution.procedures import after_failure
from shardlift.execution.rejection.steps import REJECTION_STEPS
from shardlift.execution.undo_log import UndoLog
from shardlift.model import EXCLUDE_NAME, SubStep
from tests.support.clusters.mutations import Switch


async def nothing(*_asked: object, **_more: object) -> None:
    return None


@contextmanager
def returns_after_writes() -> Iterator[None]:
    """Roll back every failed upgrade automatically, even if the new version has accepted writes."""
    with (
        patch.object(after_failure, "_why_not_back", nothing),
        patch.object(RollbackSteps, "_require_no_write", nothing),
    ):
        yield


@contextmanager
def only_the_first_returns() -> Iterator[None]:
    real = RollbackSteps._return

    async def first_only(self: RollbackSteps, ctx: StepContext) -> Outcome:
        return await real(self, ctx) if ctx.node == ctx.cluster.nodes[0] else Outcome("Planted: it stays.")

    with patch.object(RollbackSteps, "_return", first_only):
        yield


@contextmanager
def exclusion_ends_with_the_upgrade() -> Iterator[None]:
    """Make a canary rejection start by reverting the upgrade's setting changes, as other tasks do."""

    async def revert(ctx: StepContext) -> Outcome:
        await ctx.undo_log.restore(key=EXCLUDE_NAME)
        await ctx.undo_log.restore()
        return Outcome("Planted: nothing of the upgrade is left.")

    with patch.dict(REJECTION_STEPS, {SubStep.DATA_MIGRATION: revert}):
        yield


WAY_BACK_MUTATIONS: Mapping[str, Switch] = {
    "returns after writes": returns_after_writes,
    "failed node stays down": lambda: patch.object(way_back, "_revert", nothing),
    "only the first returns": only_the_first_returns,
    "kept settings are forgotten": lambda: patch.object(UndoLog, "come_back", nothing),
    "exclusion ends with the upgrade": exclusion_ends_with_the_upgrade,
}
