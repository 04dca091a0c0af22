"""The base class for task procedures, and the default sub-step implementations."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from shardlift.execution.context import Step, StepContext, StepResult
from shardlift.execution.steps.allocation_hold import pause_jobs_and_replica_allocation
from shardlift.execution.steps.cluster_rejoin import wait_for_cluster_rejoin
from shardlift.execution.steps.configuration_backup import back_up_configuration
from shardlift.execution.steps.configuration_restoration import restore_node_configuration
from shardlift.execution.steps.data_migration import migrate_node_data
from shardlift.execution.steps.master_handover import hand_over_master
from shardlift.execution.steps.node_replacement import replace_node_engine
from shardlift.execution.steps.node_shutdown import shut_down_node
from shardlift.execution.steps.node_start import start_node_engine
from shardlift.execution.steps.plugin_installation import verify_node_plugins
from shardlift.execution.steps.safety_check import run_safety_check
from shardlift.execution.steps.task_status_update import finish_node
from shardlift.execution.steps.traffic_removal import drain_client_traffic
from shardlift.execution.task_run import StopRun, TaskRun
from shardlift.model import NodePlan, StepRow, SubStep

STEPS: dict[SubStep, Step] = {
    SubStep.DATA_MIGRATION: migrate_node_data,
    SubStep.SAFETY_CHECK: run_safety_check,
    SubStep.MASTER_HANDOVER: hand_over_master,
    SubStep.TRAFFIC_REMOVAL: drain_client_traffic,
    SubStep.ALLOCATION_HOLD: pause_jobs_and_replica_allocation,
    SubStep.CONFIGURATION_BACKUP: back_up_configuration,
    SubStep.NODE_SHUTDOWN: shut_down_node,
    SubStep.NODE_REPLACEMENT: replace_node_engine,
    SubStep.CONFIGURATION_RESTORATION: restore_node_configuration,
    SubStep.PLUGIN_INSTALLATION: verify_node_plugins,
    SubStep.NODE_START: start_node_engine,
    SubStep.CLUSTER_REJOIN: wait_for_cluster_rejoin,
    SubStep.TASK_STATUS_UPDATE: finish_node,
}

Batch = tuple[NodePlan, ...]


@dataclass(frozen=True, slots=True)
class FailureRecoveryResult:
    """The result of recovering from a failed sub-step. `rolls_back`: an automatic rollback must follow."""

    notes: tuple[str, ...] = ()
    rolls_back: bool = False


class Procedure(ABC):
    """Base class for the mode-specific behavior of one task run.

    If `installs_image` is true, the hosts need the task's image unless the task is only a restart. It is false for
    procedures that return to the old version, which use the rollback data instead.
    """

    waits_for_gates = True
    installs_image = True

    def __init__(self, run: TaskRun) -> None:
        self.run = run

    def create_context(self, plan: NodePlan, step: SubStep) -> StepContext:
        return self.run.create_context(plan, step, lambda: self.should_defer_abort(plan.name))

    @abstractmethod
    async def apply_cluster_settings(self) -> None:
        """Apply the cluster settings that last for the whole task."""

    @abstractmethod
    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        """Reconcile the batch with earlier runs, and return the groups of nodes to process, in order."""

    @abstractmethod
    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        """Return the groups of nodes that run this sub-step in parallel, in order."""

    @abstractmethod
    async def can_abort_before(self, plans: Sequence[NodePlan], step: SubStep) -> bool:
        """Return whether the task can end before this sub-step without leaving a node stopped."""

    @abstractmethod
    def should_defer_abort(self, node: str) -> bool:
        """Return whether an abort must be deferred to avoid leaving the node stopped."""

    @abstractmethod
    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> StepResult:
        """Run one sub-step.

        `resuming` is true for the first sub-step after a crash or a retry.
        """

    @abstractmethod
    async def recover(self, stop: StopRun) -> FailureRecoveryResult:
        """Bring nodes back up after a failed sub-step, if that is possible without data loss.

        This method is safe to repeat.
        """

    @property
    def is_downtime_expected(self) -> bool:
        """Whether the cluster may be down on purpose."""
        return False

    def get_start_time(self, row: StepRow) -> datetime | None:
        """Return the start time to record for a sub-step that is starting now."""
        return row.begin

    def get_failure_advice(self, _node: str, _step: SubStep) -> str:
        """Return text to append to the description of a failed sub-step."""
        return ""

    async def describe_leftovers(self) -> tuple[str, ...]:
        """Describe the changes that remain after the task ends early. Call this after restoring the settings."""
        return ()

    async def finish(self) -> tuple[str, ...]:
        """Clean up after the last sub-step, and return notes about any remaining manual steps."""
        return ()

    async def abort(self) -> None:  # noqa: B027  (optional)
        """Clean up before an aborted task restores the settings."""
