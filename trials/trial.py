"""A trial: a seeded upgrade with injected faults, and a simulated operator who repairs the cluster and retries."""

import asyncio
import random
import shutil
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from sqlalchemy import select
from sqlalchemy.util import await_only

from shardlift.config.settings import Settings
from shardlift.errors import BusyError, RefusedError, ShardliftError
from shardlift.model import Image, Policy, Task, TaskStatus, WaitKind
from shardlift.model.requests import MigrateRequest, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.world import SimWorld
from shardlift.store.journal import list_unrestored_settings
from shardlift.store.sqlite import connect
from shardlift.store.sqlite_schema import migrate
from shardlift.store.sync_connection import NullConnectionHooks, SynchronousConnection
from shardlift.store.tables import cluster
from trials.ailments import AilmentInjector
from trials.blocked_stops import StopBlocker
from trials.cluster import PROJECT, build_cluster_record, build_simulated_cluster, choose_images
from trials.delays import DelayInjector
from trials.faults import inject_faults
from trials.interceptors import TrialInterceptor
from trials.invariants import Invariants
from trials.policies import LogSeries
from trials.process import SimulatedProcess, create_process_task
from trials.scenario import (
    TrialScenario,
    has_ailments,
    has_blocked_stops,
    has_delays,
    has_only_delays,
    has_only_returning_node,
    has_policy,
)
from trials.snapshot_offers import SnapshotOfferChecker
from trials.virtual_time import VirtualClock

_TRIAL_TIMEOUT_S = 2 * 3600.0
_SLOW_TIME_FACTOR = 5  # for the time limit of a trial in which most requests are slow
_POLICY_TIME_FACTOR = 8  # a merge or a pinned index may delay each node
_POLL_INTERVAL_S = 10.0
_REQUEST_S = 1.0  # a prompt first request ends before any ailment begins
_REPAIR_S = 20.0
_RETRIES_MAX = 8
_RESTART_DELAY_S = (0.2, 15.0)


@dataclass(frozen=True, slots=True)
class TrialResult:
    """The result of a trial, with a transcript of all its events."""

    seed: int
    outcome: str
    violations: tuple[str, ...]
    virtual_s: float
    kills: int
    retries: int
    transcript: tuple[str, ...]


class Watcher(Protocol):
    """An observer that runs during a trial, and checks the state after each commit."""

    async def run(self) -> None: ...

    async def wait_for_check(self) -> None: ...


