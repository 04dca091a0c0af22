"""How a run of a task ends: with success, a failure, an abort, a wait, or the task that turns it round."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import structlog

from shardlift.errors import DriverError, EngineError, ShardliftError
from shardlift.execution.cluster_settings import end_zones, restore_cluster, zones_left_empty
from shardlift.execution.context import (
    SuspendedError,
)
from shardlift.execution.downtime.after_failure import after_failure
from shardlift.execution.downtime.rollback import rollback_of
from shardlift.execution.last_step import LastStep
from shardlift.execution.nodes.new_hosts import write_forced_zones
from shardlift.execution.nodes.spare_nodes import end_spares, spares_left
from shardlift.execution.nodes.way_back import go_back
from shardlift.execution.rejection.restart import restart_canary
from shardlift.execution.rejection.turning import canary_note, turn_round
from shardlift.execution.task_run import RelocatedError, Stop, TaskRun
from shardlift.model import (
    NodePlan,
    SubStep,
    TaskKind,
    TaskStatus,
    WaitKind,
    open_at,
    partial_account,
)

_log = structlog.get_logger(__name__)


class TaskEnd:
    """Each end reverts what it must, and writes the status last. So it may run again after a crash."""

    def __init__(self, run: TaskRun) -> None:
        self._run = run
        self._context = run.context
        self._task = run.task
        self.last = LastStep.of(run.context.journal, run.task)

    async def succeed(self) -> TaskStatus:
        context, image, plan = self._context, self._context.image, self._task.plan
        zones = await self._run.retry(lambda: end_zones(self._run.undo_log, context.engine, plan))
        zones += await write_forced_zones(context, self._task)
        notes = *zones, *await self.end_spares(), *await self._restore(timeout_s=context.settings.rejoin_timeout_s)
        with suppress(EngineError):  # it only counts
            await self._run.count_recoveries()
        if self._run.downtime is not None and self._run.downtime.rolls_back:
            notes += self._run.downtime.unrepaired
            await self._run.downtime.journal.give_up_kept()
        await context.journal.end_task(
            self._task.id,
            TaskStatus.SUCCESS,
            "; ".join(notes) or None,
            context.clock.now(),
            cluster_image=(image.id, str(image.engine), str(image.version)),
            last_step=self.last.ended,
        )
        return TaskStatus.SUCCESS

    async def turn_round(self) -> TaskStatus:
        if not await turn_round(self._context, self._task):
            raise RelocatedError
        return TaskStatus.FAILED

    async def fail(self, stop: Stop) -> TaskStatus:
        if self._task.policy.canary and (await self._context.journal.control(self._task.id)).rejected:
            return await self.turn_round()
        context, message = self._context, f"{stop.node}, sub-step {stop.step} ({stop.step.title}): {stop.message}"
        if self._run.downtime is None:
            notes = await self._go_back(stop)
        else:
            after = await after_failure(self._run.downtime, self._run.step_context(self._task.plan.nodes[0], stop.step))
            notes = after.notes
            if after.rolls_back:
                version, at = str(context.image.version), context.clock.now()
                back = rollback_of(self._task, context.cluster, version, at, automatic=True)
                await self._run.downtime.journal.turn_round(back, "; ".join((message, *notes)))
                return TaskStatus.FAILED
        notes = *notes, *await self._restore(timeout_s=0), *await spares_left(self._run.undo_log)
        notes += await canary_note(self._run.undo_log, self._task) if self._run.rejects else ()
        aborting = (await self._context.journal.control(self._task.id)).aborting
        if aborting and (done := self._run.done_nodes()):
            account = partial_account(self._task, done, self._context.image)
            return await self._end(TaskStatus.PARTIAL_FAILED, message, account, *notes)
        return await self._end(TaskStatus.FAILED, message, *notes)

    async def _go_back(self, stop: Stop) -> tuple[str, ...]:
        """Give the failed node, and all others of its batch that are down, their old version again, if possible."""
        if self._run.rejects:
            return await self._node_back(self._task.plan.nodes[0], stop.step)
        batch = next(batch for batch in self._task.plan.batches if stop.node in {plan.name for plan in batch})
        notes: list[str] = []
        for plan in batch:
            step = next((step for step in SubStep if not self._run.done(plan.name, step)), None)
            if step is not None:
                notes += await self._node_back(plan, step)
        return tuple(notes)

    async def _node_back(self, plan: NodePlan, step: SubStep) -> tuple[str, ...]:
        recover = restart_canary if self._run.rejects else go_back
        try:
            way = await self._run.retry(lambda: recover(self._run.step_context(plan, step), step))
        except (EngineError, DriverError) as error:  # a host that is off, for example
            return (f"nobody knows whether {plan.name} can go back: {error.message}",)
        except ShardliftError:  # the cluster lease or the database is lost
            raise
        except Exception as error:  # noqa: BLE001  (the task must end, or the next process would fail here again)
            _log.exception("the way back broke", task=self._task.id, node=plan.name)
            return (f"{plan.name} did not go back, because of an error in Shardlift itself: {error}",)
        if way is None:
            return ()
        if way.returned:
            await self._context.journal.returned(self._task.id, plan.name)
        return (way.note,)

    async def abort(self, at_work: Sequence[str]) -> TaskStatus:
        """`at_work`: the nodes that have begun, and are as they were."""
        if self._run.downtime is not None and self._task.plan.keeps is not None and not self._run.downtime.changed:
            await self._run.downtime.journal.give_up_kept()
        notes = *await self.end_spares(), *await self._restore(timeout_s=0)
        for name in at_work:
            await self._context.journal.returned(self._task.id, name)
        done = self._run.done_nodes()
        account = [f"ended on request: {partial_account(self._task, done, self._context.image)}"]
        if keys := await self._context.journal.restored_keys(self._task.id):
            account.append(f"settings restored: {', '.join(keys)}")
        account += await canary_note(self._run.undo_log, self._task) if self._run.rejects and not done else ()
        account += zones_left_empty(self._task.plan, self._context.cluster.nodes, done)
        if done and self._task.kind is TaskKind.UPGRADING:
            account.append("the cluster runs two versions until a new upgrade takes the nodes that are left")
        return await self._end(TaskStatus.PARTIAL_FAILED if done else TaskStatus.FAILED, *account, *notes)

    async def suspend(self, suspended: SuspendedError) -> TaskStatus:
        if not any(row.begin for row in self._run.rows.values()):
            # No node has begun, so the cluster needs no settings of ours. An earlier run may have left some.
            await self._restore(timeout_s=0)
        await self._run.undo_log.continue_jobs()
        journal, task_id = self._context.journal, self._task.id
        await journal.rest(task_id, suspended.waits, pause=suspended.pause)
        windows = (await journal.control(task_id)).policy.windows
        if suspended.waits.kind is WaitKind.WINDOW and open_at(windows, self._context.clock.now()):
            await journal.mark_active(task_id)  # someone has changed them meanwhile
        return TaskStatus.RUNNING

    async def _end(self, status: TaskStatus, *account: str) -> TaskStatus:
        at = self._context.clock.now()
        await self._context.journal.end_task(self._task.id, status, "; ".join(account), at, last_step=self.last.ended)
        return status

    async def end_spares(self) -> tuple[str, ...]:
        """Evacuate and remove all spare nodes. Return a line for each that has to stay, with the reason."""
        ctx = self._run.step_context(self._task.plan.nodes[0], SubStep.DATA_MIGRATION)
        return await end_spares(ctx, self._run.retry, self._run.hold, self.last.report_spare)

    async def _restore(self, *, timeout_s: float) -> tuple[str, ...]:
        """Restore cluster settings and the load balancer. What fails stays in the undo log; the runner tries again."""
        context = self._context
        restore = partial(
            restore_cluster, self._run.undo_log, context.engine, context.clock, timeout_s, self.last.report
        )
        notes: tuple[str, ...] = ()
        try:
            notes = await self._run.retry(partial(restore, balancing=self._task.plan.balancing))
        except EngineError as error:
            notes = (f"settings are not restored yet ({error.message}); Shardlift tries again",)
        if removed := await context.journal.archived(self._task.id):
            notes += (f"removed cluster settings that the new version does not support: {', '.join(removed)}",)
        try:
            return *notes, *await self._run.retry(context.load_balancer.restore)
        except EngineError as error:
            return *notes, f"nodes are not back in the load balancer yet ({error.message}); Shardlift tries again"
