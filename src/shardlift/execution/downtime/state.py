"""How far a task with a downtime is, and where it continues after a crash or a retry."""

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
    """One such task. Its nodes finish each sub-step before any begins the next one, and the safety rests on that.

    So each data folder is kept before the first node changes, and no node starts before all have changed.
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
        """Whether a node may have another release than before. From then on, the task cannot simply begin again."""
        # If the nodes have started again unchanged, only the failed sub-step is left.
        steps = SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT
        return self.task.kind is not TaskKind.REBOOTING and all(map(self.begun, steps))

    def begun(self, step: SubStep) -> datetime | None:
        """Return when the first node began this sub-step."""
        return min((at for name in self.task.total if (at := self.rows[name, step].begin)), default=None)

    def done(self, step: SubStep) -> frozenset[str]:
        """Return the nodes that have finished this sub-step."""
        return frozenset(name for name in self.task.total if self.rows[name, step].status is StepStatus.SUCCESS)

    async def running(self) -> frozenset[str]:
        """Return the nodes whose engine runs. If others work on the hosts, only the cluster can say that."""
        if self.task.policy.operated:
            try:
                return frozenset(member.name for member in await self.context.engine.nodes()) & {*self.task.total}
            except EngineError:
                return frozenset()
        found = await on_each(self.nodes, self.context.hosts.process)
        return frozenset(name for name, process in zip(self.task.total, found, strict=True) if process is not None)

    async def in_service(self) -> bool:
        """Whether the cluster is as the task has found it. Otherwise its downtime has begun."""
        if self.begun(SubStep.NODE_SHUTDOWN) is None:
            return True
        return not self.changed and len(await self.running()) == len(self.task.total)

    async def start_over(self) -> None:
        """Forget the failed stop after which all nodes ran again. Else a node that is away now would go unchecked."""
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
