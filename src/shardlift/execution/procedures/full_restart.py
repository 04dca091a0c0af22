"""Procedures that stop all nodes together: a full-cluster restart, and a rollback."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from shardlift.execution.context import Outcome, StepContext, Steps
from shardlift.execution.downtime.rollback import RAN, RollbackSteps
from shardlift.execution.downtime.state import UNREPAIRED, Downtime
from shardlift.execution.downtime.steps import DowntimeSteps
from shardlift.execution.procedures.after_failure import recover_cluster
from shardlift.execution.procedures.procedure import STEPS, Batch, Procedure, Recovery
from shardlift.execution.task_run import Stop, TaskRun
from shardlift.model import NodePlan, StepRow, StepStatus, SubStep
from shardlift.planning.roles import eligible

_PARALLEL = frozenset({SubStep.DATA_MIGRATION, *range(SubStep.CONFIGURATION_BACKUP, SubStep.CLUSTER_REJOIN)})


class FullRestart(Procedure):
    """Upgrades or restarts all nodes as one batch. Its sub-steps decide for themselves what to repeat or skip."""

    def __init__(self, run: TaskRun) -> None:
        super().__init__(run)
        self._state = Downtime(run.context, run.task, run.rows)
        self._steps = {**STEPS, **self._create_steps()}

    def _create_steps(self) -> Steps:
        return DowntimeSteps(self._state).steps

    async def hold_cluster(self) -> None:
        """Do nothing: no shards are relocated, so no settings are needed."""

    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        state = self._state
        stopped_at = state.begun(SubStep.NODE_SHUTDOWN) or state.begun(SubStep.NODE_REPLACEMENT)
        if stopped_at and not state.begun(SubStep.DATA_MIGRATION):
            await state.start_over()
        if not state.task.policy.operated and state.done(SubStep.DATA_MIGRATION):
            await self._reopen_stale_steps()
        return (batch,)

    async def _reopen_stale_steps(self) -> None:
        """Repeat sub-steps if someone has started a node, or deleted the rollback data."""
        state = self._state
        stopped = state.done(SubStep.NODE_SHUTDOWN) - state.done(SubStep.PLUGIN_INSTALLATION)
        started = stopped and stopped & await state.running()
        if state.changed:
            await state.reopen(started, SubStep.NODE_SHUTDOWN)
        elif started or (state.task.plan.keeps is not None and not await state.journal.kept()):
            await state.reopen(state.task.total, SubStep.NODE_SHUTDOWN)  # data from different stops is inconsistent

    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        """Group the nodes that run a sub-step in parallel. Master-eligible nodes stop last."""
        if step not in _PARALLEL:
            return [[plan] for plan in plans]
        last = {node.name for node in self._state.nodes if step is SubStep.NODE_SHUTDOWN and eligible(node, None)}
        waves = [plan for plan in plans if plan.name not in last], [plan for plan in plans if plan.name in last]
        return [wave for wave in waves if wave]

    async def may_abort_before(self, _plans: Sequence[NodePlan], step: SubStep) -> bool:
        return step <= SubStep.NODE_SHUTDOWN and not self.run.task.plan.automatic and await self._state.in_service()

    def must_finish(self, _node: str) -> bool:
        task = self.run.task
        stops = (self.run.rows[name, SubStep.NODE_SHUTDOWN] for name in task.total)
        stopped = any(row.begin and row.status is not StepStatus.RUNNING for row in stops)  # or reopened since
        return (stopped or self._state.changed or task.plan.automatic) and not task.policy.operated

    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> Outcome:  # noqa: ARG002
        return await self.run.retry(lambda: self._steps[step](ctx))

    @property
    def expects_no_response(self) -> bool:
        return self._state.begun(SubStep.NODE_SHUTDOWN) is not None

    def get_start_time(self, row: StepRow) -> datetime | None:
        return row.begin if row.status is StepStatus.RUNNING else self.run.context.clock.now()

    async def recover(self, stop: Stop) -> Recovery:
        await self.abort()  # a retry saves the rollback data again
        ctx = self.create_context(self.run.task.plan.nodes[0], stop.step)
        return await recover_cluster(self._state, ctx, were_running=self._were_running())

    def _were_running(self) -> bool:
        return True

    async def abort(self) -> None:
        if self.run.task.plan.keeps is not None and not self._state.changed:
            await self._state.journal.give_up_kept()


class Rollback(FullRestart):
    """Restores the rollback data on all nodes. The new version may not be running, so nothing depends on it."""

    waits_for_gates = False
    installs_image = False

    def _create_steps(self) -> Steps:
        return RollbackSteps(self._state).steps

    async def _reopen_stale_steps(self) -> None:
        """Stop and restore all nodes again if the rollback was interrupted before all were restored.

        Old and new nodes may have formed a cluster since. A node that was restored alone would lack their writes.
        """
        state, names = self._state, self.run.task.total
        if state.done(SubStep.NODE_SHUTDOWN) and len(state.done(SubStep.NODE_REPLACEMENT)) < len(names):
            await state.reopen(names, SubStep.NODE_REPLACEMENT)

    @property
    def expects_no_response(self) -> bool:
        return True

    def _were_running(self) -> bool:
        """Return whether all nodes were running before the rollback.

        Some may have been stopped partway through an upgrade or an earlier rollback.
        """
        return all(self.run.rows[name, SubStep.SAFETY_CHECK].evidence.get(RAN) for name in self.run.task.total)

    async def finish(self) -> tuple[str, ...]:
        await self._state.journal.give_up_kept()
        unrepaired = self.run.rows[self.run.task.total[-1], SubStep.CLUSTER_REJOIN].evidence.get(UNREPAIRED)
        return (str(unrepaired),) if unrepaired else ()
