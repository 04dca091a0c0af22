"""Procedures that keep the cluster available: a rolling task, and the rejection of its canary."""

from collections import ChainMap
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import ClassVar

import structlog

from shardlift.errors import DriverError, EngineError, ShardliftError
from shardlift.execution.context import NewExecutorNeededError, StepContext, StepFailedError, StepResult, Steps
from shardlift.execution.nodes.revert import NodeRevertResult, revert_failed_node
from shardlift.execution.nodes.spare_nodes import omit_progress, restart_dead_spare
from shardlift.execution.procedures.procedure import STEPS, Batch, FailureRecoveryResult, Procedure
from shardlift.execution.rejection.restart import restart_canary
from shardlift.execution.rejection.steps import REJECTION_STEPS
from shardlift.execution.task_run import StopRun
from shardlift.model import ALLOCATION_ENABLE, PARALLEL_SUB_STEPS, NodePlan, SubStep

_log = structlog.get_logger(__name__)


class RollingProcedure(Procedure):
    """Upgrades, restarts or moves one batch at a time."""

    _steps: ClassVar[Steps] = STEPS

    async def apply_cluster_settings(self) -> None:
        await self.run.retry(self.run.apply_cluster_settings)

    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        return await self.run.resume_state.split_batch(batch)

    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        return [list(plans)] if step in PARALLEL_SUB_STEPS else [[plan] for plan in plans]

    async def can_abort_before(self, plans: Sequence[NodePlan], step: SubStep) -> bool:
        """Return whether the task can be aborted before this sub-step.

        An earlier run may have stopped a node and crashed before recording the stop. In that case, the task must
        complete the node's sub-steps before it can be aborted.
        """
        if step > SubStep.NODE_SHUTDOWN or any(self.should_defer_abort(plan.name) for plan in plans):
            return False
        return step < SubStep.NODE_SHUTDOWN or all(
            [await self.run.resume_state.is_node_running(plan.name) for plan in plans]
        )

    def should_defer_abort(self, node: str) -> bool:
        return self.run.resume_state.has_replacement_started(node)

    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> StepResult:
        if step > SubStep.DATA_MIGRATION:  # that sub-step creates and starts the spare node
            await self._restart_dead_spare(ctx)
        if resuming:
            await self._repeat_checks(ctx, step)
        skipped = await self.run.retry(lambda: self.run.resume_state.find_result_if_step_skippable(ctx.node.name, step))
        return skipped or await self._run_with_retries(ctx, step)

    async def _restart_dead_spare(self, ctx: StepContext) -> None:
        """Restart a spare node that the cluster needs, unless it may have given its data directory to the node."""
        if not (ctx.plan.takes_over and self.run.resume_state.has_replacement_started(ctx.node.name)):
            await self.run.retry(lambda: restart_dead_spare(ctx))

    async def _run_with_retries(self, ctx: StepContext, step: SubStep) -> StepResult:
        return await self.run.retry(lambda: self._steps[step](ctx))

    async def _repeat_checks(self, ctx: StepContext, step: SubStep) -> None:
        """Repeat the safety checks before a resumed task stops a running node.

        The results from the earlier run may be hours old.
        """
        if not SubStep.SAFETY_CHECK < step <= SubStep.NODE_SHUTDOWN:
            return
        if await self.run.retry(lambda: ctx.hosts.find_process(ctx.node)) is None:
            return
        if await self.run.retry(lambda: self.run.resume_state.is_stopped_externally(ctx.node.name)):
            return
        is_only_node_down = not ctx.also_down
        if is_only_node_down:  # if someone has restarted the node, this setting keeps its replicas from recovering
            await self.run.retry(lambda: self.run.undo_log.revert_changes(key=ALLOCATION_ENABLE))
        await self._run_with_retries(ctx, SubStep.SAFETY_CHECK)
        if is_only_node_down and step > SubStep.ALLOCATION_HOLD:
            await self._run_with_retries(ctx, SubStep.ALLOCATION_HOLD)
        if step > SubStep.TRAFFIC_REMOVAL:  # the load balancer may have restarted and lost our changes
            await self._run_with_retries(ctx, SubStep.TRAFFIC_REMOVAL)

    def get_failure_advice(self, node: str, step: SubStep) -> str:
        return self.run.resume_state.get_alternative_remedy(node, step)

    async def recover(self, stop: StopRun) -> FailureRecoveryResult:
        """Revert the failed node, and the other stopped nodes of its batch."""
        batch = next(batch for batch in self.run.task.plan.batches if stop.node in {plan.name for plan in batch})
        notes: list[str] = []
        for plan in batch:
            step = next((step for step in SubStep if not self.run.is_step_done(plan.name, step)), None)
            if step is not None:
                notes += await self._recover_node(plan, step)
        return FailureRecoveryResult(tuple(notes))

    async def _recover_node(self, plan: NodePlan, step: SubStep) -> tuple[str, ...]:
        try:
            result = await self.run.retry(lambda: self._restart_failed_node(self.create_context(plan, step), step))
        except (EngineError, DriverError) as error:  # for example, the host is down
            return (f"Shardlift could not determine whether {plan.name} can be reverted: {error.message}",)
        except ShardliftError, NewExecutorNeededError:  # for example, the cluster lease is lost
            raise
        except Exception as error:  # noqa: BLE001  (the task must end, or the next process would fail here again)
            _log.exception("node recovery failed", task=self.run.task.id, node=plan.name)
            return (f"{plan.name} was not reverted, because of an internal error in Shardlift: {error}",)
        if result is None:
            return ()
        if result.has_rejoined:
            await self.run.context.journal.record_node_revert(self.run.task.id, plan.name)
        return (result.note,)

    async def _restart_failed_node(self, ctx: StepContext, failed: SubStep) -> NodeRevertResult | None:
        with suppress(StepFailedError, DriverError):  # a retry reports why the spare node does not start
            await self._restart_dead_spare(omit_progress(ctx))
        return await revert_failed_node(ctx, failed)


class RejectionProcedure(RollingProcedure):
    """The procedure that reverts the canary to its old version.

    If the revert fails, the canary is restarted with the new version and stays excluded from shard allocation.
    """

    installs_image = False
    _steps: ClassVar[Steps] = ChainMap(REJECTION_STEPS, STEPS)

    def create_context(self, plan: NodePlan, step: SubStep) -> StepContext:
        return replace(super().create_context(plan, step), rejected_task_id=self.run.task.plan.undoes)

    async def recover(self, stop: StopRun) -> FailureRecoveryResult:
        return FailureRecoveryResult(await self._recover_node(self.run.task.plan.nodes[0], stop.step))

    async def _restart_failed_node(self, ctx: StepContext, failed: SubStep) -> NodeRevertResult | None:
        return await restart_canary(ctx, failed)
