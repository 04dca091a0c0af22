"""State that the executor, the sub-steps and the final cleanup share during one run of a task."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

import structlog

from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.execution.access_wait import AccessWait
from shardlift.execution.cluster_settings import apply_task_settings
from shardlift.execution.context import ClusterContext, StepContext
from shardlift.execution.fresh_snapshots import FreshSnapshots
from shardlift.execution.host_work.host_command import get_host_command_progress
from shardlift.execution.last_step import index_step_rows
from shardlift.execution.nodes.resume_state import ResumeState
from shardlift.execution.program_output import StepOutput
from shardlift.execution.task_snapshots import TaskSnapshots
from shardlift.execution.undo_log import UndoLog
from shardlift.execution.upgrade_periods import UpgradePeriodRecorder
from shardlift.model import EXCLUDE_NAME, NodePlan, StepStatus, SubStep, Task, TaskKind, Wait, WaitKind
from shardlift.store.journal import TaskControlState
from shardlift.timing.deadlines import Deadline

_log = structlog.get_logger(__name__)
_ENGINE_ATTEMPTS = 5
_ENGINE_PAUSE_FIRST_S = 0.5
_MEMBER_POLL_INTERVAL_S = 2.0
# After this much work, an error is unrelated to the previous one. That holds only within `drain_timeout_s`, because
# each attempt restarts the sub-step's own timeouts.
_RETRY_RESET_S = 600.0
_COUNT_INTERVAL_S = 300.0  # a recovery can take hours, and only its byte count shows progress


class StopRun(Exception):  # noqa: N818  (control flow, not a program error)
    """Raised to end the run after a sub-step's failure has been recorded in the journal."""

    def __init__(self, node: str, step: SubStep, message: str) -> None:
        super().__init__(message)
        self.node = node
        self.step = step
        self.message = message