class _OperatorHooks(NullConnectionHooks):
    """The hooks of the simulated operator's database connection."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial

    def after_commit(self) -> None:
        self._trial.wait_for_watcher()


class Trial:
    """One run of a scenario.

    `home`: an existing directory for the trial's files.
    `images`: the available images. The cluster starts with the first. By default, the seed selects them.
    """

    interceptor_type = TrialInterceptor

    def __init__(self, scenario: TrialScenario, home: Path, template: Path, images: tuple[Image, ...] = ()) -> None:
        self.images = images = images or choose_images(scenario.seed)
        self.scenario = scenario
        self.rng = random.Random(scenario.seed ^ 0x5EED)  # noqa: S311  (seeded for reproducibility)
        self.path = home / f"trial-{scenario.seed}.db"
        shutil.copyfile(template, self.path)
        self.clock = VirtualClock()
        self.cluster = build_cluster_record(scenario, self.clock.now, images[0])
        self.world: SimWorld = build_simulated_cluster(scenario, self.cluster, self.clock)
        self.invariants = Invariants(self.world, self.clock, self.path, str(images[0 if scenario.move else -1].version))
        self.invariants.expected = {(layer, key): value for layer, key, value in scenario.settings}
        self.invariants.moves.must_cancel = has_only_returning_node(scenario.seed)
        self.world.on_event = self.invariants.handle_event
        self.settings = Settings(
            home=home,
            cluster_lease_s=24,
            cluster_lease_renew_s=6,
            drain_timeout_s=3600,
            rejoin_timeout_s=300,
            recovery_raise_max=scenario.raise_max,
            zones="zone-a,zone-b,zone-c,zone-d",
        )
        self.processes: list[SimulatedProcess] = []
        self.interceptors: list[TrialInterceptor] = []
        self.kills = 0
        self.restart_delay_s = 0.0  # extra delay before the next control plane process starts
        self.retries = 0
        self._background: list[asyncio.Task[None]] = []
        self.watcher: Watcher | None = None
        self._is_watched = False
        self._ailments: asyncio.Task[None] | None = None
        self._delays: DelayInjector | None = None
        self._stop_blocker = None
        if has_blocked_stops(scenario.seed):
            self._stop_blocker = StopBlocker(self, scenario.seed, self._run_in_background)
        self.time_factor = _SLOW_TIME_FACTOR if has_delays(scenario.seed) else 1
        self.series = None
        if has_policy(scenario.seed):
            self.series = LogSeries(self.world, scenario, lambda: self.invariants)
            self.time_factor *= _POLICY_TIME_FACTOR
        self.violation_event = asyncio.Event()
        self.invariants.on_violation = self.violation_event.set

    # Control plane processes

    def spawn(self, *, reap: bool) -> SimulatedProcess:
        """Start a control plane process. With `reap`, it takes over the leases of all earlier, dead processes."""
        number = len(self.processes)
        kills = self.scenario.kills
        process = SimulatedProcess(
            f"serve:{number}",
            self.path,
            self._build_backend,
            settings=self.settings,
            clock=self.clock,
            kill_at=kills[self.kills] if reap and self.kills < len(kills) else None,
        )
        self.processes.append(process)
        process.start(reap="serve:" if reap else None)
        return process

    def _build_backend(self, process: SimulatedProcess) -> SimBackend:
        interceptor = self.interceptor_type(process, self.invariants, self.rng, self.scenario.rest)
        interceptor.stop_blocker = self._stop_blocker
        self.interceptors.append(interceptor)
        process.on_commit = self.wait_for_watcher
        return SimBackend(self.world, self.images, interceptor, self.build_driver(interceptor))

    def build_operator_backend(self) -> SimBackend:
        return SimBackend(self.world, self.images)

    def build_driver(self, interceptor: Interceptor) -> SimDriver:
        return SimDriver(self.world, interceptor)

    def wait_for_watcher(self) -> None:
        """Suspend the caller until the watcher has seen its commit. Only a database hook can call this."""
        if self.watcher is not None and self._is_watched:
            await_only(self.watcher.wait_for_check())

    async def supervise_processes(self) -> None:
        """Restart the control plane after each crash, like a service manager."""
        process = self.spawn(reap=True)
        while True:  # canceled when the trial ends
            await process.dead.wait()
            self.kills += 1
            self.invariants.log_event(f"KILLED {process.name} at its point {process.points}: {process.last_point}")
            downtime_s = self.rng.uniform(*_RESTART_DELAY_S) + self.restart_delay_s
            self.invariants.repository.record_crash(downtime_s)
            await self.clock.sleep(downtime_s)
            process = self.spawn(reap=True)
            self.invariants.log_event(f"started {process.name}")

    # Simulated operator

    async def run(self) -> TrialResult:
        asyncio.get_running_loop().set_task_factory(create_process_task)
        database = connect(self.path, lambda: SynchronousConnection(self.path, _OperatorHooks(self)))
        service = Service(database, self.build_operator_backend(), self.settings, self.clock, "person")
        await service.store.add_project(PROJECT, "trial", self.clock.now())
        await service.store.add_cluster(self.cluster)
        if self.series is not None:
            await self.series.start()
        if has_ailments(seed := self.scenario.seed):
            injector = AilmentInjector(self, service, self.cluster, seed, mild=self.scenario.must_succeed)
            self._run_in_background(injector.run())
            self._ailments = self._background[-1]
        if has_delays(seed):
            self._delays = DelayInjector(self, seed, self._run_in_background, mild=has_only_delays(seed))
            self._run_in_background(self._delays.run(after_s=_REQUEST_S if has_ailments(seed) else 0))
        snapshot_offers = SnapshotOfferChecker(self.world)
        snapshot_offers.start()
        if self.watcher is not None:
            self._run_in_background(self.watcher.run())
            self._is_watched = True
        try:
            outcome = await self._run_scenario(service)
            if not self.invariants.violations:
                for violation in await snapshot_offers.find_violations(service, self.cluster, self.images[-1]):
                    self.invariants.report_violation(violation)
            if self.series is not None and not self.invariants.violations:
                await self._stop_processes()
                await self.series.check_completion((await service.store.list_tasks(self.cluster.id, limit=100))[1])
            return self._build_result(outcome)
        except Exception as error:  # noqa: BLE001  (reported as this trial's result; other trials continue)
            self.invariants.report_violation(f"{type(error).__name__}: {error}")
            return self._build_result("broken")
        finally:
            await self._stop_processes()
            await database.close()
            for path in self.path.parent.glob(f"{self.path.name}*"):
                path.unlink()

    async def _stop_processes(self) -> None:
        self._is_watched = False
        for task in self._background:
            task.cancel()
        await asyncio.gather(*self._background, return_exceptions=True)
        while self.processes:
            await self.processes.pop(0).close()

    async def _run_scenario(self, service: Service) -> str:
        """Submit the task, monitor it until it ends, and return the outcome."""
        task = await self._submit_task(service)
        if task is None:
            return "refused"
        self._run_in_background(
            self.supervise_processes(),
            inject_faults(self, self.scenario.faults),
            self._send_scheduled_requests(service, task),
        )
        task = await self._monitor_task(service, task)
        await self._decide_on_held_canary(service)
        await self._wait_for_cleanup(service)
        self.invariants.check_final_state(task)
        return str(task.status)

    def _run_in_background(self, *coroutines: Coroutine[Any, Any, None]) -> None:
        """Run coroutines in the background until the trial ends.

        They do not belong to any simulated process, so killing or freezing the process that triggered them does not
        affect them.
        """
        self._background += [asyncio.create_task(coro, context=Context()) for coro in coroutines]

    async def _submit_task(self, service: Service) -> Task | None:
        """Submit the upgrade or zone migration. Return None if the checks reject it."""
        try:
            task = await self._create_task(service)
        except RefusedError as error:
            reason = "; ".join(str(finding) for finding in error.findings)
            self.invariants.log_event(f"refused: {reason}")
            if self.series is not None:
                self.series.check_refusal(reason)
            return None
        self.invariants.record_plan(task.plan)
        return task

    async def _create_task(self, service: Service) -> Task:
        scenario = self.scenario
        move = self.scenario.move
        if move is not None:
            return await service.start_move(
                MigrateRequest(self.cluster.id, "zone-a", move.target, move.inst_type, move.migrate_type)
            )
        return await service.upgrade(
            UpgradeRequest(
                cluster_id=self.cluster.id,
                image=self.images[-1].id,
                strategy=scenario.strategy,
                batch_size=scenario.batch_size,
                policy=self._build_policy(),
            )
        )

    def build_printed_request(self) -> UpgradeRequest:
        """Return the request that a printed `check` or `upgrade` stands for, apart from its own options."""
        return UpgradeRequest(self.cluster.id, self.images[-1].id, self.scenario.strategy)

    def _build_policy(self) -> Policy:
        return Policy(canary=self.scenario.canary)

    async def _monitor_task(self, service: Service, task: Task) -> Task:
        latest = ""
        mark = -1
        while self.clock.elapsed_s() < _TRIAL_TIMEOUT_S * self.time_factor and not self.invariants.violations:
            if (now := service.store.database.get_change_counter()) != mark:  # reload only if the database has changed
                task, mark = await service.load_task(task.id), now
            latest = self._log_progress(task, latest)
            if task.status is TaskStatus.FAILED and not task.aborting:
                self.invariants.log_event(f"FAILED: {task.fail_message}")
                is_unavoidable = self.series is not None and self.series.handle_failed_task(task)
                self.retries += not is_unavoidable
                if self.scenario.must_succeed and not is_unavoidable:
                    self.invariants.report_violation(f"the task fails instead of waiting: {task.fail_message}")
                await self._repair_cluster(service)
                if self.retries > _RETRIES_MAX:
                    self.invariants.log_event("given up")
                    await service.abort(task.id)
                else:
                    with suppress(RefusedError, BusyError):  # it was aborted, or another operator has started a task
                        await service.retry(task.id)
            elif task.status is not TaskStatus.RUNNING:
                break
            elif task.paused:
                await self._resume_task(service, task)
            else:
                await self._approve_canary(service, task)
                await self._sleep(_POLL_INTERVAL_S)
        return task

    async def _resume_task(self, service: Service, task: Task) -> None:
        await self.clock.sleep(self.rng.uniform(5, 60))
        with suppress(RefusedError):  # the task has already finished its last node
            await service.resume(task.id)
            self.invariants.log_event("a person resumes the task")

    async def _approve_canary(self, service: Service, task: Task) -> None:
        if task.waits and task.waits.kind is WaitKind.APPROVAL:
            if task.execute_times == 1:  # after a failure, the operator may have started the canary
                self._check_canary_empty(task)
            await self.clock.sleep(self.rng.uniform(0, 30))
            with suppress(RefusedError):  # the task has already ended
                if self.aborts_at_canary:
                    await service.abort(task.id)
                    self.invariants.log_event("a person aborts the task at its canary")
                    return
                self.invariants.canary.permit_shards()
                await service.approve(task.id)
                self.invariants.log_event("a person approves the canary")

    @property
    def aborts_at_canary(self) -> bool:
        return self.scenario.seed % 3 == 1 and not self.scenario.must_succeed

    async def _decide_on_held_canary(self, service: Service) -> None:
        """Wait for the rejection after an abort. Repair the cluster and reject a held canary, or finally approve it."""
        tries = 0
        while self.clock.elapsed_s() < _TRIAL_TIMEOUT_S * self.time_factor and not self.invariants.violations:
            record = await service.load_cluster(self.cluster.id)
            if (held := record.held_canary) is None:
                return
            if record.running_task is not None:
                await self._sleep(_POLL_INTERVAL_S)
                continue
            await self._repair_cluster(service)
            tries += 1
            is_rejecting = held.is_rejectable and tries <= _RETRIES_MAX
            self.invariants.log_event(f"a person {'rejects' if is_rejecting else 'approves'} the held canary")
            if not is_rejecting:
                self.invariants.canary.permit_shards()
            approve = partial(service.approve, force=tries > _RETRIES_MAX + 1)
            try:
                await (service.reject if is_rejecting else approve)(held.task_id)
            except ShardliftError as error:
                self.invariants.log_event(f"refused: {error.message}")

    def _check_canary_empty(self, task: Task) -> None:
        canary = next(node.name for node in task.plan.nodes if node.canary)
        copies = self.world.list_node_copies(canary)
        if copies:
            self.invariants.report_violation(
                f"the canary {canary} waits for approval but holds {len(copies)} shard copies"
            )

    async def _repair_cluster(self, service: Service) -> None:
        """Repair the cluster as an operator would: free disk space, start the nodes, and wait."""
        await self.clock.sleep(_REPAIR_S)
        self.world.repair()
        self.invariants.log_event("a person frees the disks and starts the nodes")
        task_cluster = await service.load_cluster(self.cluster.id)
        for node in task_cluster.nodes:
            simulated_node = self.world.nodes[node.name]
            if simulated_node.pid is None:
                self.world.start(simulated_node)
        await self.clock.sleep(_REPAIR_S)

    async def _wait_for_cleanup(self, service: Service) -> None:
        """Wait until the runner has reverted all changes, which can continue after the task has ended."""
        if self._ailments is not None:
            await self._ailments
            await self._sleep(_POLL_INTERVAL_S)
        if self._delays is not None:
            await self._delays.finish()
        for _ in range(200):
            if not await service.leases.list_claimable() and await self._is_lease_free(service):
                return
            await self._sleep(_POLL_INTERVAL_S)
        # The runner keeps trying to evacuate a spare node, so stop between two attempts. If a failed request has cut
        # one short, the next one restores its settings.
        for _ in range(1000):
            if await self._is_lease_free(service) and not await list_unrestored_settings(service.store.database):
                return
            await self._sleep(1)

    async def _is_lease_free(self, service: Service) -> bool:
        async with service.store.database.read() as connection:
            return bool((await connection.execute(select(cluster.c.lease_until))).scalar_one() == 0)

    async def _sleep(self, seconds: float) -> None:
        """Sleep for the given time, but return early if an invariant is violated."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.violation_event.wait()

    async def _send_scheduled_requests(self, service: Service, task: Task) -> None:
        """Pause and abort the task at the times that the scenario specifies."""
        scenario = self.scenario
        requests: list[tuple[float, str, Callable[[str], Awaitable[Task]]]] = []
        if scenario.pause_at_s is not None:
            requests.append((scenario.pause_at_s, "pause", service.pause))
        if scenario.abort_at_s is not None:
            requests.append((scenario.abort_at_s, "abort", service.abort))
        for at_s, name, request in sorted(requests, key=lambda item: item[0]):
            await self.clock.sleep(max(at_s - self.clock.elapsed_s(), 0))
            try:
                await request(task.id)
                self.invariants.log_event(f"a person requests: {name}")
            except ShardliftError as error:
                self.invariants.log_event(f"Shardlift refuses to {name}: {error.message}")

    def _log_progress(self, task: Task, latest: str) -> str:
        row = next((row for row in task.steps if str(row.status) == "RUNNING"), None)
        now = f"{row.node} {row.order} {row.name}" if row else task.waiting_for or ""
        if now and now != latest:
            self.invariants.log_event(f"-- {now}")
        if self.series is not None:
            self.series.check_advice(task.waiting_for or "")
        return now or latest

    def _build_result(self, outcome: str) -> TrialResult:
        return TrialResult(
            seed=self.scenario.seed,
            outcome=outcome,
            violations=tuple(self.invariants.violations),
            virtual_s=self.clock.elapsed_s(),
            kills=self.kills,
            retries=self.retries,
            transcript=(str(self.scenario), *self.invariants.lines),
        )


def create_template_database(home: Path) -> Path:
    """Create an empty database for trials to copy, which is faster than running the migrations."""
    path = home / "template.db"
    migrate(path)
    (home / "home.id").write_text("trials")  # a random ID would appear in the transcripts
    return path
