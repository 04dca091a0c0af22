"""Runs the plan of one task: every node goes through the 13 sub-steps in order.

The executor makes no choices of its own. To resume a task is to run it again: it skips each sub-step that is SUCCESS,
and begins the next one again. That sub-step first checks whether its work is already done. So whenever a crash comes,
the order holds and no effect on a host is repeated (invariant 1). The journal accepts writes only from the process
that holds the cluster lease (invariant 2).
"""

from __future__ import annotations

import asyncio
from collections import ChainMap
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn, Protocol, TypeVar

import structlog

from shardlift.errors import DriverError, EngineError, FencedError, ShardliftError
from shardlift.execution.context import (
    AbortedError,
    ClusterContext,
    Outcome,
    RejectedError,
    Step,
    StepContext,
    StepFailedError,
    SuspendedError,
    failure_report,
)
from shardlift.execution.downtime.rollback import RollbackSteps
from shardlift.execution.downtime.state import Downtime
from shardlift.execution.downtime.steps import DowntimeSteps
from shardlift.execution.gates import NextNode
from shardlift.execution.last_step import is_last
from shardlift.execution.nodes.new_hosts import prepare_new_hosts, yet_to_move
from shardlift.execution.preparation import prepare_task, shown
from shardlift.execution.rejection.steps import REJECTION_STEPS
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
from shardlift.execution.task_end import TaskEnd
from shardlift.execution.task_run import RelocatedError, Stop, TaskRun
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import (
    ALLOCATION_ENABLE,
    AT_ONCE,
    NodePlan,
    StepRow,
    StepStatus,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
    WaitKind,
)
from shardlift.store.database import StoreError

_log = structlog.get_logger(__name__)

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

T = TypeVar("T")


class TryLater(Protocol):
    """`stopped`: the task has stopped an engine, and the host does not answer."""

    def __call__(self, *, stopped: bool) -> bool: ...


@dataclass(frozen=True, slots=True)
class Event:
    """A moment in a sub-step. `what` is `begun`, `acted` (done, but not in the journal yet) or `journaled`."""

    what: str
    node: str
    order: SubStep


def _ignore(_event: Event) -> None:
    return None


def _own_steps(task: Task, downtime: Downtime | None) -> dict[SubStep, Step]:
    """Return the sub-steps that differ from `STEPS` in this task."""
    if downtime is None:
        return dict(REJECTION_STEPS) if task.kind is TaskKind.REJECTING else {}
    return dict((RollbackSteps if downtime.rolls_back else DowntimeSteps)(downtime).steps)