class TaskRun:
    """The shared state of one run of a task.

    `rows` mirrors the journal. `relocated` is set once a node's address has changed. `batch` is the current batch.
    """

    def __init__(self, context: ClusterContext, task: Task) -> None:
        self.context = context
        self.task = task
        self.undo_log = UndoLog(context.journal, context.engine, task.id, task.plan.removable_settings)
        description = f"Before the upgrade to {context.image.reference}"
        repository = task.plan.snapshot.repository if task.plan.snapshot else ""
        fresh = FreshSnapshots(
            context.snapshots, context.engine, context.clock, context.settings, task.id, description, repository
        )
        self.snapshots = TaskSnapshots(fresh, context.journal, context.cluster, task)
        self.upgrade_periods = UpgradePeriodRecorder(context, task, self.undo_log, self.snapshots)
        self.rows = index_step_rows(task)
        self.resume_state = ResumeState(
            task.id,
            context.cluster,
            context.hosts,
            context.engine,
            context.journal,
            self.rows,
            context.image,
            task.policy.is_operator_managed,
        )
        self._also_down = {
            node.name: frozenset(other.name for other in batch if other is not node) | node.stopped_spares
            for batch in task.plan.batches
            for node in batch
        }
        self._batches = tuple(frozenset(node.name for node in batch) for batch in task.plan.batches)
        self._batch_index = {name: number for number, batch in enumerate(self._batches) for name in batch}
        self.relocated = False
        self.batch: tuple[NodePlan, ...] = ()
        self.access_wait = AccessWait(context, task, self.list_stopped_nodes)
        self._unfinished_at_start = task.current
        self._since_ms = int(task.created_at.timestamp() * 1000)
        self._count_at_s = context.clock.elapsed_s() + _COUNT_INTERVAL_S

    async def retry[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, retrying with exponential backoff on EngineError.

        Sub-steps are safe to repeat, and node outages are usually brief.
        """
        clock = self.context.clock
        failed = 0
        resets_until_s = clock.elapsed_s() + self.context.settings.drain_timeout_s
        while True:  # until success or too many failures
            if failed:
                await self.access_wait.wait()
            start_s = clock.elapsed_s()
            try:
                return await self._repeat_until_members_respond(work)
            except UnresponsiveMemberError:
                raise
            except EngineError as error:
                failed = 1 if start_s + _RETRY_RESET_S < clock.elapsed_s() < resets_until_s else failed + 1
                if failed == _ENGINE_ATTEMPTS:
                    raise
                _log.info("the cluster did not respond, retrying", task=self.task.id, error=error.message)
            await clock.sleep(_ENGINE_PAUSE_FIRST_S * 2 ** (failed - 1))

    async def _repeat_until_members_respond[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Repeat `work` while it needs an unresponsive member, until `safety_timeout_s` or an abort."""
        context = self.context
        deadline = None
        resets_until_s = context.clock.elapsed_s() + context.settings.drain_timeout_s
        while True:
            start_s = context.clock.elapsed_s()
            try:
                return await work()
            except UnresponsiveMemberError as error:
                if deadline is None or start_s + _RETRY_RESET_S < context.clock.elapsed_s() < resets_until_s:
                    deadline = Deadline(context.settings.safety_timeout_s, context.clock.elapsed_s)
                if deadline.has_expired() or await self.is_aborting():
                    raise
                await self._wait_for_members(error, deadline)

    async def _wait_for_members(self, error: UnresponsiveMemberError, deadline: Deadline) -> None:
        context = self.context
        await context.journal.record_wait(self.task.id, Wait(WaitKind.OTHER, error.wait_reason))
        with suppress(EngineError):  # the repeated work handles it
            while not (deadline.has_expired() or await self.is_aborting()):
                await context.clock.sleep(_MEMBER_POLL_INTERVAL_S)
                if error.names.isdisjoint((await context.engine.fetch_members()).unresponsive_names):
                    break
        await context.journal.record_wait(self.task.id, None)

    async def is_aborting(self) -> bool:
        return (await self.context.journal.load_control_state(self.task.id)).aborting

    def list_stopped_nodes(self) -> list[str]:
        """Return the nodes that the task may have stopped, and that have not rejoined."""
        return [
            name
            for name in [plan.name for plan in self.batch] or self._unfinished_at_start
            if self.rows[name, SubStep.NODE_SHUTDOWN].status in {StepStatus.RUNNING, StepStatus.SUCCESS}
            or self.resume_state.has_replacement_started(name)
            if not self.is_step_done(name, SubStep.CLUSTER_REJOIN)
        ]

    async def reopen_batch(self) -> None:
        """Send the running nodes of the batch back to sub-step 0, and let them serve clients until their next stop."""
        running = [plan.name for plan in self.batch if await self.resume_state.is_node_running(plan.name)]
        await self.resume_state.reopen_steps(
            [name for name in running if not self.is_step_done(name, SubStep.NODE_SHUTDOWN)], self.batch
        )
        await self.context.load_balancer.restore_all_nodes()

    def split_batch(self) -> None:
        """Let the nodes of the current batch stop one at a time, for the rest of this run."""
        self._also_down |= {plan.name: plan.stopped_spares for plan in self.batch}

    def is_split(self, batch: tuple[NodePlan, ...]) -> bool:
        return all(self._also_down[plan.name] == plan.stopped_spares for plan in batch)

    async def apply_cluster_settings(self) -> None:
        """Apply the cluster settings that stay in effect for the duration of the task."""
        await apply_task_settings(self.undo_log, self.context.engine, self.task.plan)
        canary = next((node for node in self.task.plan.nodes if node.canary and node.drained), None)
        if canary is None or (await self.context.journal.load_control_state(self.task.id)).approved:
            return
        if self.is_step_done(canary.name, SubStep.DATA_MIGRATION) and not self.is_step_done(
            canary.name, SubStep.CLUSTER_REJOIN
        ):
            # If the task failed before the canary was changed, Shardlift removed the exclusion with all other settings.
            await self.undo_log.add_list_item(EXCLUDE_NAME, canary.name)

    def list_finished_nodes(self) -> list[str]:
        return [name for name in self.task.total if self.is_step_done(name, SubStep.TASK_STATUS_UPDATE)]

    def is_step_done(self, node: str, step: SubStep) -> bool:
        return self.rows[node, step].status is StepStatus.SUCCESS

    async def record_recoveries(self, node: str | None = None) -> None:
        """Update the statistics, for a node's indices or for all.

        They never fail a task, because one slow node is enough to delay this request.
        """
        engine = self.context.engine
        try:
            recoveries = await (engine.fetch_recoveries() if node is None else engine.fetch_recoveries_on_node(node))
        except EngineError:
            return
        recent = [(recovery.key, recovery.bytes) for recovery in recoveries if recovery.started_at_ms >= self._since_ms]
        if recent:
            await self.context.journal.record_shard_recovery_bytes(self.task.id, recent)

    async def record_node_address(self, plan: NodePlan, address: str) -> None:
        cluster = replace(self.context.cluster, access=await self.context.journal.load_access())
        moved = self.context.with_node_address(cluster, plan.name, address, plan.host)
        await self.context.journal.record_node_move(moved.get_node(plan.name), moved.access)
        self.relocated = True

    def create_context(self, plan: NodePlan, step: SubStep, must_finish: Callable[[], bool]) -> StepContext:
        context = self.context
        task_id = self.task.id

        async def report_progress(progress: Mapping[str, object]) -> None:
            await context.journal.record_progress(task_id, plan.name, step, progress)
            if "shards_left" in progress and context.clock.elapsed_s() >= self._count_at_s:
                self._count_at_s = context.clock.elapsed_s() + _COUNT_INTERVAL_S
                await self.record_recoveries()

        async def load_control() -> TaskControlState:
            current = await context.journal.load_control_state(task_id)
            return replace(current, aborting=False) if must_finish() and step <= SubStep.NODE_SHUTDOWN else current

        row = self.rows[plan.name, step]
        return StepContext(
            task_id=task_id,
            cluster=context.cluster,
            node=context.cluster.get_node(plan.name),
            plan=plan,
            strategy=self.task.strategy,
            rule_options=self.task.plan.rule_options,
            image=context.image,
            settings=context.settings,
            clock=context.clock,
            engine=context.engine,
            hosts=context.hosts,
            undo_log=self.undo_log,
            load_balancer=context.load_balancer,
            dependent_units=context.dependent_units,
            get_evidence=lambda earlier: self.rows[plan.name, earlier].evidence,
            report=report_progress,
            count_recoveries=self.record_recoveries,
            control=load_control,
            check_lease=context.journal.lease.check,
            relocate=partial(self.record_node_address, plan),
            wait_for_access=self.access_wait.wait,
            record_join=partial(self.access_wait.record_join, plan),
            read_host_command=context.read_host_command,
            output=StepOutput(context.outputs, task_id, plan.name, step),
            snapshots=self.snapshots,
            policy=self.task.policy,
            also_down=self._also_down[plan.name],
            host_command_progress=get_host_command_progress(row.progress),
            approval_wait=row.waits if row.waits is not None and row.waits.is_for_canary else None,
            starts_first=self.task.plan.starts_first or (),
            is_restart=self.task.kind is TaskKind.REBOOTING,
            has_policies=self.task.plan.policies is not None,
            upgraded_batches=self._batches[: self._batch_index[plan.name]],
        )
