"""A trial of an upgrade path."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from shardlift.admission.admission import RequestDeadline
from shardlift.background.loops import Loops
from shardlift.errors import NotFoundError
from shardlift.model import (
    Gates,
    Image,
    Policy,
    SnapshotSettings,
    SnapshotState,
    StepStatus,
    Task,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    Wait,
    WaitKind,
)
from shardlift.model.requests import Control, UpgradeKind, UpgradeRequest
from shardlift.operations import OperationStatus
from shardlift.planning.paths.versions import find_index_version_problem
from shardlift.service.service import Service
from shardlift.simulator.interceptors import Interceptor
from trials.faults import inject_fault
from trials.path_controls import control_path
from trials.paths.hosts import HostStagingState, SlowStagingDriver
from trials.paths.invariants import PathInvariants
from trials.paths.scenario import PathRequestMode, PathScenario, RebuildTrigger
from trials.policies import ISM_REFUSAL, POLICY_AT_WORK
from trials.scenario import ScenarioFault
from trials.triggered_faults import TriggeredFaultTrial

_TRIAL_TIMEOUT_S = 1800.0
_POLL_INTERVAL_S = 8.0
_CSS_TIMEOUT_S = 50.0
_HOUR_S = 3600.0
_POLICY_PAUSE_S = 120.0


class PathTrial(TriggeredFaultTrial):
    """A trial in which the operator repairs failures and resends lost requests until the upgrade path ends."""

    scenario: PathScenario
    invariants: PathInvariants
    loops = Loops.RUNNER | Loops.SNAPSHOTS | Loops.SCAN

    def __init__(self, scenario: PathScenario, home: Path, template: Path) -> None:
        super().__init__(scenario, home, template, scenario.images, scenario.mishaps)
        self.request = UpgradeRequest(
            cluster_id=self.cluster.id,
            image=scenario.images[-1].id,
            strategy=scenario.strategy,
            agency="trial-agency",
            batch_size=scenario.batch_size,
            policy=Policy(canary=scenario.canary, gates=Gates(heap_percent=90)),
            rehearse=None if scenario.rehearse else False,
        )
        hops = (image.id for image in scenario.images[1:])
        self.staging = HostStagingState(self.world, dict(zip(hops, scenario.preparations, strict=True)))
        self.invariants = PathInvariants(scenario, self.request, self.staging, self.clock, self.path)
        self.invariants.on_violation = self.violation_event.set
        self.world.on_event = self.invariants.handle_event
        self._operation: str | None = None
        self._wants_abort = False

    @property
    def _has_time(self) -> bool:
        return self.clock.elapsed_s() < _TRIAL_TIMEOUT_S * self.time_factor

    def build_driver(self, interceptor: Interceptor) -> SlowStagingDriver:
        return SlowStagingDriver(self.staging, interceptor)

    def _handle_commit(self) -> str:
        return self.invariants.check_commit()

    def _count_started_hops(self) -> int:
        return len(self.invariants.hops)

    async def _apply_fault(self, fault: ScenarioFault) -> None:
        is_request = fault.kind in {"abort", "abort the task", "pause", "resume"}
        await (self._send_control_request(fault.kind) if is_request else inject_fault(self, fault))

    def _handle_failure(self, what: str, reason: str) -> None:
        """Repair the hosts if they caused the failure.

        Otherwise, report a violation if the faults only delay the work, because those must never cause a failure.
        A separate rebuild is no task and does not wait for ILM, so the operator repeats it.
        """
        if self.series is not None and self.series.follow_advice(reason):
            return
        if self.series is not None and (POLICY_AT_WORK if "rebuild" in what else ISM_REFUSAL).search(reason):
            self.invariants.log_event(f"postponed {what}: {reason}")
            return
        super()._handle_failure(what, reason)
        if not self.staging.repair_host(reason) and self.scenario.is_only_delayed:
            self.invariants.report_violation(f"{what} has failed, but the work was only delayed: {reason}")

    async def _send_control_request(self, kind: str) -> None:
        """Send a pause, resume or abort request. An abort is repeated until it is confirmed or the trial ends."""
        self._wants_abort |= kind.startswith("abort")
        hops = self.invariants.hops
        singly = self.scenario.request_mode is PathRequestMode.SINGLY
        if kind == "resume" and not singly:
            await self._send_request(
                "resume the path", lambda service: control_path(service, Control.RESUME, self.cluster)
            )
        elif kind == "pause" and hops:
            await self._send_request("pause the task", lambda service: service.pause(hops[-1]))
        while kind.startswith("abort") and not self.invariants.aborted:
            if (operation := self._operation) and (singly or kind == "abort"):
                ended = await self._send_request(
                    "abort the rebuilding", lambda service: service.operations.abort(operation)
                )
                self.invariants.aborted |= singly and ended is not None and ended.error is not None
            if kind == "abort" and not singly:
                path = await self._send_request(
                    "abort the path", lambda service: control_path(service, Control.ABORT, self.cluster)
                )
                self.invariants.aborted |= path is not None
            elif hops and self.invariants.status is not TaskStatus.SUCCESS:
                task = await self._send_request("abort the task", lambda service: service.abort(hops[-1]))
                self.invariants.aborted |= task is not None and task.aborting
            await self.clock.sleep(_POLL_INTERVAL_S)

    # Simulated operator

    async def _run_scenario(self, service: Service) -> str:
        if self.scenario.snapshot_due_s is not None:
            self.clock.jump_s = _HOUR_S - self.scenario.snapshot_due_s
            await service.snapshots.configure(self.cluster, SnapshotSettings(automatic=True, period="03:00 GMT+00:00"))
        self._run_in_background(self.supervise_processes())
        if self.scenario.second:
            self.spawn(reap=False)
        outcome = ""
        while not outcome and not self.invariants.violations and self._has_time:
            outcome = await self._poll_and_act(service)
            await self._sleep(_POLL_INTERVAL_S)
        if self.invariants.violations:
            return "broken"
        await self._decide_on_held_canary(service)
        await self._wait_for_cleanup(service)
        await self._check_outcome(service, outcome)
        return outcome or "RUNNING"

    async def _check_outcome(self, service: Service, outcome: str) -> None:
        invariants = self.invariants
        if not outcome:
            path = await self._find_path(service)
            invariants.report_violation(
                f"the work has not ended, and waits for: {(path and path.waiting_for) or 'nothing'}"
            )
        if outcome == "ABORTED" and not self._wants_abort:
            invariants.report_violation("the path is ABORTED, but nobody has asked for that")
        if outcome == "SUCCESS" and (len(invariants.hops), invariants.status) != (len(self.images) - 1, "SUCCESS"):
            invariants.report_violation(f"the path is a success, but hop {len(invariants.hops)} is {invariants.status}")
        if invariants.hops:
            task = await service.load_task(invariants.hops[-1])
            if outcome == "ABORTED" and task.status is not TaskStatus.SUCCESS and not task.aborting:
                invariants.report_violation(f"the path is ABORTED, but its task is {task.status} and was not aborted")
            invariants.check_final_state(task)
        invariants.check_final_indices()

    async def _poll_and_act(self, service: Service) -> str:
        """Check progress once and take any required operator action. Return the outcome once there is one."""
        hops = self.invariants.hops
        status = self.invariants.status
        if status is TaskStatus.RUNNING:
            if self.scenario.canary or self.invariants.query_first_row("SELECT 1 FROM task WHERE paused"):
                await self._resume_or_approve(await service.load_task(hops[-1]))
            return ""
        task = await service.load_task(hops[-1]) if status not in {None, TaskStatus.SUCCESS} else None
        if task is not None and not task.aborting:
            await self._retry_task(task)
            return ""
        if self.scenario.request_mode is not PathRequestMode.SINGLY:
            return await self._poll_path(service)
        if self.invariants.aborted or task is not None:
            return "ABORTED"
        if len(hops) == len(self.images) - 1:
            return "SUCCESS"
        image = self.images[len(hops) + 1]
        if self._has_incompatible_indices(image):
            await self._rebuild_indices(service, image)
        else:
            await self._send_request(
                f"upgrade to {image.reference}", lambda service: self._start_upgrade(service, image)
            )
        return ""

    async def _start_upgrade(self, service: Service, image: Image) -> Task:
        return await service.upgrade(replace(self.request, image=image.id), deadline=RequestDeadline(_CSS_TIMEOUT_S))

    async def _resume_or_approve(self, task: Task) -> None:
        if task.paused and task.status is TaskStatus.RUNNING:
            await self.clock.sleep(self.rng.uniform(5, 30))
            await self._send_request("resume the task", lambda service: service.resume(task.id))
        elif task.waits and task.waits.kind is WaitKind.APPROVAL and not task.approved:
            if self.aborts_at_canary:
                await self._send_control_request(self.rng.choice(("abort", "abort the task")))
                return
            self.invariants.canary.permit_shards()
            await self._send_request("approve the canary", lambda service: service.approve(task.id))

    async def _retry_task(self, task: Task) -> None:
        self.retries += 1
        reason = "; ".join(row.desc for row in task.steps if row.status is StepStatus.FAILED)
        self._handle_failure(f"hop {len(self.invariants.hops)}", reason)
        await self.clock.sleep(_POLL_INTERVAL_S)
        is_refused = any(not node.up and "refused to join" in " ".join(node.log) for node in self.world.nodes.values())
        if is_refused and "refuses its old version, abort the task" in reason:
            await self._send_control_request("abort the task")
            return
        for node in self.world.nodes.values():
            if node.pid is None:
                self.world.start(node)
        await self._send_request("retry the task", lambda service: service.retry(task.id))

    async def _find_path(self, service: Service) -> UpgradePath | None:
        with suppress(NotFoundError):
            return await service.upgrade_paths.load_latest(self.cluster)
        return None

    async def _poll_path(self, service: Service) -> str:
        path = await self._find_path(service)
        if path is None:
            await self._send_request("begin the path", self._start_path)
        elif path.status is not UpgradePathStatus.RUNNING:
            return "" if self.invariants.status is TaskStatus.RUNNING else str(path.status)
        elif path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED and path.waits.until:  # not resumed
            await self._unblock_path(service, path, path.waits)
        return ""

    async def _start_path(self, service: Service) -> None:
        request = replace(self.request, reindex=self.scenario.rebuilding is RebuildTrigger.AT_ONCE)
        if self.scenario.request_mode is PathRequestMode.QUEUE:
            await service.upgrades.enqueue([request])
        else:
            await service.upgrades.start(request, kind=UpgradeKind.PATH)

    async def _unblock_path(self, service: Service, path: UpgradePath, wait: Wait) -> None:
        if "index_compatible" not in wait.rules or path.reindex:
            self._handle_failure("the path", f"{wait.reason} {wait.evidence.get('findings', '')}")
            for name, snapshot in list(self.world.snapshots.items()):
                if snapshot.state is SnapshotState.PARTIAL:
                    self.invariants.repository.record_deletion(name)
                    del self.world.snapshots[name]
            if self.series is not None:
                await self.clock.sleep(_POLL_INTERVAL_S)  # for the replicas of a released index
        elif self.scenario.rebuilding is RebuildTrigger.LATER:
            await self._send_request(
                "allow rebuilds", lambda service: service.upgrade_paths.allow_rebuilds(self.cluster)
            )
            return
        elif self._has_incompatible_indices(self.images[path.begun + 1]):
            await self._rebuild_indices(service, self.images[path.begun + 1])
            if self.series is not None:  # the path may have continued by itself during a pause for the policy
                return
        await self._send_request("resume the path", lambda service: control_path(service, Control.RESUME, self.cluster))

    def _has_incompatible_indices(self, image: Image) -> bool:
        indices = self.world.indices.values()
        return any(
            find_index_version_problem(image.engine, index.created_by, index.created_on, image.version)
            for index in indices
        )

    async def _rebuild_indices(self, service: Service, image: Image) -> None:
        """Request an index rebuild and wait for it to finish."""
        cluster = await service.load_cluster(self.cluster.id)
        operation = await self._send_request(
            "rebuild indices", lambda service: service.reindexing.start(cluster, image)
        )
        if operation is None:
            if self.series is not None:  # a merge can take more than an hour
                await self.clock.sleep(_POLICY_PAUSE_S)
            return
        self._operation = operation.id
        while operation.status is OperationStatus.RUNNING and self._has_time:
            await self.clock.sleep(_POLL_INTERVAL_S)
            operation = await service.operations.show(operation.id)
        self._operation = None
        if operation.error is not None:
            self._handle_failure("the rebuilding", operation.error.message)
