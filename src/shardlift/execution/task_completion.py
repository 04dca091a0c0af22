"""The end of a task run: success, failure, abort, suspension, or the start of a recovery task."""

from collections.abc import Sequence
from functools import partial

from shardlift.errors import DriverError, EngineError, UnresponsiveMemberError
from shardlift.execution.breakages import BreakageCheck
from shardlift.execution.cluster_settings import (
    apply_final_zone_settings,
    describe_empty_forced_zones,
    restore_cluster_settings,
)
from shardlift.execution.context import SuspendedError
from shardlift.execution.downtime.rollback import create_rollback_task
from shardlift.execution.last_step import LastStep
from shardlift.execution.nodes.new_hosts import write_forced_zones
from shardlift.execution.nodes.spare_nodes import decommission_all_spares, describe_remaining_spares
from shardlift.execution.policy_errors import fetch_new_policy_errors
from shardlift.execution.procedures.procedure import Procedure
from shardlift.execution.rejection.transition import (
    describe_held_canary,
    find_rejection_problem,
    start_canary_rejection,
    update_held_canary,
)
from shardlift.execution.task_run import StopRun
from shardlift.execution.undo_log import VOTING
from shardlift.messages.cleanup import describe_cleanup_retry
from shardlift.messages.formatting import format_names
from shardlift.model import (
    StepStatus,
    SubStep,
    TaskKind,
    TaskStatus,
    Wait,
    WaitKind,
    describe_partial_progress,
    is_window_open,
)
from shardlift.model.breakage import BreakageKind, WorkingRepository
from shardlift.model.task import describe_failure
from shardlift.planning.advice.policies import iter_policy_remedies
from shardlift.planning.roles import is_master_eligible
from shardlift.store.breakages import load_breakages, update_breakages
from shardlift.store.journal import TaskControlState
from shardlift.store.rollback_journal import RollbackJournal


