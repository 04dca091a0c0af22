"""A trial in which an operator sends random controls at random moments, while hours pass and processes crash."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from shardlift.background.loops import Loops
from shardlift.errors import NotFoundError, RefusedError
from shardlift.model import Cluster, Policy, Strategy, Task, TaskKind, TaskStatus, WaitKind
from shardlift.model.requests import Control, PolicyChange, UpgradeKind, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.builder import make_sim_image
from trials.canaries import CanaryInvariant
from trials.cluster import IMAGES
from trials.controls.promises import DailyWindow, Promises
from trials.groups import GroupBackend, GroupInvariants, build_members
from trials.histories import HistoryLedger
from trials.process import SimulatedProcess
from trials.scenario import ScenarioFault, ScenarioIndex, ScenarioNode, TrialScenario, flip_coin
from trials.triggered_faults import TriggeredFaultTrial

FIRST_CONTROL_SEED = 10_000_000
"""The first million seeds upgrade by a single hop, the second by a path, and the third a group."""

_SEEDS_PER_KIND = 1_000_000
_PATH = (make_sim_image("1.3.20"), *IMAGES)  # its indices must be rebuilt before the second hop
_NODES = (ScenarioNode(("cluster_manager", "data", "ingest"), "zone-a", 2.0),) * 3
_INDICES = tuple(ScenarioIndex(f"index-{number}", 1, 1, 2**20) for number in range(3))
_STARTED = """
SELECT task.cluster_id, task.id, task.kind, task.image_id, task.plan ->> 'undoes', step.node
FROM step JOIN task ON task.id = step.task_id WHERE step."order" = 0 AND step.status IN ('RUNNING', 'SUCCESS')
"""
_CLOSED_GATE = {"heap_percent": 1.5}
_HOUR_S = 3600.0
_IDLE_S = 20.0
_ROUNDS_MAX = 400

type _Move = Callable[[Service, Cluster], Awaitable[None]]


class ControlTrial(TriggeredFaultTrial):
    """After the random controls, the operator lifts those that were accepted, and the work must end."""

    loops = Loops.RUNNER | Loops.SNAPSHOTS

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        self._dice = rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
        kind = (seed - FIRST_CONTROL_SEED) // _SEEDS_PER_KIND
        is_group = kind > 1
        images = _PATH if kind == 1 or (is_group and flip_coin(rng, 0.2)) else IMAGES
        scenario = TrialScenario(seed, _NODES, _INDICES, Strategy.IN_PLACE, canary=flip_coin(rng, 0.7 if kind else 0.9))
        super().__init__(scenario, home, template, images, ())
        self.invariants = GroupInvariants(self.world, self.clock, self.path, str(images[-1].version))
        self.invariants.on_violation = self.violation_event.set
        self._clusters, self._worlds = build_members(self, ("second",) * is_group)
        self._names = {cluster.id: cluster.name for cluster in self._clusters}
        self._promises = Promises(self.clock, self.invariants.report_violation)
        self._canaries = {
            key: CanaryInvariant(world, self.invariants.report_violation) for key, world in self._worlds.items()
        }
        self._canary_tasks: dict[str, str] = {}
        self._started: set[tuple[str, str]] = set()
        self._copies: set[tuple[str, str]] = set()
        self._is_asking = self._is_given_up = False
        self._wake_at, self._wake = 0, asyncio.Event()
        for world in self._worlds.values():
            world.on_event = self.invariants.log_event

    def _build_backend(self, process: SimulatedProcess) -> SimBackend:
        interceptor = self.interceptor_type(process, self.invariants, self.rng, self.scenario.rest)
        return GroupBackend(self._worlds, self.images, interceptor)

    def build_operator_backend(self) -> SimBackend:
        return GroupBackend(self._worlds, self.images)

    async def _apply_fault(self, fault: ScenarioFault) -> None:
        raise AssertionError(f"this trial schedules no {fault.kind}")

    # What happens

    def _handle_crash_point(self, process: SimulatedProcess, what: str) -> None:
        super()._handle_crash_point(process, what)
        self._check_clusters()
        if self._points >= self._wake_at:
            self._wake.set()

    def _handle_commit(self) -> str:
        rows = self.invariants.query_rows(_STARTED)
        for cluster_id, task_id, kind, image_id, undoes, node in rows:
            if (task_id, node) in self._started:
                continue
            self.invariants.log_event(f"-- {kind} of {node} of {self._names[cluster_id]}")
            if kind == TaskKind.REJECTING:
                self._promises.check_rejection(self._names[cluster_id], undoes)
                continue
            self._promises.check_node_start(self._names[cluster_id], node)
            if self.scenario.canary and task_id not in self._promises.approved:
                self._canaries[cluster_id].image_id, self._canary_tasks[cluster_id] = image_id, task_id
        self._started = {(row[1], row[-1]) for row in rows}
        return ""

    def _check_clusters(self) -> None:
        copies = {(key, name) for key, world in self._worlds.items() for name in world.indices if "rebuilt-" in name}
        for key, name in sorted(copies - self._copies):
            self._promises.check_index_start(self._names[key], name)
        self._copies = copies
        for key, canary in self._canaries.items():
            self._promises.find_hold(self._names[key])  # notes until when work was allowed
            if not self._is_asking and self._canary_tasks.get(key) not in self._promises.approved:
                canary.check()

    # The operator

    async def _run_scenario(self, service: Service) -> str:
        await self._start_upgrade(service)
        self._run_in_background(self.supervise_processes())
        histories = HistoryLedger(service)
        controls = self._dice.randint(4, 16) * (len(self._clusters) + len(self.images) - 2)
        for number in range(_ROUNDS_MAX):
            await self._wait_for_moment(self._dice.randint(1, 60) if number < controls else 500)
            cluster = await self._choose_cluster(service)
            await (self._choose_move() if number < controls else self._help_along)(service, cluster)
            for violation in await histories.check(cluster.id):
                self.invariants.report_violation(violation)
            if self.invariants.violations:
                return "broken"
            if not await self._has_work(service):
                return self._check_outcome()
        self.invariants.report_violation("the work has not ended, although nothing holds it")
        return "broken"

    async def _start_upgrade(self, service: Service) -> None:
        for cluster in self._clusters[1:]:
            await service.store.add_cluster(cluster)
        request = UpgradeRequest(self.cluster.id, self.images[-1].id, Strategy.IN_PLACE)
        request = replace(request, policy=Policy(canary=self.scenario.canary), reindex=self.images is _PATH)
        if self._clusters[1:]:
            await service.upgrades.enqueue([replace(request, cluster_id=cluster.id) for cluster in self._clusters])
        else:
            await service.upgrades.start(request, kind=UpgradeKind.PATH if request.reindex else UpgradeKind.TASK)
        if flip_coin(self._dice, 0.3):
            self.invariants.log_fault("no node starts")
            for node in self.world.nodes.values():
                node.starts = False

    async def _wait_for_moment(self, points: int) -> None:
        """Wait for this many commits and side effects, or until Shardlift seems idle."""
        self._wake_at = self._points + points
        self._wake.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(_IDLE_S):
                await self._wake.wait()

    async def _choose_cluster(self, service: Service) -> Cluster:
        """Prefer the cluster whose turn it is."""
        running = await service.upgrade_paths.list_running()
        current = next((cluster for cluster in self._clusters if cluster.id in running), self.cluster)
        return current if flip_coin(self._dice, 0.8) else self._dice.choice(self._clusters)

    def _choose_move(self) -> _Move:
        weights: dict[_Move, float] = {
            self._pause: 4,
            self._resume: 5,
            self._set_window: 2,
            partial(self._change_policy, change=PolicyChange(gates=_CLOSED_GATE)): 0.5,
            partial(self._change_policy, change=PolicyChange(gates={}, windows=())): 3,
            partial(self._change_policy, change=PolicyChange(canary=False)): 0.5,
            self._approve: 3,
            partial(self._approve, force=True): 0.5,
            self._retry: 2,
            self._reject: 0.4,
            self._abort: 0.3,
            self._keep_canary: 0.4,
            self._let_hours_pass: 3,
            self._crash: 1,
            self._toggle_repository: 0.5,
        }
        return self._dice.choices(list(weights), list(weights.values()))[0]

    async def _ask[T](self, service: Service, what: str, request: Awaitable[T]) -> T | None:
        """Return the answer to a request, or None if it was refused. The caller records it before any time passes."""
        points, before = self._points, await self._show_controls(service)
        self._check_clusters()
        self._is_asking = True
        try:
            answer = await request
        except (RefusedError, NotFoundError) as error:
            self.invariants.log_event(f"REFUSED {what}: {error.message}")
            if before != await self._show_controls(service) and self._points == points:
                self.invariants.report_violation(f"the refused request to {what} has changed something")
            return None
        finally:
            self._is_asking = False
        self.invariants.log_event(f"ACCEPTED {what}")
        return answer

    async def _show_controls(self, service: Service) -> list[object]:
        shown: list[object] = [await service.upgrade_paths.list_running()]
        for cluster in self._clusters:
            shown += ((task.id, task.revision) for task in (await service.list_tasks(cluster.id)).items)
            shown.append((await service.load_cluster(cluster.id)).held_canary)
        return shown

    async def _find_task(self, service: Service, cluster: Cluster) -> Task | None:
        return next(iter((await service.list_tasks(cluster.id, kind=TaskKind.UPGRADING, limit=1)).items), None)

    async def _control(
        self, service: Service, cluster: Cluster, control: Control, change: PolicyChange | None = None
    ) -> bool:
        """Send a control by the cluster's name, or by the ID of its latest upgrade. Return whether it was accepted."""
        task = await self._find_task(service, cluster)
        ref = task.id if task is not None and flip_coin(self._dice, 0.3) else cluster.name
        what = f"{control} {cluster.name}{f' {change}' if change else ''}"
        return await self._ask(service, what, service.control(control, ref, change=change)) is not None

    async def _pause(self, service: Service, cluster: Cluster) -> None:
        self._promises.is_paused |= await self._control(service, cluster, Control.PAUSE)

    async def _resume(self, service: Service, cluster: Cluster) -> None:
        if await self._control(service, cluster, Control.RESUME):
            self._promises.is_paused = False

    async def _set_window(self, service: Service, cluster: Cluster) -> None:
        now = self.clock.now()
        offset_min = self._dice.choice((0, 0, self._dice.randint(1, 300)))
        window = DailyWindow(now.hour * 60 + now.minute + offset_min, self._dice.choice((1, 2, 30, 600)))
        if await self._control(service, cluster, Control.POLICY, PolicyChange(windows=[str(window)])):
            self._promises.windows[cluster.name] = window

    async def _change_policy(self, service: Service, cluster: Cluster, change: PolicyChange) -> None:
        task = await self._find_task(service, cluster)
        if not await self._control(service, cluster, Control.POLICY, change):
            return
        if change.windows is not None:
            self._promises.windows.pop(cluster.name, None)
        if change.gates is not None:
            (self._promises.closed_gates.add if change.gates else self._promises.closed_gates.discard)(cluster.name)
        if change.canary is False and task is not None:
            self._promises.approved.add(task.id)

    async def _approve(self, service: Service, cluster: Cluster, *, force: bool = False) -> None:
        if (task := await self._find_task(service, cluster)) is not None:
            what = f"approve {cluster.name}{' --force' * force}"
            if await self._ask(service, what, service.approve(task.id, force=force)):
                self._promises.approved.add(task.id)

    async def _retry(self, service: Service, cluster: Cluster) -> None:
        task, world = await self._find_task(service, cluster), self._worlds[cluster.id]
        if task is not None and task.status is TaskStatus.FAILED:
            for node in world.nodes.values():
                node.starts = True
        await self._control(service, cluster, Control.RETRY)

    async def _reject(self, service: Service, cluster: Cluster) -> None:
        task = await self._find_task(service, cluster)
        if task is not None and await self._ask(service, f"reject {cluster.name}", service.reject(task.id)) is not None:
            self._promises.rejectable.add(task.id)
            self._is_given_up = True

    async def _abort(self, service: Service, cluster: Cluster) -> None:
        """An abort gives up the canary, unless the task shows the operator's approval."""
        task = await self._find_task(service, cluster)
        is_kept = task is not None and task.id in self._promises.approved and (task.approved or task.approval_pending)
        if await self._control(service, cluster, Control.ABORT):
            self._is_given_up = True
            self._promises.rejectable |= {task.id} if task is not None and not is_kept else set()

    async def _keep_canary(self, service: Service, cluster: Cluster) -> None:
        """Follow the documented steps that keep a canary, with hours before any of them."""
        for step in (self._pause, self._approve, self._abort):
            if flip_coin(self._dice, 0.5):
                await self._let_hours_pass(service, cluster)
            await step(service, cluster)

    async def _let_hours_pass(self, _service: Service, _cluster: Cluster) -> None:
        self._check_clusters()
        hours = self._dice.uniform(1, 9)
        self.clock.jump_s += hours * _HOUR_S
        self.invariants.log_event(f"{hours:.1f} hours pass, until {self.clock.now():%H:%M}")

    async def _crash(self, _service: Service, _cluster: Cluster) -> None:
        self.restart_delay_s = self._dice.choice((0, 60))
        self.processes[-1].kill()

    async def _toggle_repository(self, _service: Service, cluster: Cluster) -> None:
        world = self._worlds[cluster.id]
        world.repository_shared = not world.repository_shared
        self.invariants.log_fault(f"the repository of {cluster.name} {'works' if world.repository_shared else 'fails'}")

    async def _help_along(self, service: Service, cluster: Cluster) -> None:
        """Lift only the controls that are known to hold, so that a lost resume or policy change stalls the work."""
        promises, task = self._promises, await self._find_task(service, cluster)
        self._worlds[cluster.id].repository_shared = True
        if cluster.name in promises.closed_gates or cluster.name in promises.windows:
            await self._change_policy(service, cluster, PolicyChange(gates={}, windows=()))
        path = (await service.upgrade_paths.list_running()).get(cluster.id)
        waits = [wait for wait in (task and task.waits, path and path.waits) if wait]
        if promises.is_paused or any(wait.kind is WaitKind.PAUSE and wait.rules for wait in waits):
            await self._resume(service, cluster)
        if any(wait.kind is WaitKind.APPROVAL for wait in waits):
            await self._approve(service, cluster, force=flip_coin(self._dice, 0.5))
        has_failed = task is not None and task.status is TaskStatus.FAILED and not task.aborting
        if has_failed or any(wait.kind is WaitKind.HOP_BLOCKED for wait in waits):
            await self._retry(service, cluster)

    async def _has_work(self, service: Service) -> bool:
        tasks = [task for cluster in self._clusters for task in (await service.list_tasks(cluster.id, limit=1)).items]
        is_unfinished = any(task.can_continue and task.kind is TaskKind.UPGRADING for task in tasks)
        is_running = any(task.status is TaskStatus.RUNNING for task in tasks)
        return is_unfinished or is_running or bool(await service.upgrade_paths.list_running())

    def _check_outcome(self) -> str:
        for key, world in self._worlds.items():
            if not self._is_given_up and {node.image_id for node in world.nodes.values()} != {self.images[-1].id}:
                self.invariants.report_violation(f"{self._names[key]} was not upgraded, but nobody has given up")
            if world.count_lost_writes():
                self.invariants.report_violation(f"{self._names[key]} has lost acknowledged writes")
        return "given up" if self._is_given_up else "SUCCESS"
