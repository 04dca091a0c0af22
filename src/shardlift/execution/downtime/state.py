"""Progress tracking for a full-cluster restart, used to resume after a crash or a retry."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.errors import EngineError
from shardlift.execution.context import ClusterContext
from shardlift.execution.last_step import Rows
from shardlift.hosts.concurrency import map_concurrently
from shardlift.model import Node, StepStatus, SubStep, Task, TaskKind
from shardlift.store.rollback_journal import RollbackJournal

UNREPAIRED = "unrepaired"


@dataclass(frozen=True, slots=True)
class FullRestartState:
    """The progress of a full-cluster restart.

    Safety depends on all nodes finishing a sub-step before any starts the next one. Every data directory is therefore
    saved before the first node changes, and no node starts until all have changed.
    """

    context: ClusterContext
    task: Task
    rows: Rows

    @property
    def journal(self) -> RollbackJournal:
        return RollbackJournal.from_journal(self.context.journal)

    @property
    def nodes(self) -> tuple[Node, ...]:
        return tuple(map(self.context.cluster.get_node, self.task.total))

    @property
    def has_changed_nodes(self) -> bool:
        """Whether a different release may already be installed on any node.

        If so, the task cannot be restarted from the beginning.
        """
        # If the nodes were restarted unchanged, only the failed sub-step still has a start time.
        steps = SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT
        return self.task.kind is not TaskKind.REBOOTING and all(map(self.get_step_start_time, steps))

    def get_step_start_time(self, step: SubStep) -> datetime | None:
        """Return the earliest start time of the sub-step on any node, or None if it has not started."""
        return min((at for name in self.task.total if (at := self.rows[name, step].begin)), default=None)

    def get_finished_nodes(self, step: SubStep) -> frozenset[str]:
        """Return the nodes that have finished this sub-step."""
        return frozenset(name for name in self.task.total if self.rows[name, step].status is StepStatus.SUCCESS)

    async def fetch_running_nodes(self) -> frozenset[str]:
        """Return the names of the nodes whose engine is running.

        If an operator or a host command manages the hosts, Shardlift cannot inspect their processes and uses the
        cluster's node list instead.
        """
        if self.task.policy.is_operator_managed:
            try:
                return frozenset((await self.context.engine.fetch_members()).by_name) & {*self.task.total}
            except EngineError:
                return frozenset()
        processes = await map_concurrently(self.nodes, self.context.hosts.find_process)
        return frozenset(name for name, process in zip(self.task.total, processes, strict=True) if process is not None)

    async def is_in_service(self) -> bool:
        """Return whether the cluster is still running unchanged, which means that the downtime has not started."""
        if self.get_step_start_time(SubStep.NODE_SHUTDOWN) is None:
            return True
        return not self.has_changed_nodes and len(await self.fetch_running_nodes()) == len(self.task.total)

    async def reset_progress(self) -> None:
        """Reset all sub-steps so that the task starts from the beginning.

        This is used when the shutdown failed and all nodes were started again. The checks must then be repeated,
        because a node may have gone down since.
        """
        for name in self.task.total:
            await self.context.journal.record_node_revert(self.task.id, name)
        for key, row in self.rows.items():
            self.rows[key] = replace(row, status=StepStatus.WAITING, begin=None, end=None, progress={})

    async def reopen_steps(self, names: Iterable[str], last: SubStep) -> None:
        if names := sorted(names):
            await self.context.journal.reopen_steps(self.task.id, names, last=last)
        for key, row in self.rows.items():
            if row.node in names and (row.order <= last or row.status is StepStatus.RUNNING):
                self.rows[key] = replace(row, status=StepStatus.WAITING, end=None, progress={})
