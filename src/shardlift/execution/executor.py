"""The task executor, which takes every node of a plan through the 13 sub-steps in order.

Mode-specific behavior is in `procedures`. A task is resumed by running it again: the executor skips the sub-steps that
succeeded and restarts the next one, which first checks whether its work is already done. A crash therefore never
changes the order or repeats an effect on a host (invariant 1). The journal accepts writes only from the process that
holds the cluster lease (invariant 2).
"""

from __future__ import annotations

import asyncio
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
    StepContext,
    StepFailedError,
    SuspendedError,
    failure_report,
)
from shardlift.execution.gates import NextNode
from shardlift.execution.last_step import is_last
from shardlift.execution.nodes.new_hosts import prepare_new_hosts, yet_to_move
from shardlift.execution.preparation import prepare_task, shown
from shardlift.execution.procedures import create_procedure
from shardlift.execution.task_end import TaskEnd
from shardlift.execution.task_run import NewExecutorNeededError, Stop, TaskRun
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import NodePlan, StepRow, StepStatus, SubStep, Task, TaskKind, TaskStatus, WaitKind
from shardlift.store.database import StoreError
from shardlift.text.remedy import advise

_log = structlog.get_logger(__name__)

T = TypeVar("T")


class TryLater(Protocol):
    """A callback that decides whether to retry later when the cluster or a host is unreachable.

    `stopped`: the task has stopped an engine, and the host is not responding.
    """

    def __call__(self, *, stopped: bool) -> bool: ...


@dataclass(frozen=True, slots=True)
class Event:
    """A sub-step lifecycle event. `what` is `begun`, `acted` (done, but not yet in the journal) or `journaled`."""

    what: str
    node: str
    order: SubStep