class TaskFinisher:
    """Cleans up after a task run and records its outcome.

    The status is always written last, so each method is safe to repeat after a crash.
    """

    def __init__(self, procedure: Procedure) -> None:
        self._procedure = procedure
        self._run = run = procedure.run
        self._context = run.context
        self._task = run.task
        self.last_step = LastStep.from_task(run.context.journal, run.task)

    async def succeed(self) -> TaskStatus:
        context = self._context
        image = self._context.image
        plan = self._task.plan
        try:
            zones = await self._run.retry(lambda: apply_final_zone_settings(self._run.undo_log, context.engine, plan))
        except UnresponsiveMemberError as error:
            zones = (f"update the zone awareness settings yourself, because {error.message}",)
        zones += await write_forced_zones(context, self._task)
        await update_held_canary(self._run)
        notes = (
            *zones,
            *await self.remove_spare_nodes(),
            *await self._restore_cluster(timeout_s=context.settings.rejoin_timeout_s),
        )
        await self._run.record_recoveries()
        notes += await self._procedure.finish()
        notes += await self._record_broken_repositories()
        await self._record_stopped_units()
        notes += await self._report_policy_errors()
        await self._run.upgrade_periods.record_task_end(succeeded=True)
        await context.journal.end_task(
            self._task.id,
            TaskStatus.SUCCESS,
            "; ".join(notes) or None,
            context.clock.now(),
            cluster_image=(image.id, str(image.engine), str(image.version)),
            last_step=self.last_step.result,
        )
        return TaskStatus.SUCCESS

    async def start_rejection(self) -> TaskStatus:
        await self._context.snapshots.finish(self._task.id, cancel=True)  # the canary cannot stop while one runs
        await start_canary_rejection(self._context, self._task)
        return TaskStatus.FAILED

    async def fail(self, stop: StopRun) -> TaskStatus:
        if self._task.policy.canary and (await self._context.journal.load_control_state(self._task.id)).rejected:
            return await self.start_rejection()
        context = self._context
        await context.snapshots.finish(self._task.id)
        message = describe_failure(stop.node, stop.step, stop.step.title, stop.message)
        recovery = await self._procedure.recover(stop)
        if recovery.rolls_back:
            version = str(context.image.version)
            at = context.clock.now()
            rollback = create_rollback_task(self._task, context.cluster, version, at, automatic=True)
            await RollbackJournal.from_journal(context.journal).start_recovery(
                rollback, "; ".join((message, *recovery.notes))
            )
            return TaskStatus.FAILED
        held = await update_held_canary(self._run)
        notes = (
            *recovery.notes,
            *describe_held_canary(context, held),
            *await self._restore_cluster(timeout_s=0),
            *await describe_remaining_spares(self._run.undo_log),
        )
        notes += await self._procedure.describe_leftovers()
        aborting = (await self._context.journal.load_control_state(self._task.id)).aborting
        if aborting and (done := self._run.list_finished_nodes()):
            details = describe_partial_progress(self._task, done, self._context.image)
            return await self._record_final_status(TaskStatus.PARTIAL_FAILED, message, details, *notes)
        return await self._record_final_status(TaskStatus.FAILED, message, *notes)

    async def abort(self, active_nodes: Sequence[str]) -> TaskStatus:
        """Clean up and end an aborted task.

        `active_nodes` lists the nodes whose sub-steps have started, but which have not been modified yet. The
        exception is an upgrade's unapproved canary, which is rejected if possible.
        """
        held = await update_held_canary(self._run)
        notes = describe_held_canary(self._context, held)
        if held is not None and self._task.kind is TaskKind.UPGRADING:
            if not (problem := await find_rejection_problem(self._run)):
                return await self.start_rejection()
            notes = problem, *notes
            await self._leave_canary(held.node)
            active_nodes = ()
        await self._context.snapshots.finish(self._task.id)
        await self._procedure.abort()
        notes += (*await self.remove_spare_nodes(), *await self._restore_cluster(timeout_s=0))
        notes += await self._report_policy_errors()
        for name in active_nodes:
            await self._context.journal.record_node_revert(self._task.id, name)
        done = self._run.list_finished_nodes()
        progress = describe_partial_progress(self._task, done, self._context.image)
        details = [f"aborted on request: {progress if held is None else 'only the canary has been changed'}"]
        if keys := await self._context.journal.list_restored_settings(self._task.id):
            details.append(f"settings restored: {', '.join(keys)}")
        details += () if done else await self._procedure.describe_leftovers()
        details += describe_empty_forced_zones(self._task.plan, self._context.cluster.nodes, done)
        if done and self._task.kind is TaskKind.UPGRADING:
            details.append("the cluster runs two versions until you upgrade the remaining nodes")
        return await self._record_final_status(
            TaskStatus.PARTIAL_FAILED if done else TaskStatus.FAILED, *details, *notes
        )

    async def _leave_canary(self, name: str) -> None:
        """Record that the canary runs the new version, but has not finished its last sub-steps."""
        journal, node = self._context.journal, self._context.cluster.get_node(name)
        await journal.record_node_image(node.id, self._context.image.id, None)
        await journal.reopen_steps(self._task.id, [name], last=-1)

    async def suspend(self, suspended: SuspendedError) -> TaskStatus:
        if not any(row.begin for row in self._run.rows.values()):
            # No node has started, so none of our settings are needed. An earlier run may have left some.
            await self._restore_cluster(timeout_s=0, is_final=False)
        await self._run.undo_log.resume_jobs()
        journal = self._context.journal
        task_id = self._task.id
        await journal.mark_idle(task_id, suspended.wait, pause=suspended.pause)
        if self._is_wait_over(suspended.wait, await journal.load_control_state(task_id)):
            await journal.mark_active(task_id)
        return TaskStatus.RUNNING

    def _is_wait_over(self, wait: Wait, control: TaskControlState) -> bool:
        """Return whether an operator has changed the windows, or approved the waiting canary, in the meantime."""
        if wait.kind is WaitKind.WINDOW:
            return is_window_open(control.policy.windows, self._context.clock.now())
        canary = self._task.plan.canary
        is_waiting = (
            canary is not None and self._run.rows[canary.name, SubStep.CLUSTER_REJOIN].status is StepStatus.RUNNING
        )
        return is_waiting and (control.approved or (control.approval_pending and not control.approval_held))

    async def _record_broken_repositories(self) -> tuple[str, ...]:
        """Test the repositories that worked before the task, or that it has written to. Return a note for each."""
        context = self._context
        before = {known.name: known for known in self._task.plan.repositories}
        for own in await self._run.snapshots.list_complete():
            before[own.repository] = WorkingRepository(own.repository, own.name, is_verified=True)
        check = BreakageCheck(context.cluster, context.engine, context.hosts)
        if found := await check.find_broken_repositories(self._task.id, before.values()):
            await update_breakages(context.journal.database, context.cluster.id, found=found)
        self.last_step.broken += tuple(breakage.problem for breakage in found)
        return self.last_step.broken

    async def _record_stopped_units(self) -> None:
        """Add the units that are still stopped. An operator may have started one since its failure."""
        context = self._context
        stored = await load_breakages(context.journal.database, context.cluster.id)
        units = [entry for entry in stored if entry.kind is BreakageKind.UNIT and entry.task_id == self._task.id]
        repaired = await BreakageCheck(context.cluster, context.engine, context.hosts).list_repaired(units)
        self.last_step.broken += tuple(unit.problem for unit in units if unit not in repaired)
        self.last_step.broken += await context.dependent_units.describe_waiting()

    async def _report_policy_errors(self) -> tuple[str, ...]:
        errors = await fetch_new_policy_errors(self._context.engine, self._context.image.engine, self._task.plan)
        self.last_step.policy_errors = errors
        return tuple(iter_policy_remedies(errors))

    async def _record_final_status(self, status: TaskStatus, *details: str) -> TaskStatus:
        await self._run.upgrade_periods.record_task_end(succeeded=False)
        at = self._context.clock.now()
        await self._context.journal.end_task(
            self._task.id, status, "; ".join(details), at, last_step=self.last_step.result
        )
        return status

    async def remove_spare_nodes(self) -> tuple[str, ...]:
        """Evacuate and remove all spare nodes, and return an explanation for each one that remains."""
        ctx = self._procedure.create_context(self._task.plan.nodes[0], SubStep.DATA_MIGRATION)
        if not await ctx.undo_log.list_spare_nodes():
            return ()

        async def decommission() -> tuple[str, ...]:
            await self._run.apply_cluster_settings()
            await ctx.hosts.prepare_image(ctx.image)
            return await decommission_all_spares(ctx)

        await self.last_step.report_spare_node_wait("the spare node to be evacuated, so that Shardlift can remove it")
        try:
            notes = await self._run.retry(decommission)
        except (EngineError, DriverError) as error:
            notes = (f"a spare node remains, because Shardlift could not remove it yet: {error.message}",)
        await self.last_step.report_spare_node_wait(None)
        return notes

    async def _restore_cluster(self, *, timeout_s: float, is_final: bool = True) -> tuple[str, ...]:
        """Restore the cluster settings and the load balancer. If the task is ending, also remove its claim.

        Changes that cannot be reverted stay in the undo log, and the runner retries them.
        """
        context = self._context
        restore = partial(
            restore_cluster_settings,
            self._run.undo_log,
            context.engine,
            context.clock,
            timeout_s,
            self.last_step.report_wait,
        )
        notes: tuple[str, ...] = ()
        retry = describe_cleanup_retry(context.cluster.name)
        try:
            notes = await self._run.retry(partial(restore, balancing=self._task.plan.balancing))
            if is_final:
                await self._run.retry(self._run.undo_log.release_claim)
        except EngineError as error:
            notes += (f"the settings are not restored yet ({error.message}); {retry}",)
            notes += await self._name_missing_voters()
        notes += tuple(
            f"the cluster neither answered nor applied a request to {change.action}; undo it if it arrives later"
            for change in self._run.undo_log.changes.lost
            if is_final
        )
        if removed := await context.journal.list_archived_settings(self._task.id):
            notes += (f"removed cluster settings that the new version does not support: {', '.join(removed)}",)
        notes += await self._start_dependent_units()
        try:
            return *notes, *await self._run.retry(context.load_balancer.restore_all_nodes)
        except EngineError as error:
            return *notes, f"nodes are not back in the load balancer yet ({error.message}); {retry}"

    async def _start_dependent_units(self) -> tuple[str, ...]:
        """Start the units that have stopped with a node, and name those that stay stopped."""
        units = self._context.dependent_units
        try:
            waiting = await units.start_all()
        except EngineError:
            waiting = await units.describe_waiting()
        return *waiting, *await units.list_abandoned(self._task.id)

    async def _name_missing_voters(self) -> tuple[str, ...]:
        """Name the nodes that must return, if a voting exclusion has left the others without a majority."""
        context = self._context
        changes = await context.journal.list_unrestored_changes()
        excluded = sorted({change.ours for change in changes if change.kind == VOTING})
        candidates = [node.name for node in context.cluster.nodes if excluded and is_master_eligible(node, None)]
        down = [name for name in candidates if name not in excluded and not await context.engine.is_listening(name)]
        note = (
            f"start {format_names(down)} again, with the same data: the master handover has excluded "
            f"{format_names(excluded)} from voting, so the remaining nodes may be unable to elect a master"
        )
        return (note,) if down else ()
