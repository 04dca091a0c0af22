"""Records when a task lets a new version hold shards, and when that ends. See `model.upgrade_periods`.

The sub-step rows cannot tell this later: a retry or a revert overwrites their times, and old tasks are pruned.
"""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from shardlift.errors import EngineError
from shardlift.execution.context import ClusterContext
from shardlift.execution.task_snapshots import TaskSnapshots
from shardlift.execution.undo_log import UndoLog
from shardlift.model import NodePlan, SubStep, Task, TaskKind
from shardlift.model.host_report import parse_version
from shardlift.model.release_order import is_newer
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.model.upgrade_periods import (
    UpgradePeriod,
    end_periods,
    estimate_period,
    find_last_start,
    is_upgrade_over,
    start_period,
)

_MIXING_KINDS = (TaskKind.UPGRADING, TaskKind.ROLLING_BACK)


@dataclass
class UpgradePeriodRecorder:
    """Keeps `Cluster.upgrade_periods` up to date during one run of a task."""

    _context: ClusterContext
    _task: Task
    _undo_log: UndoLog
    _snapshots: TaskSnapshots
    _is_recorded: bool = field(default=False, init=False)
    _started_at: datetime = field(init=False)
    _started_at_s: float = field(init=False)

    def __post_init__(self) -> None:
        self._started_at, self._started_at_s = self._context.clock.now(), self._read_elapsed_s()

    def _read_elapsed_s(self) -> float:
        """Read this process's clock, because that of a simulated cluster runs faster than the times of snapshots."""
        return self._context.journal.lease.clock.elapsed_s()

    async def record_earlier_upgrade(self) -> None:
        """Record the period of nodes that were upgraded without a task, before this one restarts them.

        Raises EngineError.
        """
        context = self._context
        is_mixed = len({node.image_id for node in context.cluster.nodes}) > 1
        if not is_mixed or any(period.until is None for period in await context.journal.load_upgrade_periods()):
            return
        if period := estimate_period(await context.engine.fetch_nodes()):
            await context.journal.update_upgrade_periods(lambda periods: start_period(periods, period))

    async def record_step_start(self, plan: NodePlan, step: SubStep) -> None:
        """Open a period before the first sub-step after which two versions may be running.

        That includes a rollback, because someone can start the nodes while only some of them are restored.
        """
        kind = self._task.kind
        if self._is_recorded or kind not in _MIXING_KINDS or step < self._get_first_step(plan):
            return
        context = self._context
        before, after = parse_version(plan.from_version) or context.cluster.version, context.image.version
        old, new = (before, after) if kind is TaskKind.UPGRADING else (after, before)
        if not is_newer(new, old):
            return
        is_isolated = plan.canary and not plan.repair and plan.spare is None
        period = UpgradePeriod(old, new, len(context.cluster.nodes), context.clock.now(), is_isolated=is_isolated)
        # They may have ended seconds ago, and so seem to overlap the period if the cluster's clock is ahead.
        period = replace(period, checked_snapshots=tuple(own.uuid for own in await self._snapshots.list_restorable()))
        await context.journal.update_upgrade_periods(lambda periods: start_period(periods, period))
        self._is_recorded = not is_isolated

    async def record_task_end(self, *, succeeded: bool) -> None:
        """Close the open periods if all nodes run the same version again."""
        context = self._context
        at = await self._find_end_time()
        if (succeeded and self._task.kind in IMAGE_CHANGING_KINDS) or await self._have_nodes_same_version():
            await context.journal.update_upgrade_periods(lambda periods: end_periods(periods, at))

    async def _find_end_time(self) -> datetime:
        """Return the current time. If the clock was set back, return one that keeps the task's snapshots in the period.

        Only the journal shows that this happened in an earlier run. The nodes then tell when the last one started.
        """
        duration = timedelta(seconds=self._read_elapsed_s() - self._started_at_s)
        now = max(self._context.clock.now(), self._started_at + duration)
        recorded = max((row.begin for row in self._task.steps if row.begin), default=now)
        if recorded <= now:
            return now
        with suppress(EngineError):
            return max(recorded, find_last_start(await self._context.engine.fetch_nodes()))
        return recorded

    async def _have_nodes_same_version(self) -> bool:
        """Return whether the nodes show that an open period is over. A spare node may be down, and return."""
        periods = await self._context.journal.load_upgrade_periods()
        if any(period.until is None for period in periods) and not await self._undo_log.list_spare_nodes():
            with suppress(EngineError):
                return is_upgrade_over(periods, await self._context.engine.fetch_nodes())
        return False

    def _get_first_step(self, plan: NodePlan) -> SubStep:
        if plan.spare is not None:
            return SubStep.DATA_MIGRATION
        # An operator who has stopped a node may upgrade and start it before Shardlift notices.
        return SubStep.NODE_SHUTDOWN if self._task.policy.by_hand else SubStep.NODE_REPLACEMENT
