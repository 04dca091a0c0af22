"""The end of a task run: success, failure, abort, suspension, or the start of a recovery task."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from shardlift.errors import DriverError, EngineError
from shardlift.execution.cluster_settings import end_zones, restore_cluster, zones_left_empty
from shardlift.execution.context import SuspendedError
from shardlift.execution.downtime.rollback import rollback_of
from shardlift.execution.last_step import LastStep
from shardlift.execution.nodes.new_hosts import write_forced_zones
from shardlift.execution.nodes.spare_nodes import end_spares, spares_left
from shardlift.execution.procedures.procedure import Procedure
from shardlift.execution.rejection.turning import turn_round
from shardlift.execution.task_run import NewExecutorNeededError, Stop
from shardlift.model import SubStep, TaskKind, TaskStatus, WaitKind, open_at, partial_account
from shardlift.model.task import describe_failure
from shardlift.store.way_back import WayBackJournal


class TaskEnd:
    """Cleans up after a task run and records its outcome.

    The status is always written last, so each method is safe to repeat after a crash.
    """

    def __init__(self, procedure: Procedure) -> None:
        self._procedure = procedure
        self._run = run = procedure.run
        self._context = run.context
        self._task = run.task
        self.last = LastStep.of(run.context.journal, run.task)

    async def succeed(self) -> TaskStatus:
        context, image, plan = self._context, self._context.image, self._task.plan
        zones = await self._run.retry(lambda: end_zones(self._run.undo_log, context.engine, plan))
        zones += await write_forced_zones(context, self._task)
        notes = *zones, *await self.end_spares(), *await self._restore(timeout_s=context.settings.rejoin_timeout_s)
        with suppress(EngineError):  # only for statistics
            await self._run.count_recoveries()
        notes += await self._procedure.finish()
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
            raise NewExecutorNeededError
        return TaskStatus.FAILED

    async def fail(self, stop: Stop) -> TaskStatus:
        if self._task.policy.canary and (await self._context.journal.control(self._task.id)).rejected:
            return await self.turn_round()
        context, message = self._context, describe_failure(stop.node, stop.step, stop.step.title, stop.message)
        recovery = await self._procedure.recover(stop)
        if recovery.rolls_back:
            version, at = str(context.image.version), context.clock.now()
            back = rollback_of(self._task, context.cluster, version, at, automatic=True)
            await WayBackJournal.of(context.journal).turn_round(back, "; ".join((message, *recovery.notes)))
            return TaskStatus.FAILED
        notes = *recovery.notes, *await self._restore(timeout_s=0), *await spares_left(self._run.undo_log)
        notes += await self._procedure.describe_leftovers()
        aborting = (await self._context.journal.control(self._task.id)).aborting
        if aborting and (done := self._run.done_nodes()):
            account = partial_account(self._task, done, self._context.image)
            return await self._end(TaskStatus.PARTIAL_FAILED, message, account, *notes)
        return await self._end(TaskStatus.FAILED, message, *notes)

    async def abort(self, at_work: Sequence[str]) -> TaskStatus:
        """Clean up and end an aborted task. The given nodes had started their sub-steps, but are still unchanged."""
        await self._procedure.abort()
        notes = *await self.end_spares(), *await self._restore(timeout_s=0)
        for name in at_work:
            await self._context.journal.returned(self._task.id, name)
        done = self._run.done_nodes()
        account = [f"aborted on request: {partial_account(self._task, done, self._context.image)}"]
        if keys := await self._context.journal.restored_keys(self._task.id):
            account.append(f"settings restored: {', '.join(keys)}")
        account += () if done else await self._procedure.describe_leftovers()
        account += zones_left_empty(self._task.plan, self._context.cluster.nodes, done)
        if done and self._task.kind is TaskKind.UPGRADING:
            account.append("the cluster runs two versions until you upgrade the remaining nodes")
        return await self._end(TaskStatus.PARTIAL_FAILED if done else TaskStatus.FAILED, *account, *notes)

    async def suspend(self, suspended: SuspendedError) -> TaskStatus:
        if not any(row.begin for row in self._run.rows.values()):
            # No node has started, so none of our settings are needed. An earlier run may have left some.
            await self._restore(timeout_s=0)
        await self._run.undo_log.continue_jobs()
        journal, task_id = self._context.journal, self._task.id
        await journal.rest(task_id, suspended.waits, pause=suspended.pause)
        windows = (await journal.control(task_id)).policy.windows
        if suspended.waits.kind is WaitKind.WINDOW and open_at(windows, self._context.clock.now()):
            await journal.mark_active(task_id)  # the windows were changed in the meantime
        return TaskStatus.RUNNING

    async def _end(self, status: TaskStatus, *account: str) -> TaskStatus:
        at = self._context.clock.now()
        await self._context.journal.end_task(self._task.id, status, "; ".join(account), at, last_step=self.last.ended)
        return status

    async def end_spares(self) -> tuple[str, ...]:
        """Evacuate and remove all spare nodes. Return a line for each that has to stay, with the reason."""
        ctx = self._procedure.create_context(self._task.plan.nodes[0], SubStep.DATA_MIGRATION)
        if not await ctx.undo_log.spares():
            return ()

        async def work() -> tuple[str, ...]:
            await self._run.hold()
            await ctx.hosts.prepare(ctx.image)
            return await end_spares(ctx)

        await self.last.report_spare("the spare node to be evacuated, so that Shardlift can remove it")
        try:
            notes = await self._run.retry(work)
        except (EngineError, DriverError) as error:
            notes = (f"a spare node remains, because Shardlift could not remove it yet: {error.message}",)
        await self.last.report_spare(None)
        return notes

    async def _restore(self, *, timeout_s: float) -> tuple[str, ...]:
        """Restore the cluster settings and the load balancer.

        Changes that cannot be reverted stay in the undo log, and the runner retries them.
        """
        context = self._context
        restore = partial(
            restore_cluster, self._run.undo_log, context.engine, context.clock, timeout_s, self.last.report
        )
        try:
            notes = await self._run.retry(partial(restore, balancing=self._task.plan.balancing))
        except EngineError as error:
            notes = (f"the settings are not restored yet ({error.message}); Shardlift will retry",)
        if removed := await context.journal.archived(self._task.id):
            notes += (f"removed cluster settings that the new version does not support: {', '.join(removed)}",)
        try:
            return *notes, *await self._run.retry(context.load_balancer.restore)
        except EngineError as error:
            return *notes, f"nodes are not back in the load balancer yet ({error.message}); Shardlift will retry"
