"""A recovery trial, in which the operator repairs failures and retries each action while it is still possible."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from shardlift.errors import EngineError
from shardlift.execution.executor import Event
from shardlift.model import REBALANCE, HookKind, Policy, StepStatus, Task, TaskStatus, TrafficHook, WaitKind
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator import snapshots
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from trials.cluster import OLD
from trials.faults import PIN, cause
from trials.interceptors import TrialInterceptor
from trials.mishaps import MishapTrial
from trials.scenario import Fault
from trials.way_back.invariants import WayBackInvariants
from trials.way_back.scenario import WayBackScenario, Wish

_LONGEST_S = 3600.0
_LOOK_S = 8.0
_CALM_S = 15.0
_TRIES_MAX = 12
_LIMITS = {"safety_timeout_s": 60, "boot_timeout_s": 90, "rejoin_timeout_s": 90}
# Maximum durations of host operations. Concurrent faults can only occur while time passes.
_HOST_S = {"host.keep release": 2.0, "host.keep data": 1.0, "host.switch": 12.0, "host.return": 12.0}
_OF_CLIENTS = frozenset(
    {"setting changed", "exclusion removed", "index created", "index deleted", "index pinned", "snapshot"}
)
_USES = (
    Fault(0.0, "index created", "fresh", "0"),
    Fault(0.0, "index deleted", "index-1"),
    Fault(0.0, "setting changed", REBALANCE, "all"),
)


class _SlowInterceptor(TrialInterceptor):
    async def after(self, call: str, where: str, *, effect: bool) -> None:
        await super().after(call, where, effect=effect)
        if call in _HOST_S:
            await self._process.clock.sleep(self._dice.uniform(0, _HOST_S[call]))
            self._alive()


class WayBackTrial(MishapTrial):
    """A trial of rollbacks and rejections.

    Its outcome names the last task, such as `automatic rollback`, and whether it was aborted.
    """

    scenario: WayBackScenario
    invariants: WayBackInvariants
    interceptor_type = _SlowInterceptor

    def __init__(self, scenario: WayBackScenario, home: Path, template: Path) -> None:
        super().__init__(scenario, home, template, (OLD, scenario.target), scenario.mishaps)
        self.settings = self.settings.model_copy(update=_LIMITS)
        self.invariants = WayBackInvariants(scenario, self.world, self.clock, self.path)
        self.invariants.on_violation = self.over.set
        self.world.on_event = self.invariants.after_event
        if scenario.broken:
            self.world.nodes[scenario.broken].fails_with = scenario.target.id
        self._refusals = 0  # refused requests to reject the canary
        self._faults = 0  # faults that are still in progress

    # Fault injection

    def _committed(self) -> str:
        return self.invariants.committed()

    def _journaled(self, event: Event) -> str:
        self.invariants.note(f"-- {event.node} has done {event.order} {event.order.title}")
        return f"{self.invariants.wish} {event.order}"

    async def _happen(self, fault: Fault) -> None:
        task_id, world = self.invariants.task_id, self.world
        world.advance()
        self._faults += 1
        if fault.kind == "abort":
            await self._ask("abort the task", lambda service: service.abort(task_id))
        elif fault.kind == "pause":
            await self._ask("pause the task", lambda service: service.pause(task_id))
        elif fault.kind == "finalize":
            await self._send(Wish.FINALIZE)
        elif fault.kind not in _OF_CLIENTS or (world.elected is not None and world.nodes[world.elected].working):
            self.invariants.unguarded |= fault.kind == "exclusion removed"
            await cause(self, fault)
        self._faults -= 1

    # Simulated operator

    async def _play(self, service: Service) -> str:
        if self.scenario.hooked:
            hooks = HookStore(service.store.database, Encryption(self.settings.master_key_path))
            await hooks.write(self.cluster.id, TrafficHook(HookKind.COMMAND, argv=("simulated",)))
        self._meanwhile(self.supervise())
        for wish in self.scenario.wishes:
            await self._insist(wish)
            if not self.invariants.task_id:
                return "refused"
            await self._settle(service)
        await self._calm_down(service)
        if self.invariants.violations:
            return "broken"
        task = await service.task(self.invariants.task_id)
        self.invariants.judge_all(task, await service.cluster(self.cluster.id))
        name = f"automatic {self.invariants.wish}" if task.plan.automatic else str(self.invariants.wish)
        return name if task.status is TaskStatus.SUCCESS else f"aborted {name}"

    @property
    def _goes_on(self) -> bool:
        return not self.invariants.violations and self.clock.elapsed_s() < _LONGEST_S

    async def _insist(self, wish: Wish) -> None:
        """Repeat a request until it is accepted.

        A request that needs rollback data is sent only once if there is none, and must be refused.
        """
        invariants, before = self.invariants, self.invariants.task_id
        if wish is Wish.UPGRADE and invariants.kept is not None:
            return
        for _ in range(_TRIES_MAX):
            hopeless = wish in {Wish.ROLLBACK, Wish.FINALIZE} and invariants.kept is None
            if await self._send(wish) and hopeless:
                invariants.violated(f"Shardlift grants a {wish} without kept files")
            granted = invariants.kept is None if wish is Wish.FINALIZE else invariants.task_id != before
            if hopeless or granted or not self._goes_on:
                return
            await self._repair_hosts(start=wish is not Wish.ROLLBACK or self.scenario.meddles)
        invariants.violated(f"Shardlift refuses the {wish} for ever")

    async def _send(self, wish: Wish) -> bool:
        """Send one request and return whether it was accepted."""
        scenario, task_id = self.scenario, self.invariants.task_id
        policy = Policy(canary=scenario.canary, downtime=not scenario.canary)
        strategy = scenario.strategy if scenario.canary else None
        upgrade = UpgradeRequest(self.cluster.id, scenario.target.id, strategy=strategy, policy=policy)

        async def request(service: Service) -> object:
            if wish is Wish.RESTART:
                return await service.move(RestartRequest(self.cluster.id, policy=policy))
            if wish is Wish.UPGRADE or wish is Wish.REJECTION:
                return await service.upgrade(upgrade)
            end: Callable[[Task], Awaitable[object]]
            end = service.way_back.rollback if wish is Wish.ROLLBACK else service.way_back.finalize
            return await end(await service.task(task_id))

        asked = Wish.UPGRADE if wish is Wish.REJECTION else wish
        self.invariants.asked.add(asked)
        return await self._ask(str(asked), request) is not None

    async def _settle(self, service: Service) -> None:
        """Act as the operator until the latest task succeeds, or is aborted and leaves a working cluster."""
        invariants, failures, used = self.invariants, 0, self.invariants.status is not TaskStatus.RUNNING
        while self._goes_on and invariants.status is not TaskStatus.SUCCESS:
            if invariants.status is TaskStatus.RUNNING:
                if self.scenario.canary or invariants.stored("SELECT 1 FROM task WHERE paused"):
                    await self._let_continue(await service.task(invariants.task_id))
                await self._pause(_LOOK_S)
                continue
            task = await service.task(invariants.task_id)
            failures += 1
            if task.aborting and (not invariants.changed or invariants.wish is Wish.RESTART):
                return
            if failures > _TRIES_MAX:
                invariants.violated(f"the {invariants.wish} fails for ever: {task.fail_message}")
            await self._after_failure(task, failures)
        if not used and invariants.wish is Wish.UPGRADE and invariants.kept is not None:
            await self._use()

    async def _let_continue(self, task: Task) -> None:
        if task.status is not TaskStatus.RUNNING or task.aborting:
            return
        if task.paused:
            await self._ask("resume the task", lambda service: service.resume(task.id))
        elif task.waits and task.waits.kind is WaitKind.APPROVAL:
            self.invariants.asked.add(Wish.REJECTION)
            if await self._ask("reject the canary", lambda service: service.reject(task.id)) is not None:
                return
            await self._repair_hosts(start=True)
            self._refusals += 1
            if self._refusals >= _TRIES_MAX or self.world.copies_on(task.plan.nodes[0].name):
                await self._ask("approve the canary", lambda service: service.approve(task.id))

    async def _after_failure(self, task: Task, failures: int) -> None:
        """Retry a failed task or roll back. The operator also tries a rollback after every third failure."""
        invariants, scenario = self.invariants, self.scenario
        self.retries += 1
        self._failed(f"the {invariants.wish}", task.fail_message or "")
        if not task.aborting and not any(row.status is StepStatus.FAILED for row in task.steps):
            invariants.violated(f"the {invariants.wish} has failed, but none of its sub-steps")
        gives_up = (scenario.gives_up and invariants.wish is Wish.UPGRADE) or failures % 3 == 0
        if invariants.changed and (task.aborting or gives_up):
            await self._insist(Wish.ROLLBACK)
        else:
            await self._repair_hosts(start=scenario.meddles or not invariants.changed)
            await self._ask("retry the task", lambda service: service.retry(task.id))

    async def _repair_hosts(self, *, start: bool) -> None:
        """Remove all causes of failure, and restore damaged rollback data as if from a backup.

        With `start`, also start the stopped nodes.
        """
        await self._pause(_LOOK_S)
        self.world.repair()
        for node in self.world.nodes.values():
            for kept in node.kept.values():
                kept.damaged = False
        for index in [one for one in self.world.indices.values() if PIN in one.settings]:  # a rollback restores the pin
            self.world.put_index_setting(index.name, PIN, None)
        self.invariants.note("a person repairs the hosts")
        if start and any(node.pid is None for node in self.world.nodes.values()):
            await cause(self, Fault(0.0, "a person starts"))
            await self._pause(_CALM_S)

    async def _use(self) -> None:
        """Make random changes on the new version, which a rollback must undo."""
        for fault in self.dice.sample(_USES, self.dice.randint(0, len(_USES))):
            await self._happen(fault)
        if self.world.elected is not None and self.dice.random() < 1 / 2:
            with suppress(EngineError):
                snapshots.begin(self.world, f"later-{len(self.world.snapshots)}", "*")
                self.invariants.note("the new version takes a snapshot")
        await self._pause(_LOOK_S)

    async def _calm_down(self, service: Service) -> None:
        """End all faults, start the nodes that they stopped, and wait for the runner to clean up."""
        self._waiting, self._armed = [], []
        await self._pause(_CALM_S)
        while self._faults and self._goes_on:
            await self._pause(_LOOK_S)
        await self._settle(service)
        self.world.repair()
        task = await service.task(self.invariants.task_id)
        failed = any(row.status is StepStatus.FAILED for row in task.steps)
        for node in self.world.nodes.values():
            if node.pid is None and (failed or node.name in self.invariants.faulted):
                self.world.start(node)
                await self._pause(node.boot_s + _LOOK_S)
        if self._goes_on:
            await self._cleaned_up(service)
        self.world.advance()
