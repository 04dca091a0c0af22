"""How far a task with a downtime is, and where it continues after a crash or a retry."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.errors import EngineError
from shardlift.execution.context import ClusterContext
from shardlift.execution.last_step import Rows
from shardlift.hosts.at_once import on_each
from shardlift.model import Node, NodePlan, StepStatus, SubStep, Task, TaskKind
from shardlift.planning.roles import eligible
from shardlift.store.way_back import WayBackJournal

UNREPAIRED = "unrepaired"
_AT_ONCE = frozenset({SubStep.DATA_MIGRATION, *range(SubStep.CONFIGURATION_BACKUP, SubStep.CLUSTER_REJOIN)})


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
    def rolls_back(self) -> bool:
        return self.task.kind is TaskKind.ROLLING_BACK

    @property
    def changed(self) -> bool:
        """Whether a node may have another release than before. From then on, the task cannot simply begin again."""
        # If the nodes have started again unchanged, only the failed sub-step is left.
        steps = SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT
        return self.task.kind is not TaskKind.REBOOTING and all(map(self.begun, steps))

    @property
    def must_finish(self) -> bool:
        """Whether an abort would leave nodes stopped that only Shardlift starts."""
        stops = (self.rows[name, SubStep.NODE_SHUTDOWN] for name in self.task.total)
        stopped = any(row.begin and row.status is not StepStatus.RUNNING for row in stops)  # or reopened since
        stopped = stopped or self.changed or self.task.plan.automatic
        return stopped and not self.task.policy.operated

    @property
    def unrepaired(self) -> tuple[str, ...]:
        """What an operator must still do, though the task succeeds."""
        left = self.rows[self.task.total[-1], SubStep.CLUSTER_REJOIN].evidence.get(UNREPAIRED)
        return (str(left),) if left else ()

    def begun(self, step: SubStep) -> datetime | None:
        """Return when the first node began this sub-step."""
        return min((at for name in self.task.total if (at := self.rows[name, step].begin)), default=None)

    def done(self, step: SubStep) -> frozenset[str]:
        """Return the nodes that have finished this sub-step."""
        return frozenset(name for name in self.task.total if self.rows[name, step].status is StepStatus.SUCCESS)

    def waves(self, step: SubStep, todo: Sequence[NodePlan]) -> list[list[NodePlan]]:
        """Return the groups of nodes that take the sub-step at the same moment. Master-eligible nodes stop last."""
        if step not in _AT_ONCE:
            return [[plan] for plan in todo]
        last = {node.name for node in self.nodes if step is SubStep.NODE_SHUTDOWN and eligible(node, None)}
        waves = [plan for plan in todo if plan.name not in last], [plan for plan in todo if plan.name in last]
        return [wave for wave in waves if wave]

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

    async def may_abort_before(self, step: SubStep) -> bool:
        return step <= SubStep.NODE_SHUTDOWN and not self.task.plan.automatic and await self.in_service()

    async def resume(self) -> None:
        """Reopen the sub-steps whose results hold no more, because someone has started a node or freed the files."""
        stopped_at = self.begun(SubStep.NODE_SHUTDOWN) or self.begun(SubStep.NODE_REPLACEMENT)
        if stopped_at and not self.begun(SubStep.DATA_MIGRATION):
            await self._begin_anew()
        if self.task.policy.operated or not self.done(SubStep.DATA_MIGRATION):
            return
        if self.rolls_back:
            # Old and new nodes may have met, even if none runs now. One that returned alone would lack their writes.
            if self.done(SubStep.NODE_SHUTDOWN) and len(self.done(SubStep.NODE_REPLACEMENT)) < len(self.task.total):
                await self._reopen(self.task.total, SubStep.NODE_REPLACEMENT)
            return
        stopped = self.done(SubStep.NODE_SHUTDOWN) - self.done(SubStep.PLUGIN_INSTALLATION)
        started = stopped and stopped & await self.running()
        if self.changed:
            await self._reopen(started, SubStep.NODE_SHUTDOWN)
        elif started or (self.task.plan.keeps is not None and not await self.journal.kept()):
            await self._reopen(self.task.total, SubStep.NODE_SHUTDOWN)  # trees of different stops do not fit together

    async def _begin_anew(self) -> None:
        """Forget the failed stop after which all nodes ran again. Else a node that is away now would go unchecked."""
        for name in self.task.total:
            await self.context.journal.returned(self.task.id, name)
        for key, row in self.rows.items():
            self.rows[key] = replace(row, status=StepStatus.WAITING, begin=None, end=None, progress={})

    async def _reopen(self, names: Iterable[str], last: SubStep) -> None:
        if names := sorted(names):
            await self.context.journal.reopen(self.task.id, names, last=last)
        for key, row in self.rows.items():
            if row.node in names and (row.order <= last or row.status is StepStatus.RUNNING):
                self.rows[key] = replace(row, status=StepStatus.WAITING, end=None, progress={})
