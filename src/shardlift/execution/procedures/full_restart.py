"""Procedures that stop all nodes together: a full-cluster restart, and a rollback."""

from collections.abc import Sequence
from datetime import datetime

from shardlift.execution.context import StepContext, StepResult, Steps
from shardlift.execution.downtime.rollback import WAS_RUNNING, RollbackSteps
from shardlift.execution.downtime.state import UNREPAIRED, FullRestartState
from shardlift.execution.downtime.steps import FullRestartSteps
from shardlift.execution.procedures.failure_recovery import recover_cluster
from shardlift.execution.procedures.procedure import STEPS, Batch, FailureRecoveryResult, Procedure
from shardlift.execution.task_run import StopRun, TaskRun
from shardlift.model import NodePlan, StepRow, StepStatus, SubStep
from shardlift.planning.roles import is_master_eligible

_PARALLEL = frozenset({SubStep.DATA_MIGRATION, *range(SubStep.CONFIGURATION_BACKUP, SubStep.CLUSTER_REJOIN)})


class FullRestartProcedure(Procedure):
    """The procedure that upgrades or restarts all nodes as one batch.

    When the task resumes, each sub-step determines which of its operations to repeat or skip.
    """

    def __init__(self, run: TaskRun) -> None:
        super().__init__(run)
        self._state = FullRestartState(run.context, run.task, run.rows)
        self._steps = {**STEPS, **self._create_steps()}

    def _create_steps(self) -> Steps:
        return FullRestartSteps(self._state).steps

    async def apply_cluster_settings(self) -> None:
        """Do nothing: no shards are relocated, so no settings are needed."""

    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        state = self._state
        stopped_at = state.get_step_start_time(SubStep.NODE_SHUTDOWN) or state.get_step_start_time(
            SubStep.NODE_REPLACEMENT
        )
        if stopped_at and not state.get_step_start_time(SubStep.DATA_MIGRATION):
            await state.reset_progress()
        if not state.task.policy.is_operator_managed and state.get_finished_nodes(SubStep.DATA_MIGRATION):
            await self._reopen_stale_steps()
        return (batch,)

    async def _reopen_stale_steps(self) -> None:
        """Repeat sub-steps if someone has started a node, or deleted the rollback data."""
        state = self._state
        stopped = state.get_finished_nodes(SubStep.NODE_SHUTDOWN) - state.get_finished_nodes(
            SubStep.PLUGIN_INSTALLATION
        )
        started = stopped and stopped & await state.fetch_running_nodes()
        if state.has_changed_nodes:
            await state.reopen_steps(started, SubStep.NODE_SHUTDOWN)
        elif started or (state.task.plan.keeps is not None and not await state.journal.load_rollback_data()):
            await state.reopen_steps(
                state.task.total, SubStep.NODE_SHUTDOWN
            )  # data from different stops is inconsistent

    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        """Group the nodes that run a sub-step in parallel. Master-eligible nodes stop last."""
        if step not in _PARALLEL:
            return [[plan] for plan in plans]
        last = {
            node.name for node in self._state.nodes if step is SubStep.NODE_SHUTDOWN and is_master_eligible(node, None)
        }
        waves = [plan for plan in plans if plan.name not in last], [plan for plan in plans if plan.name in last]
        return [wave for wave in waves if wave]

    async def can_abort_before(self, _plans: Sequence[NodePlan], step: SubStep) -> bool:
        return step <= SubStep.NODE_SHUTDOWN and not self.run.task.plan.automatic and await self._state.is_in_service()

    def should_defer_abort(self, _node: str) -> bool:
        task = self.run.task
        stops = (self.run.rows[name, SubStep.NODE_SHUTDOWN] for name in task.total)
        stopped = any(row.begin and row.status is not StepStatus.RUNNING for row in stops)  # or reopened since
        return (stopped or self._state.has_changed_nodes or task.plan.automatic) and not task.policy.is_operator_managed

    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> StepResult:  # noqa: ARG002
        return await self.run.retry(lambda: self._steps[step](ctx))

    @property
    def is_downtime_expected(self) -> bool:
        return self._state.get_step_start_time(SubStep.NODE_SHUTDOWN) is not None

    def get_start_time(self, row: StepRow) -> datetime | None:
        return row.begin if row.status is StepStatus.RUNNING else self.run.context.clock.now()

    async def recover(self, stop: StopRun) -> FailureRecoveryResult:
        await self.abort()  # a retry saves the rollback data again
        ctx = self.create_context(self.run.task.plan.nodes[0], stop.step)
        return await recover_cluster(self._state, ctx, were_running=self._is_cluster_initially_up())

    def _is_cluster_initially_up(self) -> bool:
        return True

    async def abort(self) -> None:
        if self.run.task.plan.keeps is not None and not self._state.has_changed_nodes:
            await self._state.journal.release_rollback_data()


class RollbackProcedure(FullRestartProcedure):
    """The procedure that restores the rollback data on all nodes.

    It does not require a running cluster, because the new version may be down.
    """

    waits_for_gates = False
    installs_image = False

    def _create_steps(self) -> Steps:
        return RollbackSteps(self._state).steps

    async def _reopen_stale_steps(self) -> None:
        """Stop and restore all nodes again if an interrupted rollback did not restore all of them.

        Nodes with the old and the new version may have formed a cluster and accepted writes in the meantime. Restoring
        only the remaining nodes would leave them without writes that the other nodes have.
        """
        state = self._state
        names = self.run.task.total
        if state.get_finished_nodes(SubStep.NODE_SHUTDOWN) and len(
            state.get_finished_nodes(SubStep.NODE_REPLACEMENT)
        ) < len(names):
            await state.reopen_steps(names, SubStep.NODE_REPLACEMENT)

    @property
    def is_downtime_expected(self) -> bool:
        return True

    def _is_cluster_initially_up(self) -> bool:
        """Return whether all nodes were running before the rollback.

        Some may have been stopped partway through an upgrade or an earlier rollback.
        """
        return all(self.run.rows[name, SubStep.SAFETY_CHECK].evidence.get(WAS_RUNNING) for name in self.run.task.total)

    async def finish(self) -> tuple[str, ...]:
        await self._state.journal.release_rollback_data()
        unrepaired = self.run.rows[self.run.task.total[-1], SubStep.CLUSTER_REJOIN].evidence.get(UNREPAIRED)
        return (str(unrepaired),) if unrepaired else ()