class Executor:
    """Runs one task to its end. It stops earlier if it loses its cluster lease or the database, or if it is cancelled.

    `observer` gets every event. Tests crash the process there, and the simulator fails sub-steps by raising at `begun`.
    `try_later`: whether to continue later, perhaps in another process, if the cluster or a host is silent.
    """

    def __init__(
        self,
        context: ClusterContext,
        task: Task,
        observer: Callable[[Event], None] = _ignore,
        try_later: TryLater | None = None,
    ) -> None:
        self._context = context
        self._task = task
        self._observer = observer
        self._try_later = try_later
        self._run = TaskRun(context, task)
        self._end = TaskEnd(self._run)
        self._steps = ChainMap(_own_steps(task, self._run.downtime), STEPS)
        self._resuming = True
        self._at_work: list[str] = []

    async def run(self) -> TaskStatus:
        """Return the final status, or RUNNING if the task waits between two nodes until someone resumes it.

        Raises FencedError, StoreError, CancelledError or RelocatedError, or the error of a silent cluster or host. The
        journal then says where to continue.
        """
        failed = next((row for row in self._task.steps if row.status is StepStatus.FAILED), None)
        try:
            self._unless_rejected()
            if failed is not None:
                # A crash came after the sub-step had failed, and before the task ended.
                return await self._end.fail(Stop(failed.node, SubStep(failed.order), failed.desc))
            if self._task.to_prepare is not None:
                await self._before_steps(self._prepare_first)
            prepared = False
            for batch in self._task.plan.batches:
                await self._wait_for_gates(batch)
                if not prepared:
                    await self._begin_work()
                    prepared = True
                await self._upgrade(batch)
            return await self._end.succeed()
        except Stop as stop:
            return await self._end.fail(stop)
        except AbortedError:
            return await self._end.abort(self._at_work)
        except RejectedError:
            return await self._end.turn_round()
        except SuspendedError as suspended:
            return await self._end.suspend(suspended)

    def _unless_rejected(self) -> None:
        """The request may have come while no process ran the task. The canary need not be up for its rejection."""
        if self._task.rejected and not self._task.aborting:
            raise RejectedError("an operator rejected the canary")

    async def _prepare_first(self) -> None:
        """Do what the request could not wait for. It comes before gates and windows, and changes no setting."""
        context, first = self._context, self._task.total[0]
        if context.hosts.inspects:
            await self._run.undo_log.begin_on_hosts()
        if (await context.journal.control(self._task.id)).aborting:
            raise AbortedError("an operator aborted the task")
        try:
            await self._run.retry(lambda: prepare_task(context, self._task))
        except (EngineError, DriverError, FencedError, StoreError, AbortedError):
            raise
        except ShardliftError as error:
            await self._fail_before(first, SubStep.DATA_MIGRATION, error)
        if self._run.rows[first, SubStep.DATA_MIGRATION].begin:  # it failed here before its retry
            await context.journal.returned(self._task.id, first)
        await context.journal.prepared(self._task.id)

    async def _begin_work(self) -> None:
        """Mark the task as active, and prepare it. After a silence, it keeps that wait until all answer again."""
        journal, waits = self._context.journal, self._task.between_nodes
        silent = not self._task.at_rest and waits is not None and waits.kind is WaitKind.OTHER
        if not silent:
            await journal.mark_active(self._task.id)
        await self._before_steps(self._prepare)
        if silent:
            await journal.waiting(self._task.id, None)

    async def _wait_for_gates(self, batch: tuple[NodePlan, ...]) -> None:
        """Wait until the batch may begin. A batch that has begun never waits here."""
        if not self._run.resume_state.untouched(batch) or self._task.kind is TaskKind.ROLLING_BACK:
            return
        context, node = self._context, batch[0]
        interval_s = context.settings.gate_interval_s
        try:
            await NextNode(self._task, context.journal, context.engine, context.clock, interval_s).allowed(node.name)
        except StepFailedError as error:
            if await self._is_unreachable(error):
                raise
            # The first sub-step of the node fails. So a retry begins there, and checks the gates again.
            await self._fail_before(node.name, SubStep.DATA_MIGRATION, error)

    async def _prepare(self) -> None:
        """Prepare what the whole task needs."""
        if all(row.status is StepStatus.SUCCESS for row in self._run.rows.values()):
            return
        if self._run.downtime is None:  # in a downtime, no copy moves
            await self._run.retry(self._run.hold)
        if self._task.policy.operated:  # who works on the hosts also brings the release there
            return
        hosts = self._context.hosts
        if hosts.inspects:
            await self._run.undo_log.begin_on_hosts()
        if self._task.kind is not TaskKind.REBOOTING and self._task.plan.undoes is None:
            await hosts.prepare(self._context.image)
        # Once a node has begun, it may be down. Sub-step 5 of each node brings its new host up to date.
        if all(row.status is StepStatus.WAITING for row in self._run.rows.values()):
            await self._prepare_moves(yet_to_move(self._context, self._task))

    async def _prepare_moves(self, plans: Sequence[NodePlan]) -> None:
        """Prepare all new hosts. If one cannot take its node, the first sub-step of that very node fails."""
        work = prepare_new_hosts(self._context, self._run.undo_log, self._task, plans)
        errors = await (shown(self._context, self._task, work) if plans and self._context.hosts.inspects else work)
        for error in errors.values():
            if await self._is_unreachable(error):
                raise error
        for name, error in errors.items():
            with suppress(Stop):
                await self._fail_before(name, SubStep.DATA_MIGRATION, error)
        if errors:
            raise Stop(next(iter(errors)), SubStep.DATA_MIGRATION, "; ".join(one.message for one in errors.values()))
        for plan in plans[1:]:
            if self._run.rows[
                plan.name, SubStep.DATA_MIGRATION
            ].begin:  # it failed here before, and its turn comes later
                await self._context.journal.returned(self._task.id, plan.name)
        for plan in plans:
            if plan.host is not None and plan.host.model:  # nothing is left to do on the dead host
                await self._run.relocate(plan, plan.host.address)
                raise RelocatedError

    async def _before_steps(self, work: Callable[[], Awaitable[T]]) -> T:
        """Do work between sub-steps. If it fails, the next sub-step fails."""
        try:
            return await work()
        except (EngineError, DriverError) as error:
            if await self._is_unreachable(error):
                raise
            row = next(row for row in self._run.rows.values() if row.status is not StepStatus.SUCCESS)
            await self._fail_before(row.node, SubStep(row.order), error)

    async def _fail_before(self, node: str, step: SubStep, error: ShardliftError) -> NoReturn:
        """Fail a sub-step that could not even begin.

        The journal records a beginning all the same. Without it, the node would look as if the task never reached it.
        """
        await self._context.journal.begin_step(self._task.id, node, step, self._context.clock.now())
        await self._journal_failure(node, step, error, {})
        raise Stop(node, step, error.message) from None

    async def _upgrade(self, batch: tuple[NodePlan, ...]) -> None:
        """Take all nodes of the batch through the sub-steps, side by side.

        So no node stops before every node may stop, and all boot at the same time. Nodes that are already down, after a
        crash or a failure, come back before the others go on.
        """
        for number, group in enumerate(await self._before_steps(lambda: self._run.retry(lambda: self._groups(batch)))):
            self._resuming = self._resuming or number > 0
            await self._run_steps(group)
        for plan in batch:
            await self._context.journal.node_switched(plan.node_id, self._context.image.id, plan.to_zone)

    async def _groups(self, batch: tuple[NodePlan, ...]) -> tuple[tuple[NodePlan, ...], ...]:
        if self._run.downtime is None:
            return await self._run.resume_state.groups(batch)
        await self._run.downtime.resume()
        return (batch,)

    async def _run_steps(self, group: tuple[NodePlan, ...]) -> None:
        self._at_work = [plan.name for plan in group]
        for step in SubStep:
            todo = [plan for plan in group if not self._run.done(plan.name, step)]
            if not todo:
                continue
            may_abort = await self._before_steps(partial(self._may_abort_before, todo, step))
            if may_abort and (await self._context.journal.control(self._task.id)).aborting:
                raise AbortedError("an operator aborted the task")
            resuming, self._resuming = self._resuming, False
            usual = [todo] if step in AT_ONCE else [[plan] for plan in todo]
            for wave in usual if self._run.downtime is None else self._run.downtime.waves(step, todo):
                await self._run_at_once(wave, step, resuming=resuming)
            if self._run.relocated:
                raise RelocatedError
        self._at_work = []

    async def _run_at_once(self, todo: list[NodePlan], step: SubStep, *, resuming: bool) -> None:
        """Run the sub-step on all nodes, and wait for all of them even if one fails. So no effect is left running."""
        if len(todo) == 1:
            await self._run_step(todo[0], step, resuming=resuming)
            return
        ends = await asyncio.gather(
            *(self._run_step(plan, step, resuming=resuming) for plan in todo), return_exceptions=True
        )
        errors = [end for end in ends if isinstance(end, BaseException)]
        # A lost cluster lease or database counts more than a failed sub-step.
        for error in sorted(errors, key=lambda one: isinstance(one, Stop)):
            raise error

    async def _may_abort_before(self, plans: Sequence[NodePlan], step: SubStep) -> bool:
        """Whether the task may end here. Up to the shutdown, it leaves the node as it was; after that it finishes it.

        An earlier run may have stopped the process and crashed before it could say so. A half-upgraded node that
        someone has started is finished, too.
        """
        if self._run.downtime is not None:
            return await self._run.downtime.may_abort_before(step)
        if step > SubStep.NODE_SHUTDOWN or any(self._run.resume_state.change_begun(plan.name) for plan in plans):
            return False
        return step < SubStep.NODE_SHUTDOWN or all([await self._run.resume_state.runs(plan.name) for plan in plans])

    async def _run_step(self, plan: NodePlan, step: SubStep, *, resuming: bool) -> None:
        context, task_id = self._context, self._task.id
        ctx = self._run.step_context(plan, step)
        await context.journal.begin_step(task_id, plan.name, step, context.clock.now(), kept=ctx.other_program)
        row = self._run.rows[plan.name, step]
        begin = row.begin if self._run.downtime is None or row.status is StepStatus.RUNNING else context.clock.now()
        self._run.rows[plan.name, step] = replace(row, status=StepStatus.RUNNING, begin=begin)
        try:
            self._observer(Event("begun", plan.name, step))
            outcome = await self._act(ctx, step, resuming=resuming)
        except (FencedError, StoreError, AbortedError, RejectedError, SuspendedError):
            raise
        except ShardliftError as error:
            if await self._is_unreachable(error):
                raise
            await self._journal_failure(plan.name, step, error, await self._log_of(ctx, step))
            raise Stop(plan.name, step, error.message) from None
        except Exception as error:  # noqa: BLE001  (whatever breaks, the task must end FAILED and say so)
            _log.exception("sub-step broke", task=task_id, node=plan.name, step=step.title)
            ours = ShardliftError(
                f"an error in Shardlift itself: {type(error).__name__}: {error}",
                remedy="see the log of `shardlift serve`, report it, then retry",
            )
            await self._journal_failure(plan.name, step, ours, {})
            raise Stop(plan.name, step, ours.message) from None
        self._observer(Event("acted", plan.name, step))
        await self._journal_success(plan.name, step, outcome)
        self._observer(Event("journaled", plan.name, step))

    async def _act(self, ctx: StepContext, step: SubStep, *, resuming: bool) -> Outcome:
        if self._run.downtime is None:  # its sub-steps know themselves what to repeat or leave out
            if resuming:
                await self._repeat_checks(ctx, step)
            if skipped := await self._run.retry(lambda: self._run.resume_state.nothing_to_protect(ctx.node.name, step)):
                return skipped
        return await self._run.retry(lambda: self._steps[step](ctx))

    async def _is_unreachable(self, error: ShardliftError) -> bool:
        """Whether to try later instead of failing: a host reboots, or this process cannot reach it or the cluster."""
        silenced = self._run.downtime is not None and (
            self._run.downtime.rolls_back or self._run.downtime.begun(SubStep.NODE_SHUTDOWN) is not None
        )
        if isinstance(error, StepFailedError) and not silenced:  # it may have waited for a silent cluster
            try:
                await self._context.engine.nodes()
            except EngineError as silence:
                error = silence
        away = isinstance(error, HostUnreachableError)
        if self._try_later is None or not (away or (isinstance(error, EngineError) and error.status is None)):
            return False
        stopped = away and any(
            self._run.rows[name, SubStep.NODE_SHUTDOWN].status in {StepStatus.RUNNING, StepStatus.SUCCESS}
            and not self._run.done(name, SubStep.NODE_START)
            for name in self._task.total
        )
        aborting = (await self._context.journal.control(self._task.id)).aborting
        return (stopped or not aborting) and self._try_later(stopped=stopped)

    async def _repeat_checks(self, ctx: StepContext, step: SubStep) -> None:
        """Before a node stops, repeat what an earlier run checked, perhaps hours ago. Not if the node is down."""
        if not SubStep.SAFETY_CHECK < step <= SubStep.NODE_SHUTDOWN:
            return
        if await self._run.retry(lambda: ctx.hosts.process(ctx.node)) is None:
            return
        if await self._run.retry(lambda: self._run.resume_state.stopped_meanwhile(ctx.node.name)):
            return
        alone = not ctx.also_away
        if alone:  # if someone has started the node again, its replicas cannot return while this setting holds
            await self._run.retry(lambda: self._run.undo_log.restore(key=ALLOCATION_ENABLE))
        await self._run.retry(lambda: self._steps[SubStep.SAFETY_CHECK](ctx))
        if alone and step > SubStep.ALLOCATION_HOLD:
            await self._run.retry(lambda: self._steps[SubStep.ALLOCATION_HOLD](ctx))
        if step > SubStep.TRAFFIC_REMOVAL:
            # The load balancer may have restarted since, and forgotten what Shardlift changed.
            await self._run.retry(lambda: self._steps[SubStep.TRAFFIC_REMOVAL](ctx))

    async def _journal_success(self, node: str, step: SubStep, outcome: Outcome) -> None:
        if is_last(self._run.rows, node, step):
            await self._end.last.keep_open(node, self._context.clock.now())
            self._run.rows[node, step] = replace(self._run.rows[node, step], status=StepStatus.SUCCESS)
        else:
            await self._end_step(node, step, StepStatus.SUCCESS, outcome)

    async def _journal_failure(
        self, node: str, step: SubStep, error: ShardliftError, more: Mapping[str, object]
    ) -> None:
        desc, evidence = failure_report(error, more)
        _log.warning("sub-step failed", task=self._task.id, node=node, step=step.title, error=error.message)
        outcome = Outcome(f"{desc}{'' if self._run.downtime else self._run.resume_state.remedy(node, step)}", evidence)
        await self._end_step(node, step, StepStatus.FAILED, outcome)

    async def _end_step(self, node: str, step: SubStep, status: StepStatus, outcome: Outcome) -> None:
        at, desc, evidence = self._context.clock.now(), outcome.desc, outcome.evidence
        await self._context.journal.end_step(
            self._task.id, node, step, status=status, desc=desc, evidence=evidence, at=at
        )
        old = self._run.rows[node, step]
        self._run.rows[node, step] = StepRow(
            old.task_id, node, step, old.name, status, desc, old.attempts + 1, old.begin or at, at, evidence
        )

    async def _log_of(self, ctx: StepContext, step: SubStep) -> dict[str, object]:
        """Return the end of the engine's log, as evidence for a sub-step in which the process stops or starts."""
        if not SubStep.NODE_SHUTDOWN <= step <= SubStep.CLUSTER_REJOIN:
            return {}
        try:
            return {"log": list(await ctx.hosts.log_tail(ctx.node))}
        except DriverError as error:
            return {"log": [error.message]}
