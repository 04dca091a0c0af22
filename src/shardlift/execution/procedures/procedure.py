"""The base class for task procedures, and the default sub-step implementations."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from shardlift.execution.context import Outcome, Step, StepContext
from shardlift.execution.steps.allocation_hold import allocation_hold
from shardlift.execution.steps.cluster_rejoin import cluster_rejoin
from shardlift.execution.steps.configuration_backup import configuration_backup
from shardlift.execution.steps.configuration_restoration import configuration_restoration
from shardlift.execution.steps.data_migration import data_migration
from shardlift.execution.steps.master_handover import master_handover
from shardlift.execution.steps.node_replacement import node_replacement
from shardlift.execution.steps.node_shutdown import node_shutdown
from shardlift.execution.steps.node_start import node_start
from shardlift.execution.steps.plugin_installation import plugin_installation
from shardlift.execution.steps.safety_check import safety_check
from shardlift.execution.steps.task_status_update import task_status_update
from shardlift.execution.steps.traffic_removal import traffic_removal
from shardlift.execution.task_run import Stop, TaskRun
from shardlift.model import NodePlan, StepRow, SubStep

STEPS: dict[SubStep, Step] = {
    SubStep.DATA_MIGRATION: data_migration,
    SubStep.SAFETY_CHECK: safety_check,
    SubStep.MASTER_HANDOVER: master_handover,
    SubStep.TRAFFIC_REMOVAL: traffic_removal,
    SubStep.ALLOCATION_HOLD: allocation_hold,
    SubStep.CONFIGURATION_BACKUP: configuration_backup,
    SubStep.NODE_SHUTDOWN: node_shutdown,
    SubStep.NODE_REPLACEMENT: node_replacement,
    SubStep.CONFIGURATION_RESTORATION: configuration_restoration,
    SubStep.PLUGIN_INSTALLATION: plugin_installation,
    SubStep.NODE_START: node_start,
    SubStep.CLUSTER_REJOIN: cluster_rejoin,
    SubStep.TASK_STATUS_UPDATE: task_status_update,
}

Batch = tuple[NodePlan, ...]


@dataclass(frozen=True, slots=True)
class Recovery:
    """The result of recovering from a failed sub-step. `rolls_back`: an automatic rollback must follow."""

    notes: tuple[str, ...] = ()
    rolls_back: bool = False


class Procedure(ABC):
    """Base class for the mode-specific behavior of one task run.

    `installs_image`: the hosts need the task's image, unless it is a restart. Recoveries use the rollback data instead.
    """

    waits_for_gates = True
    installs_image = True

    def __init__(self, run: TaskRun) -> None:
        self.run = run

    def create_context(self, plan: NodePlan, step: SubStep) -> StepContext:
        return self.run.create_context(plan, step, lambda: self.must_finish(plan.name))

    @abstractmethod
    async def hold_cluster(self) -> None:
        """Apply the cluster settings that last for the whole task."""

    @abstractmethod
    async def resume(self, batch: Batch) -> tuple[Batch, ...]:
        """Reconcile the batch with earlier runs, and return the groups of nodes to process, in order."""

    @abstractmethod
    def split_into_waves(self, step: SubStep, plans: Sequence[NodePlan]) -> list[list[NodePlan]]:
        """Return the groups of nodes that run this sub-step in parallel, in order."""

    @abstractmethod
    async def may_abort_before(self, plans: Sequence[NodePlan], step: SubStep) -> bool:
        """Return whether the task can end before this sub-step without leaving a node stopped."""

    @abstractmethod
    def must_finish(self, node: str) -> bool:
        """Return whether the node's sub-steps must ignore an abort, because it would leave the node stopped."""

    @abstractmethod
    async def run_step(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> Outcome:
        """Run one sub-step. `resuming`: it is the first one after a crash or a retry."""

    @abstractmethod
    async def recover(self, stop: Stop) -> Recovery:
        """Bring nodes back after a failed sub-step, where that loses no data. Safe to repeat."""

    @property
    def expects_no_response(self) -> bool:
        """Whether the cluster may be down on purpose."""
        return False

    def get_start_time(self, row: StepRow) -> datetime | None:
        """Return the start time to record for a sub-step that is starting now."""
        return row.begin

    def advise_after_failure(self, _node: str, _step: SubStep) -> str:
        """Return text to append to the description of a failed sub-step."""
        return ""

    async def describe_leftovers(self) -> tuple[str, ...]:
        """Describe the changes that remain after the task ends early. Call this after restoring the settings."""
        return ()

    async def finish(self) -> tuple[str, ...]:
        """Clean up after the last sub-step. Return what the operator must still do."""
        return ()

    async def abort(self) -> None:  # noqa: B027  (optional)
        """Clean up before an aborted task restores the settings."""
