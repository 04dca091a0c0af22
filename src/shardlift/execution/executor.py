"""The task executor, which takes every node of a plan through the 13 sub-steps in order.

Mode-specific behavior is in `procedures`. A task is resumed by running it again: the executor skips the sub-steps that
succeeded and restarts the next one, which first checks whether its work is already done. A crash therefore never
changes the order or repeats an effect on a host (invariant 1). The journal accepts writes only from the process that
holds the cluster lease (invariant 2).
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn, Protocol

import structlog

from shardlift.errors import BusyError, DriverError, EngineError, FencedError, ShardliftError
from shardlift.execution.context import (
    AbortedError,
    ClusterContext,
    NewExecutorNeededError,
    RejectedError,
    StepContext,
    StepFailedError,
    StepResult,
    SuspendedError,
    build_failure_report,
)
from shardlift.execution.gates import NextNodeGate, require_start_allowed
from shardlift.execution.last_step import is_last_step
from shardlift.execution.nodes.absent_nodes import OutdatedChecksError
from shardlift.execution.nodes.new_hosts import list_pending_moves, prepare_new_hosts
from shardlift.execution.preparation import prepare_task, run_with_host_progress
from shardlift.execution.procedures import create_procedure
from shardlift.execution.running_snapshots import SnapshotFailedError
from shardlift.execution.snapshot_stage import SnapshotStage
from shardlift.execution.steps.safety_check import SharedShardError
from shardlift.execution.task_claim import renew_claim
from shardlift.execution.task_completion import TaskFinisher
from shardlift.execution.task_run import StopRun, TaskRun
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import AgentMismatchError, HostUnreachableError
from shardlift.messages.remedy import advise
from shardlift.model import NodePlan, StepRow, StepStatus, SubStep, Task, TaskKind, TaskStatus, WaitKind
from shardlift.model.wait import HOST_UNREACHABLE
from shardlift.store.database import StoreError
from shardlift.store.journal import TaskControlState

_log = structlog.get_logger(__name__)
_LOGINS_FAIL = "the nodes reject Shardlift's credentials, so they have no master or the credentials are invalid"

# These end a sub-step without failing it.
_INTERRUPTIONS = (
    FencedError,
    StoreError,
    AbortedError,
    RejectedError,
    SuspendedError,
    NewExecutorNeededError,
    OutdatedChecksError,
    SharedShardError,
)


class DeferCallback(Protocol):
    """A callback that decides whether to retry later when the cluster or a host is unreachable.

    `stopped` is true if the task has stopped an engine and the host is not responding.
    """

    def __call__(self, *, stopped: bool) -> bool: ...


@dataclass(frozen=True, slots=True)
class StepEvent:
    """A sub-step lifecycle event. `kind` is `begun`, `acted` (done, but not yet in the journal) or `journaled`."""

    kind: str
    node: str
    order: SubStep


class Executor:
    """Runs one task to completion.

    The run ends early if it is canceled, or if it loses the cluster lease or access to the database.

    The `observer` callback receives every `StepEvent`. Tests use it to inject crashes, and the simulator fails a
    sub-step by raising an error on its `begun` event.

    The `try_later` callback is called if the cluster or a host is unreachable. It decides whether the task continues
    later, possibly in another process.
    """

    def __init__(
        self, context: ClusterContext, task: Task, observer: Callable[[StepEvent], None], try_later: DeferCallback
    ) -> None:
        self._context = context
        self._task = task
        self._observer = observer
        self._try_later = try_later
        self._run = TaskRun(context, task)
        self._procedure = create_procedure(self._run)
        self._finisher = TaskFinisher(self._procedure)
        self._resuming = True
        self._gate: NextNodeGate | None = None  # the check that the next batch has passed
        self._active_nodes: list[str] = []

    async def run(self) -> TaskStatus:
        """Run the task and return its final status, or RUNNING if it is suspended between two nodes.

        Raises FencedError, StoreError, CancelledError, NewExecutorNeededError, or a cluster or host error. The journal
        then records where to continue.
        """
        failed = next((row for row in self._task.steps if row.status is StepStatus.FAILED), None)
        await self._run.undo_log.record_claim(self._context.claim.key, self._context.claim.value)
        if self._context.hosts.inspects and not self._task.policy.is_operator_managed:
            await self._run.undo_log.record_prepared_hosts()
        try:
            self._raise_if_rejected()
            if failed is not None:
                # The process crashed after the sub-step failed, but before the task ended.
                return await self._finisher.fail(StopRun(failed.node, SubStep(failed.order), failed.desc))
            if self._task.to_prepare is not None:
                await self._run_between_steps(self._run_deferred_preparation)
            for number, batch in enumerate(self._task.plan.batches):
                await self._wait_for_gates(batch)
                if number == 0:
                    await self._run_snapshot_stage(batch)
                    await self._activate_task()
                await self._upgrade_batch(batch)
            return await self._finisher.succeed()
        except StopRun as stop:
            return await self._finisher.fail(stop)
        except AbortedError:
            return await self._finisher.abort(self._active_nodes)
        except RejectedError:
            return await self._finisher.start_rejection()
        except SuspendedError as suspended:
            return await self._finisher.suspend(suspended)

    def _raise_if_rejected(self) -> None:
        """Raise RejectedError if an operator has rejected the canary.

        An operator can do so even while the canary is down, or while no process is running the task.
        """
        if self._task.rejected:
            raise RejectedError("an operator rejected the canary")

    async def _run_deferred_preparation(self) -> None:
        """Prepare the hosts for a task whose client could not wait for the preparation.

        This runs before gates and maintenance windows are checked, and does not change any settings.
        """
        context = self._context
        first = self._task.total[0]
        if context.hosts.inspects:
            await self._run.undo_log.record_host_files()
        if await self._is_aborting():
            raise AbortedError("an operator aborted the task")
        try:
            await self._run.retry(lambda: prepare_task(context, self._task))
        except EngineError, DriverError, FencedError, StoreError, AbortedError:
            raise
        except ShardliftError as error:
            await self._fail_unstarted_step(first, SubStep.DATA_MIGRATION, error)
        if self._run.rows[first, SubStep.DATA_MIGRATION].begin:  # an earlier attempt failed here
            await context.journal.record_node_revert(self._task.id, first)
        await context.journal.mark_prepared(self._task.id)

    async def _run_snapshot_stage(self, batch: tuple[NodePlan, ...]) -> None:
        if self._task.plan.snapshot is None or not self._run.resume_state.is_batch_unstarted(batch):
            return
        stage = partial(SnapshotStage(self._run).run, partial(self._wait_for_gates, batch))
        try:
            await self._run_between_steps(stage)
        except (SnapshotFailedError, StepFailedError) as error:
            if await self._should_retry_later(error):
                raise
            await self._fail_unstarted_step(batch[0].name, SubStep.DATA_MIGRATION, error)

    async def _activate_task(self) -> None:
        """Mark the task as active, and prepare the cluster and its hosts.

        If the task was waiting for an unreachable cluster or host, it keeps that wait status until the cluster and all
        hosts respond.
        """
        journal = self._context.journal
        wait = self._task.between_nodes
        was_unreachable = not self._task.at_rest and wait is not None and wait.kind is WaitKind.OTHER
        if not was_unreachable:
            await journal.mark_active(self._task.id)
        await self._run_between_steps(self._prepare_cluster_and_hosts)
        if wait is not None and wait.evidence.get(HOST_UNREACHABLE):
            await self._run_between_steps(self._contact_interrupted_hosts)
        if was_unreachable:
            await journal.record_wait(self._task.id, None)

    async def _contact_interrupted_hosts(self) -> None:
        """Raise DriverError unless the hosts of all interrupted sub-steps respond, and have a usable agent."""
        replaces_dead_host = {plan.name for plan in self._task.plan.nodes if plan.host is not None and plan.host.model}
        interrupted = {row.node for row in self._task.steps if row.status is StepStatus.RUNNING} - replaces_dead_host
        await map_concurrently(sorted(interrupted), self._run.resume_state.is_node_running)

    async def _wait_for_gates(self, batch: tuple[NodePlan, ...]) -> None:
        """Wait until the batch is allowed to start. A batch that has already started does not wait."""
        if not self._run.resume_state.is_batch_unstarted(batch) or not self._procedure.waits_for_gates:
            return
        node = batch[0]
        self._gate = NextNodeGate(self._context, self._task, self._run.access_wait)
        try:
            await self._gate.wait_until_allowed(node.name)
        except StepFailedError as error:
            if await self._should_retry_later(error):
                raise
            # Fail the node's first sub-step, so that a retry starts there and checks the gates again.
            await self._fail_unstarted_step(node.name, SubStep.DATA_MIGRATION, error)

    def _admit_batch(self, control: TaskControlState) -> None:
        """Check the controls again as the batch starts, because a snapshot or download may have followed the gates."""
        if self._gate is not None:
            require_start_allowed(self._task.id, control, self._context.clock.now())
            if control.policy.gates not in {None, self._gate.gates}:
                raise NewExecutorNeededError
            self._gate = None

    async def _prepare_cluster_and_hosts(self) -> None:
        if all(row.status is StepStatus.SUCCESS for row in self._run.rows.values()):
            return
        await renew_claim(self._run)
        await self._run.retry(self._run.upgrade_periods.record_earlier_upgrade)
        await self._procedure.apply_cluster_settings()
        if self._task.policy.is_operator_managed:  # the operator or the host command downloads the release
            return
        hosts = self._context.hosts
        if hosts.inspects:
            await self._run.undo_log.record_host_files()
        if self._task.kind is not TaskKind.REBOOTING and self._procedure.installs_image:
            await hosts.prepare_image(self._context.image)
        # Once work on a node has started, it may be down. Sub-step 5 of each node updates its new host.
        if all(row.status is StepStatus.WAITING for row in self._run.rows.values()):
            await self._prepare_moves(list_pending_moves(self._context, self._task))

    async def _prepare_moves(self, plans: Sequence[NodePlan]) -> None:
        """Prepare all new hosts. If a host cannot take its node, fail that node's first sub-step."""
        work = prepare_new_hosts(self._context, self._run.undo_log, self._task, plans)
        errors = await (
            run_with_host_progress(self._context, self._task, work) if plans and self._context.hosts.inspects else work
        )
        for error in errors.values():
            if await self._should_retry_later(error):
                raise error
        for name, error in errors.items():
            with suppress(StopRun):
                await self._fail_unstarted_step(name, SubStep.DATA_MIGRATION, error)
        if errors:
            raise StopRun(
                next(iter(errors)), SubStep.DATA_MIGRATION, "; ".join(failure.message for failure in errors.values())
            )
        for plan in plans[1:]:
            if self._run.rows[
                plan.name, SubStep.DATA_MIGRATION
            ].begin:  # an earlier attempt failed here, and this node is not next
                await self._context.journal.record_node_revert(self._task.id, plan.name)
        for plan in plans:
            if plan.host is not None and plan.host.model:  # nothing is left to do on the dead host
                await self._run.record_node_address(plan, plan.host.address)
                raise NewExecutorNeededError

    async def _run_between_steps[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run an operation between sub-steps, and record any failure against the next sub-step."""
        try:
            return await work()
        except (EngineError, DriverError, BusyError) as error:
            if await self._should_retry_later(error):
                raise
            row = next(row for row in self._run.rows.values() if row.status is not StepStatus.SUCCESS)
            await self._fail_unstarted_step(row.node, SubStep(row.order), error)

    async def _fail_unstarted_step(self, node: str, step: SubStep, error: ShardliftError) -> NoReturn:
        """Fail a sub-step that could not be started.

        The journal still records a start time. Otherwise it would look as if the task never reached the node.
        """
        await self._record_failure(node, step, error, {}, is_unstarted=True)
        raise StopRun(node, step, error.message) from None

    async def _upgrade_batch(self, batch: tuple[NodePlan, ...]) -> None:
        """Run the sub-steps for all nodes of the batch in lockstep.

        No node stops until all of them are allowed to, and all boot at the same time. Nodes that are already down after
        a crash or failure are brought back before the others continue.
        """
        self._run.batch = batch
        while True:  # the safety check limits the wait for each absent node
            try:
                await self._run_batch_steps(batch)
                break
            except OutdatedChecksError:
                await self._run_between_steps(lambda: self._run.retry(self._run.reopen_batch))
            except SharedShardError:
                await self._run_between_steps(lambda: self._run.retry(self._run.reopen_batch))
                self._run.split_batch()
        for plan in batch:
            await self._context.journal.record_node_image(plan.node_id, self._context.image.id, plan.to_zone)

    async def _run_batch_steps(self, batch: tuple[NodePlan, ...]) -> None:
        groups = await self._run_between_steps(lambda: self._run.retry(lambda: self._procedure.resume(batch)))
        if self._run.is_split(batch):
            groups = tuple((plan,) for group in groups for plan in group)
        for number, group in enumerate(groups):
            self._resuming = self._resuming or number > 0
            await self._run_steps(group)

    async def _run_steps(self, group: tuple[NodePlan, ...]) -> None:
        self._active_nodes = [plan.name for plan in group]
        for step in SubStep:
            pending = [plan for plan in group if not self._run.is_step_done(plan.name, step)]
            if not pending:
                continue
            may_abort = await self._run_between_steps(partial(self._procedure.can_abort_before, pending, step))
            if may_abort and (await self._context.journal.load_control_state(self._task.id)).aborting:
                raise AbortedError("an operator aborted the task")
            if step in {SubStep.DATA_MIGRATION, SubStep.NODE_SHUTDOWN} and not self._procedure.is_downtime_expected:
                await self._run_between_steps(partial(renew_claim, self._run))
            resuming, self._resuming = self._resuming, False
            for wave in self._procedure.split_into_waves(step, pending):
                await self._run_step_in_parallel(wave, step, resuming=resuming)
            if self._run.relocated:
                raise NewExecutorNeededError
        self._active_nodes = []

    async def _run_step_in_parallel(self, pending: list[NodePlan], step: SubStep, *, resuming: bool) -> None:
        """Run the sub-step on all nodes in parallel.

        Wait for all even if one fails, so that nothing is left running.
        """
        if len(pending) == 1:
            await self._run_step(pending[0], step, resuming=resuming)
            return
        results = await asyncio.gather(
            *(self._run_step(plan, step, resuming=resuming) for plan in pending), return_exceptions=True
        )
        errors = [end for end in results if isinstance(end, BaseException)]
        # Losing the cluster lease or the database takes precedence over a failed sub-step, and that over a repetition.
        for error in sorted(errors, key=lambda end: (isinstance(end, OutdatedChecksError), isinstance(end, StopRun))):
            raise error

    async def _run_step(self, plan: NodePlan, step: SubStep, *, resuming: bool) -> None:
        context = self._context
        task_id = self._task.id
        ctx = self._procedure.create_context(plan, step)
        await self._run.upgrade_periods.record_step_start(plan, step)
        check = None if self._gate is None else self._admit_batch
        await context.journal.start_step(
            task_id, plan.name, step, context.clock.now(), inherited_progress=ctx.inherited_progress, check=check
        )
        row = self._run.rows[plan.name, step]
        begin = self._procedure.get_start_time(row)
        self._run.rows[plan.name, step] = replace(row, status=StepStatus.RUNNING, begin=begin)
        try:
            self._observer(StepEvent("begun", plan.name, step))
            outcome = await self._procedure.run_step(ctx, step, resuming=resuming)
        except _INTERRUPTIONS:
            raise
        except ShardliftError as error:
            if await self._should_retry_later(error):
                raise
            if isinstance(error, StepFailedError) and context.engine.logins.has_refusals:
                error.message += f" ({_LOGINS_FAIL})"
            await self._record_failure(plan.name, step, error, await self._fetch_log_evidence(ctx, step))
            raise StopRun(plan.name, step, error.message) from None
        except Exception as error:  # noqa: BLE001  (any error must fail the task and be reported)
            _log.exception("unexpected error in sub-step", task=task_id, node=plan.name, step=step.title)
            internal = ShardliftError(
                f"internal error in Shardlift: {type(error).__name__}: {error}",
                remedy=advise("check the log of `shardlift serve`, report the error, then try again"),
            )
            await self._record_failure(plan.name, step, internal, {})
            raise StopRun(plan.name, step, internal.message) from None
        self._observer(StepEvent("acted", plan.name, step))
        await self._record_success(plan.name, step, outcome)
        self._observer(StepEvent("journaled", plan.name, step))

    async def _should_retry_later(self, error: ShardliftError) -> bool:
        """Return whether the task should be retried later instead of failing with this error.

        An unreachable cluster or host qualifies. The host may just be rebooting, or another Shardlift process may be
        able to reach it. A refused host agent qualifies while a node is down, because only an agent can start it.
        """
        if isinstance(error, AgentMismatchError):
            return self._has_stopped_node() and not await self._is_aborting()
        may_have_timed_out = isinstance(error, StepFailedError | SnapshotFailedError)
        if may_have_timed_out and not self._procedure.is_downtime_expected:
            try:
                await self._context.engine.fetch_nodes()
            except EngineError as engine_error:
                error = engine_error
        host_down = isinstance(error, HostUnreachableError)
        if not (host_down or (isinstance(error, EngineError) and error.status is None)):
            return False
        stopped = host_down and self._has_stopped_node()
        return (stopped or not await self._is_aborting()) and self._try_later(stopped=stopped)

    def _has_stopped_node(self) -> bool:
        return any(
            self._run.rows[name, SubStep.NODE_SHUTDOWN].status in {StepStatus.RUNNING, StepStatus.SUCCESS}
            and not self._run.is_step_done(name, SubStep.NODE_START)
            for name in self._task.total
        )

    async def _is_aborting(self) -> bool:
        return (await self._context.journal.load_control_state(self._task.id)).aborting

    async def _record_success(self, node: str, step: SubStep, outcome: StepResult) -> None:
        if is_last_step(self._run.rows, node, step):
            await self._finisher.last_step.mark_work_done(node, self._context.clock.now())
            self._run.rows[node, step] = replace(self._run.rows[node, step], status=StepStatus.SUCCESS)
        else:
            await self._end_step(node, step, StepStatus.SUCCESS, outcome)

    async def _record_failure(
        self,
        node: str,
        step: SubStep,
        error: ShardliftError,
        extra: Mapping[str, object],
        *,
        is_unstarted: bool = False,
    ) -> None:
        desc, evidence = build_failure_report(error, extra)
        _log.warning("sub-step failed", task=self._task.id, node=node, step=step.title, error=error.message)
        outcome = StepResult(desc + self._procedure.get_failure_advice(node, step), evidence)
        await self._end_step(node, step, StepStatus.FAILED, outcome, is_unstarted=is_unstarted)

    async def _end_step(
        self, node: str, step: SubStep, status: StepStatus, outcome: StepResult, *, is_unstarted: bool = False
    ) -> None:
        at = self._context.clock.now()
        desc = outcome.desc
        evidence = outcome.evidence
        await self._context.journal.end_step(
            self._task.id, node, step, status=status, desc=desc, evidence=evidence, at=at, is_unstarted=is_unstarted
        )
        old = self._run.rows[node, step]
        self._run.rows[node, step] = StepRow(
            old.task_id, node, step, old.name, status, desc, old.attempts + 1, old.begin or at, at, evidence
        )

    async def _fetch_log_evidence(self, ctx: StepContext, step: SubStep) -> dict[str, object]:
        """Return the end of the engine's log, as evidence for a sub-step in which the process stops or starts."""
        if not SubStep.NODE_SHUTDOWN <= step <= SubStep.CLUSTER_REJOIN:
            return {}
        try:
            return {"log": list(await ctx.hosts.read_log_tail(ctx.node))}
        except DriverError as error:
            return {"log": [error.message]}
