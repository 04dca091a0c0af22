"""Progress tracking for a full-cluster restart, used to resume after a crash or a retry."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.errors import EngineError
from shardlift.execution.context import ClusterContext
from shardlift.execution.last_step import Rows
from shardlift.hosts.at_once import on_each
from shardlift.model import Node, StepStatus, SubStep, Task, TaskKind
from shardlift.store.way_back import WayBackJournal

UNREPAIRED = "unrepaired"


@dataclass(frozen=True, slots=True)
class Downtime:
    """The progress of a full-cluster restart.

    Safety depends on all nodes finishing a sub-step before any starts the next one. Every data directory is therefore
    saved before the first node changes, and no node starts until all have changed.
    """

    context: ClusterContext
    task: Task
    rows: Rows

    @property
    def journal(self) -> WayBackJournal:
        return WayBackJournal.of(self.context.journal)

    @property
    def nodes(self) -> tuple[Node, ...]:
        return tuple(map(self.context.cluster.node, self.task.total))

    @property
    def changed(self) -> bool:
        """Whether any node may already have a different release, in which case the task cannot simply start over."""
        # If the nodes were restarted unchanged, only the failed sub-step still has a start time.
        steps = SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT
        return self.task.kind is not TaskKind.REBOOTING and all(map(self.begun, steps))

    def begun(self, step: SubStep) -> datetime | None:
        """Return when the first node started this sub-step, or None if none has."""
        return min((at for name in self.task.total if (at := self.rows[name, step].begin)), default=None)

    def done(self, step: SubStep) -> frozenset[str]:
        """Return the nodes that have finished this sub-step."""
        return frozenset(name for name in self.task.total if self.rows[name, step].status is StepStatus.SUCCESS)

    async def running(self) -> frozenset[str]:
        """Return the names of the nodes whose engine is running.

        If an operator or a host command manages the hosts, only the cluster can report this.
        """
        if self.task.policy.operated:
            try:
                return frozenset(member.name for member in await self.context.engine.nodes()) & {*self.task.total}
            except EngineError:
                return frozenset()
        found = await on_each(self.nodes, self.context.hosts.process)
        return frozenset(name for name, process in zip(self.task.total, found, strict=True) if process is not None)

    async def in_service(self) -> bool:
        """Return whether the cluster is still running unchanged, which means that the downtime has not started."""
        if self.begun(SubStep.NODE_SHUTDOWN) is None:
            return True
        return not self.changed and len(await self.running()) == len(self.task.total)

    async def start_over(self) -> None:
        """Reset all sub-steps after a failed stop from which all nodes were restarted.

        Otherwise a node that has gone down since then would not be checked.
        """
        for name in self.task.total:
            await self.context.journal.returned(self.task.id, name)
        for key, row in self.rows.items():
            self.rows[key] = replace(row, status=StepStatus.WAITING, begin=None, end=None, progress={})

    async def reopen(self, names: Iterable[str], last: SubStep) -> None:
        if names := sorted(names):
            await self.context.journal.reopen(self.task.id, names, last=last)
        for key, row in self.rows.items():
            if row.node in names and (row.order <= last or row.status is StepStatus.RUNNING):
                self.rows[key] = replace(row, status=StepStatus.WAITING, end=None, progress={})
