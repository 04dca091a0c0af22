"""A recovery trial, in which the operator repairs failures and retries each action while it is still possible."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import REBALANCE, HookKind, Policy, StepStatus, Task, TaskStatus, TrafficHook, WaitKind
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator import snapshots
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from trials.faults import PIN, inject_fault
from trials.interceptors import TrialInterceptor
from trials.policies import SERIES
from trials.recovery.invariants import RecoveryInvariants
from trials.recovery.scenario import RecoveryScenario, RequestedAction
from trials.scenario import ScenarioFault
from trials.triggered_faults import TriggeredFaultTrial

_TRIAL_TIMEOUT_S = 3600.0
_POLL_INTERVAL_S = 8.0
_SETTLE_S = 15.0
_TRIES_MAX = 12
_STOP_REMEDY = "stop the node, which was started while it was partially upgraded"
_TIMEOUTS = {"safety_timeout_s": 60, "boot_timeout_s": 90, "rejoin_timeout_s": 90}
# Maximum durations of host operations. Concurrent faults can only occur while time passes.
_HOST_DURATIONS_S = {"host.keep release": 2.0, "host.keep data": 1.0, "host.switch": 12.0, "host.return": 12.0}
_CLIENT_FAULTS = frozenset(
    {"setting changed", "exclusion removed", "index created", "index deleted", "index pinned", "snapshot"}
)
_POST_UPGRADE_CHANGES = (
    ScenarioFault(0.0, "index created", "fresh", "0"),
    ScenarioFault(0.0, "index deleted", "index-1"),
    ScenarioFault(0.0, "setting changed", REBALANCE, "all"),
)


class _SlowInterceptor(TrialInterceptor):
    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        await super().after_call(call, where, effect=effect)
        if call in _HOST_DURATIONS_S:
            await self._process.clock.sleep(self._rng.uniform(0, _HOST_DURATIONS_S[call]))
            self._require_alive()


class RecoveryTrial(TriggeredFaultTrial):
    """A trial of rollbacks and rejections.

    Its outcome names the last task, such as `automatic rollback`, and whether it was aborted.
    """

    scenario: RecoveryScenario
    invariants: RecoveryInvariants
    interceptor_type = _SlowInterceptor

    def __init__(self, scenario: RecoveryScenario, home: Path, template: Path) -> None:
        super().__init__(scenario, home, template, (scenario.source, scenario.target), scenario.mishaps)
        self.settings = self.settings.model_copy(update=_TIMEOUTS)
        self.invariants = RecoveryInvariants(scenario, self.world, self.clock, self.path)
        self.invariants.on_violation = self.violation_event.set
        self.world.on_event = self.invariants.handle_event
        if scenario.broken:
            self.world.nodes[scenario.broken].fails_with = scenario.target.id
        self._refusals = 0  # refused requests to reject the canary
        self._active_faults = 0  # faults that are still in progress

    # Fault injection

    def _handle_commit(self) -> str:
        return self.invariants.check_commit()

    def _handle_step_end(self, event: StepEvent) -> str:
        self.invariants.log_event(f"-- {event.node} has done {event.order} {event.order.title}")
        return f"{self.invariants.action} {event.order}"

    async def _apply_fault(self, fault: ScenarioFault) -> None:
        task_id = self.invariants.task_id
        world = self.world
        world.advance()
        self._active_faults += 1
        if fault.kind == "abort":
            if self.scenario.canary:
                self.invariants.requested.add(RequestedAction.REJECTION)
            await self._send_request("abort the task", lambda service: service.abort(task_id))
        elif fault.kind == "pause":
            await self._send_request("pause the task", lambda service: service.pause(task_id))
        elif fault.kind == "finalize":
            await self._request_action(RequestedAction.FINALIZE)
        elif fault.kind not in _CLIENT_FAULTS or (
            world.elected is not None and world.nodes[world.elected].is_active_member
        ):
            await inject_fault(self, fault)
        self._active_faults -= 1

    # Simulated operator

    async def _run_scenario(self, service: Service) -> str:
        if self.scenario.hooked:
            hooks = HookStore(service.store.database, Encryption(self.settings.master_key_path))
            await hooks.write(self.cluster.id, TrafficHook(HookKind.COMMAND, argv=("simulated",)))
        self._run_in_background(self.supervise_processes())
        for action in self.scenario.wishes:
            await self._request_until_accepted(action)
            if not self.invariants.task_id:
                return "refused"
            await self._drive_to_completion(service)
        await self._stop_faults_and_clean_up(service)
        if self.invariants.violations:
            return "broken"
        task = await service.load_task(self.invariants.task_id)
        self.invariants.check_final_cluster_state(task, await service.load_cluster(self.cluster.id))
        name = f"automatic {self.invariants.action}" if task.plan.automatic else str(self.invariants.action)
        return name if task.status is TaskStatus.SUCCESS else f"aborted {name}"

    @property
    def _is_upgraded(self) -> bool:
        """Whether an upgrade still stands, for example because another operator finalized it before the rollback."""
        has_target = all(node.version == self.scenario.target.version for node in self.world.nodes.values())
        return has_target and self.invariants.status is TaskStatus.SUCCESS

    @property
    def _should_continue(self) -> bool:
        return not self.invariants.violations and self.clock.elapsed_s() < _TRIAL_TIMEOUT_S * self.time_factor

    async def _request_until_accepted(self, action: RequestedAction) -> None:
        """Repeat a request until it is accepted.

        If there is no rollback data, a rollback or finalize request is sent only once, and Shardlift must refuse it.
        """
        invariants = self.invariants
        before = self.invariants.task_id
        if action is RequestedAction.UPGRADE and (invariants.kept is not None or self._is_upgraded):
            return
        for tries in range(_TRIES_MAX):
            if tries == _TRIES_MAX // 2 and self._ailments is not None:  # a refusal is correct while they last
                await self._ailments
            impossible = action in {RequestedAction.ROLLBACK, RequestedAction.FINALIZE} and invariants.kept is None
            if await self._request_action(action) and impossible:
                invariants.report_violation(f"Shardlift accepts a {action} without rollback data")
            accepted = invariants.kept is None if action is RequestedAction.FINALIZE else invariants.task_id != before
            if impossible or accepted or not self._should_continue:
                return
            await self._repair_hosts(start=action is not RequestedAction.ROLLBACK or self.scenario.meddles)
        invariants.report_violation(f"Shardlift refuses the {action} for ever")

    async def _request_action(self, action: RequestedAction) -> bool:
        """Send one request and return whether it was accepted."""
        scenario = self.scenario
        task_id = self.invariants.task_id
        policy = Policy(canary=scenario.canary, downtime=not scenario.canary)
        strategy = scenario.strategy if scenario.canary else None
        upgrade = UpgradeRequest(self.cluster.id, scenario.target.id, strategy=strategy, policy=policy)

        async def request(service: Service) -> object:
            if action is RequestedAction.RESTART:
                return await service.start_move(RestartRequest(self.cluster.id, policy=policy))
            if action is RequestedAction.UPGRADE or action is RequestedAction.REJECTION:
                return await service.upgrade(upgrade)
            end: Callable[[Task], Awaitable[object]]
            end = service.rollbacks.rollback if action is RequestedAction.ROLLBACK else service.rollbacks.finalize
            return await end(await service.load_task(task_id))

        requested = RequestedAction.UPGRADE if action is RequestedAction.REJECTION else action
        self.invariants.requested.add(requested)
        return await self._send_request(str(requested), request) is not None

    async def _drive_to_completion(self, service: Service) -> None:
        """Simulate the operator until the latest task succeeds.

        This also returns if the task was aborted and has left the cluster in working order.
        """
        invariants = self.invariants
        failures = 0
        used = self.invariants.status is not TaskStatus.RUNNING
        while self._should_continue and invariants.status is not TaskStatus.SUCCESS:
            if invariants.status is TaskStatus.RUNNING:
                if self.scenario.canary or invariants.query_first_row("SELECT 1 FROM task WHERE paused"):
                    await self._resume_or_reject(await service.load_task(invariants.task_id))
                await self._sleep(_POLL_INTERVAL_S)
                continue
            task = await service.load_task(invariants.task_id)
            failures += 1
            if task.aborting and (not invariants.changed or invariants.action is RequestedAction.RESTART):
                return
            if failures > _TRIES_MAX:
                invariants.report_violation(f"the {invariants.action} fails for ever: {task.fail_message}")
            await self._retry_or_roll_back(task, failures)
        if not used and invariants.action is RequestedAction.UPGRADE and invariants.kept is not None:
            await self._modify_upgraded_cluster()

    async def _resume_or_reject(self, task: Task) -> None:
        if task.status is not TaskStatus.RUNNING or task.aborting:
            return
        if task.paused:
            await self._send_request("resume the task", lambda service: service.resume(task.id))
        elif task.waits and task.waits.kind is WaitKind.APPROVAL:
            self.invariants.requested.add(RequestedAction.REJECTION)
            if self.aborts_at_canary:
                await self._send_request("abort the task", lambda service: service.abort(task.id))
                return
            if await self._send_request("reject the canary", lambda service: service.reject(task.id)) is not None:
                return
            await self._repair_hosts(start=True)
            self._refusals += 1
            if self._refusals >= _TRIES_MAX or self.world.list_node_copies(task.plan.nodes[0].name):
                self.invariants.canary.permit_shards()
                await self._send_request("approve the canary", lambda service: service.approve(task.id))

    async def _retry_or_roll_back(self, task: Task, failures: int) -> None:
        """Retry a failed task or roll back. The operator also tries a rollback after every third failure."""
        invariants = self.invariants
        scenario = self.scenario
        self.retries += 1
        is_unavoidable = self.series is not None and self.series.handle_failed_task(task)
        self._handle_failure(f"the {invariants.action}", task.fail_message or "")
        if scenario.must_succeed and not is_unavoidable:
            invariants.report_violation(f"the {invariants.action} fails instead of waiting: {task.fail_message}")
        if not task.aborting and not any(row.status is StepStatus.FAILED for row in task.steps):
            invariants.report_violation(f"the {invariants.action} has failed, but none of its sub-steps")
        gives_up = (scenario.gives_up and invariants.action is RequestedAction.UPGRADE) or failures % 3 == 0
        if invariants.changed and (task.aborting or gives_up):
            await self._request_until_accepted(RequestedAction.ROLLBACK)
        else:
            await self._repair_hosts(start=scenario.meddles or not invariants.changed)
            if failures > _TRIES_MAX // 2:  # plain retries come first, because they test more of Shardlift
                self._stop_nodes_as_advised(task)
            await self._send_request("retry the task", lambda service: service.retry(task.id))

    def _stop_nodes_as_advised(self, task: Task) -> None:
        """Follow the remedy for a half-upgraded node whose only shard copies cannot move back to older nodes."""
        for row in task.steps:
            if row.status is StepStatus.FAILED and _STOP_REMEDY in row.desc:
                self.invariants.log_event(f"the operator stops {row.node}, as the remedy advises")
                self.invariants.faulted.add(row.node)
                self.world.stop(self.world.nodes[row.node])

    async def _repair_hosts(self, *, start: bool) -> None:
        """Remove all causes of failure, and restore damaged rollback data as if from a backup.

        With `start`, also start the stopped nodes.
        """
        await self._sleep(_POLL_INTERVAL_S)
        self.world.repair()
        for node in self.world.nodes.values():
            for rollback_data in node.kept.values():
                rollback_data.damaged = False
        for index in list(self.world.indices.values()):
            if PIN in index.settings and SERIES not in index.name:  # a rollback restores the pin of a fault
                self.world.put_index_setting(index.name, PIN, None)
        self.invariants.log_event("a person repairs the hosts")
        if start and any(node.pid is None for node in self.world.nodes.values()):
            await inject_fault(self, ScenarioFault(0.0, "a person starts"))
            await self._sleep(_SETTLE_S)

    async def _modify_upgraded_cluster(self) -> None:
        """Make random changes on the new version, which a rollback must undo."""
        for fault in self.rng.sample(_POST_UPGRADE_CHANGES, self.rng.randint(0, len(_POST_UPGRADE_CHANGES))):
            await self._apply_fault(fault)
        if self.world.elected is not None and self.rng.random() < 1 / 2:
            with suppress(EngineError):
                snapshots.start_snapshot(self.world, f"later-{len(self.world.snapshots)}", "*")
                self.invariants.log_event("the new version takes a snapshot")
        await self._sleep(_POLL_INTERVAL_S)

    async def _stop_faults_and_clean_up(self, service: Service) -> None:
        """End all faults, start the nodes that they stopped, and wait for the runner to clean up."""
        self._waiting, self._armed = [], []
        await self._sleep(_SETTLE_S)
        while self._active_faults and self._should_continue:
            await self._sleep(_POLL_INTERVAL_S)
        await self._drive_to_completion(service)
        await self._decide_on_held_canary(service)
        self.world.repair()
        task = await service.load_task(self.invariants.task_id)
        failed = any(row.status is StepStatus.FAILED for row in task.steps)
        for node in self.world.nodes.values():
            if node.pid is None and (failed or node.name in self.invariants.faulted):
                self.world.start(node)
                await self._sleep(node.boot_s + _POLL_INTERVAL_S)
        if self._should_continue:
            await self._wait_for_cleanup(service)
        self.world.advance()