class Executor:
    """Runs one task to completion, unless it is canceled or loses its cluster lease or the database.

    `observer` receives every event. Tests crash the process there, and the simulator fails sub-steps by raising at
    `begun`.
    `try_later` decides whether to continue later, possibly in another process, if the cluster or a host is unreachable.
    """

    def __init__(
        self, context: ClusterContext, task: Task, observer: Callable[[Event], None], try_later: TryLater
    ) -> None:
        self._context = context
        self._task = task
        self._observer = observer
        self._try_later = try_later
        self._run = TaskRun(context, task)
        self._procedure = create_procedure(self._run)
        self._end = TaskEnd(self._procedure)
        self._resuming = True
        self._at_work: list[str] = []

    async def run(self) -> TaskStatus:
        """Run the task and return its final status, or RUNNING if it is suspended between two nodes.

        Raises FencedError, StoreError, CancelledError, NewExecutorNeededError, or a cluster or host error. The journal
        then records where to continue.
        """
        failed = next((row for row in self._task.steps if row.status is StepStatus.FAILED), None)
        try:
            self._unless_rejected()
            if failed is not None:
                # The process crashed after the sub-step failed, but before the task ended.
                return await self._end.fail(Stop(failed.node, SubStep(failed.order), failed.desc))
            if self._task.to_prepare is not None:
                await self._before_steps(self._prepare_first)
            for number, batch in enumerate(self._task.plan.batches):
                await self._wait_for_gates(batch)
                if number == 0:
                    await self._begin_work()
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
        """Raise RejectedError if the canary was rejected, possibly while no process was running the task.

        The canary does not need to be up to be rejected.
        """
        if self._task.rejected and not self._task.aborting:
            raise RejectedError("an operator rejected the canary")

    async def _prepare_first(self) -> None:
        """Run the preparation that the request could not wait for.

        This happens before gates and maintenance windows are checked, and changes no settings.
        """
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
        if self._run.rows[first, SubStep.DATA_MIGRATION].begin:  # an earlier attempt failed here
            await context.journal.returned(self._task.id, first)
        await context.journal.prepared(self._task.id)

    async def _begin_work(self) -> None:
        """Mark the task as active and prepare it.

        If it was waiting for an unreachable cluster or host, that wait reason stays until all of them respond.
        """
        journal, waits = self._context.journal, self._task.between_nodes
        silent = not self._task.at_rest and waits is not None and waits.kind is WaitKind.OTHER
        if not silent:
            await journal.mark_active(self._task.id)
        await self._before_steps(self._prepare)
        if silent:
            await journal.waiting(self._task.id, None)

    async def _wait_for_gates(self, batch: tuple[NodePlan, ...]) -> None:
        """Wait until the batch is allowed to start. A batch that has already started does not wait."""
        if not self._run.resume_state.untouched(batch) or not self._procedure.waits_for_gates:
            return
        node = batch[0]
        try:
            await NextNode(self._context, self._task).allowed(node.name)
        except StepFailedError as error:
            if await self._is_unreachable(error):
                raise
            # Fail the node's first sub-step, so that a retry starts there and checks the gates again.
            await self._fail_before(node.name, SubStep.DATA_MIGRATION, error)

    async def _prepare(self) -> None:
        if all(row.status is StepStatus.SUCCESS for row in self._run.rows.values()):
            return
        await self._procedure.hold_cluster()
        if self._task.policy.operated:  # the operator or the host command downloads the release
            return
        hosts = self._context.hosts
        if hosts.inspects:
            await self._run.undo_log.begin_on_hosts()
        if self._task.kind is not TaskKind.REBOOTING and self._procedure.installs_image:
            await hosts.prepare(self._context.image)
        # Once work on a node has started, it may be down. Sub-step 5 of each node updates its new host.
        if all(row.status is StepStatus.WAITING for row in self._run.rows.values()):
            await self._prepare_moves(yet_to_move(self._context, self._task))

    async def _prepare_moves(self, plans: Sequence[NodePlan]) -> None:
        """Prepare all new hosts. If a host cannot take its node, fail that node's first sub-step."""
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
            ].begin:  # an earlier attempt failed here, and this node is not next
                await self._context.journal.returned(self._task.id, plan.name)
        for plan in plans:
            if plan.host is not None and plan.host.model:  # nothing is left to do on the dead host
                await self._run.relocate(plan, plan.host.address)
                raise NewExecutorNeededError

    async def _before_steps(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run an operation between sub-steps, and record any failure against the next sub-step."""
        try:
            return await work()
        except (EngineError, DriverError) as error:
            if await self._is_unreachable(error):
                raise
            row = next(row for row in self._run.rows.values() if row.status is not StepStatus.SUCCESS)
            await self._fail_before(row.node, SubStep(row.order), error)

    async def _fail_before(self, node: str, step: SubStep, error: ShardliftError) -> NoReturn:
        """Fail a sub-step that could not be started.

        The journal still records a start time. Otherwise it would look as if the task never reached the node.
        """
        await self._context.journal.begin_step(self._task.id, node, step, self._context.clock.now())
        await self._journal_failure(node, step, error, {})
        raise Stop(node, step, error.message) from None

    async def _upgrade(self, batch: tuple[NodePlan, ...]) -> None:
        """Run the sub-steps for all nodes of the batch in lockstep.

        No node stops until all of them are allowed to, and all boot at the same time. Nodes that are already down after
        a crash or failure are brought back before the others continue.
        """
        groups = await self._before_steps(lambda: self._run.retry(lambda: self._procedure.resume(batch)))
        for number, group in enumerate(groups):
            self._resuming = self._resuming or number > 0
            await self._run_steps(group)
        for plan in batch:
            await self._context.journal.node_switched(plan.node_id, self._context.image.id, plan.to_zone)

    async def _run_steps(self, group: tuple[NodePlan, ...]) -> None:
        self._at_work = [plan.name for plan in group]
        for step in SubStep:
            todo = [plan for plan in group if not self._run.done(plan.name, step)]
            if not todo:
                continue
            may_abort = await self._before_steps(partial(self._procedure.may_abort_before, todo, step))
            if may_abort and (await self._context.journal.control(self._task.id)).aborting:
                raise AbortedError("an operator aborted the task")
            resuming, self._resuming = self._resuming, False
            for wave in self._procedure.split_into_waves(step, todo):
                await self._run_at_once(wave, step, resuming=resuming)
            if self._run.relocated:
                raise NewExecutorNeededError
        self._at_work = []

    async def _run_at_once(self, todo: list[NodePlan], step: SubStep, *, resuming: bool) -> None:
        """Run the sub-step on all nodes in parallel.

        Wait for all even if one fails, so that nothing is left running.
        """
        if len(todo) == 1:
            await self._run_step(todo[0], step, resuming=resuming)
            return
        ends = await asyncio.gather(
            *(self._run_step(plan, step, resuming=resuming) for plan in todo), return_exceptions=True
        )
        errors = [end for end in ends if isinstance(end, BaseException)]
        # Losing the cluster lease or the database takes precedence over a failed sub-step.
        for error in sorted(errors, key=lambda one: isinstance(one, Stop)):
            raise error

    async def _run_step(self, plan: NodePlan, step: SubStep, *, resuming: bool) -> None:
        context, task_id = self._context, self._task.id
        ctx = self._procedure.create_context(plan, step)
        await context.journal.begin_step(task_id, plan.name, step, context.clock.now(), kept=ctx.inherited_progress)
        row = self._run.rows[plan.name, step]
        begin = self._procedure.get_start_time(row)
        self._run.rows[plan.name, step] = replace(row, status=StepStatus.RUNNING, begin=begin)
        try:
            self._observer(Event("begun", plan.name, step))
            outcome = await self._procedure.run_step(ctx, step, resuming=resuming)
        except (FencedError, StoreError, AbortedError, RejectedError, SuspendedError):
            raise
        except ShardliftError as error:
            if await self._is_unreachable(error):
                raise
            await self._journal_failure(plan.name, step, error, await self._log_of(ctx, step))
            raise Stop(plan.name, step, error.message) from None
        except Exception as error:  # noqa: BLE001  (any error must fail the task and be reported)
            _log.exception("unexpected error in sub-step", task=task_id, node=plan.name, step=step.title)
            ours = ShardliftError(
                f"internal error in Shardlift: {type(error).__name__}: {error}",
                remedy=advise("check the log of `shardlift serve`, report the error, then try again"),
            )
            await self._journal_failure(plan.name, step, ours, {})
            raise Stop(plan.name, step, ours.message) from None
        self._observer(Event("acted", plan.name, step))
        await self._journal_success(plan.name, step, outcome)
        self._observer(Event("journaled", plan.name, step))

    async def _is_unreachable(self, error: ShardliftError) -> bool:
        """Return whether to retry later instead of failing, because the cluster or a host is unreachable.

        The host may be rebooting, or only this process may be unable to reach it.
        """
        if isinstance(error, StepFailedError) and not self._procedure.expects_no_response:  # it may have timed out
            try:
                await self._context.engine.nodes()
            except EngineError as silence:
                error = silence
        away = isinstance(error, HostUnreachableError)
        if not (away or (isinstance(error, EngineError) and error.status is None)):
            return False
        stopped = away and any(
            self._run.rows[name, SubStep.NODE_SHUTDOWN].status in {StepStatus.RUNNING, StepStatus.SUCCESS}
            and not self._run.done(name, SubStep.NODE_START)
            for name in self._task.total
        )
        aborting = (await self._context.journal.control(self._task.id)).aborting
        return (stopped or not aborting) and self._try_later(stopped=stopped)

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
        outcome = Outcome(desc + self._procedure.advise_after_failure(node, step), evidence)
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
