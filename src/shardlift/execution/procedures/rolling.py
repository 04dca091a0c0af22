"""Procedures that keep the cluster available: a rolling task, and the rejection of its canary."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Sequence
from dataclasses import replace
from typing import ClassVar

import structlog

from shardlift.errors import DriverError, EngineError, ShardliftError
from shardlift.execution.context import Outcome, StepContext, Steps
from shardlift.execution.nodes.way_back import WayBack, go_back
from shardlift.execution.procedures.procedure import STEPS, Batch, Procedure, Recovery
from shardlift.execution.rejection.restart import restart_canary
from shardlift.execution.rejection.steps import REJECTION_STEPS
from shardlift.execution.rejection.turning import canary_note
from shardlift.execution.task_run import Stop
from shardlift.model import ALLOCATION_ENABLE, AT_ONCE, NodePlan, SubStep

_log = structlog.get_logger(__name__)


class Rolling(Procedure):
    """Upgrades, restarts or moves one batch at a time."""

    _steps: ClassVar[Steps] = STEPS

    async def hold_cluster(self) -> None:
        await self.run.retry(self.run.hold)

    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        return await self.run.resume_state.groups(batch)

    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        return [list(plans)] if step in AT_ONCE else [[plan] for plan in plans]

    async def may_abort_before(self, plans: Sequence[NodePlan], step: SubStep) -> bool:
        """Return whether the task can be aborted before this sub-step.

        An earlier run may have stopped a node and crashed before recording it. Such a node must be finished.
        """
        if step > SubStep.NODE_SHUTDOWN or any(self.must_finish(plan.name) for plan in plans):
            return False
        return step < SubStep.NODE_SHUTDOWN or all([await self.run.resume_state.runs(plan.name) for plan in plans])

    def must_finish(self, node: str) -> bool:
        return self.run.resume_state.change_begun(node)

    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> Outcome:
        if resuming:
            await self._repeat_checks(ctx, step)
        skipped = await self.run.retry(lambda: self.run.resume_state.nothing_to_protect(ctx.node.name, step))
        return skipped or await self._run_with_retries(ctx, step)

    async def _run_with_retries(self, ctx: StepContext, step: SubStep) -> Outcome:
        return await self.run.retry(lambda: self._steps[step](ctx))

    async def _repeat_checks(self, ctx: StepContext, step: SubStep) -> None:
        """Before a running node stops, repeat the checks of an earlier run, which may be hours old."""
        if not SubStep.SAFETY_CHECK < step <= SubStep.NODE_SHUTDOWN:
            return
        if await self.run.retry(lambda: ctx.hosts.process(ctx.node)) is None:
            return
        if await self.run.retry(lambda: self.run.resume_state.stopped_meanwhile(ctx.node.name)):
            return
        alone = not ctx.also_away
        if alone:  # if someone has restarted the node, this setting keeps its replicas from recovering
            await self.run.retry(lambda: self.run.undo_log.restore(key=ALLOCATION_ENABLE))
        await self._run_with_retries(ctx, SubStep.SAFETY_CHECK)
        if alone and step > SubStep.ALLOCATION_HOLD:
            await self._run_with_retries(ctx, SubStep.ALLOCATION_HOLD)
        if step > SubStep.TRAFFIC_REMOVAL:  # the load balancer may have restarted and lost our changes
            await self._run_with_retries(ctx, SubStep.TRAFFIC_REMOVAL)

    def advise_after_failure(self, node: str, step: SubStep) -> str:
        return self.run.resume_state.remedy(node, step)

    async def recover(self, stop: Stop) -> Recovery:
        """Revert the failed node, and the other stopped nodes of its batch."""
        batch = next(batch for batch in self.run.task.plan.batches if stop.node in {plan.name for plan in batch})
        notes: list[str] = []
        for plan in batch:
            step = next((step for step in SubStep if not self.run.done(plan.name, step)), None)
            if step is not None:
                notes += await self._recover_node(plan, step)
        return Recovery(tuple(notes))

    async def _recover_node(self, plan: NodePlan, step: SubStep) -> tuple[str, ...]:
        try:
            result = await self.run.retry(lambda: self._bring_back(self.create_context(plan, step), step))
        except (EngineError, DriverError) as error:  # for example, the host is down
            return (f"Shardlift could not determine whether {plan.name} can be reverted: {error.message}",)
        except ShardliftError:  # the cluster lease or the database is lost
            raise
        except Exception as error:  # noqa: BLE001  (the task must end, or the next process would fail here again)
            _log.exception("node recovery failed", task=self.run.task.id, node=plan.name)
            return (f"{plan.name} was not reverted, because of an internal error in Shardlift: {error}",)
        if result is None:
            return ()
        if result.returned:
            await self.run.context.journal.returned(self.run.task.id, plan.name)
        return (result.note,)

    async def _bring_back(self, ctx: StepContext, failed: SubStep) -> WayBack | None:
        return await go_back(ctx, failed)


class Rejection(Rolling):
    """Reverts the canary to its old version. If that fails, the canary restarts on the new one, still excluded."""

    installs_image = False
    _steps: ClassVar[Steps] = ChainMap(REJECTION_STEPS, STEPS)

    def create_context(self, plan: NodePlan, step: SubStep) -> StepContext:
        return replace(super().create_context(plan, step), rejects=self.run.task.plan.undoes)

    async def recover(self, stop: Stop) -> Recovery:
        return Recovery(await self._recover_node(self.run.task.plan.nodes[0], stop.step))

    async def _bring_back(self, ctx: StepContext, failed: SubStep) -> WayBack | None:
        return await restart_canary(ctx, failed)

    async def describe_leftovers(self) -> tuple[str, ...]:
        return await canary_note(self.run.undo_log, self.run.task)
