"""Trials that abort one member of an upgrade group: before its task, at its canary, or at a random point."""

import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from shardlift.background.loops import Loops
from shardlift.engine.protocol import Engine
from shardlift.errors import RefusedError
from shardlift.hosts.protocol import Provisioner
from shardlift.model import Cluster, Image, Policy, Strategy, Task, TaskStatus, WaitKind
from shardlift.model.requests import Control, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.world import SimWorld
from trials.canaries import CanaryInvariant
from trials.cluster import IMAGES, OLD, TARGET, build_cluster_record, build_simulated_cluster
from trials.invariants import Invariants
from trials.path_controls import control_path
from trials.process import SimulatedProcess
from trials.scenario import ScenarioFault, ScenarioIndex, ScenarioNode, TrialScenario, TriggeredFault
from trials.trial import Trial
from trials.triggered_faults import TriggeredFaultTrial

FIRST_GROUP_SEED = 6_000_000

_NAMES = ("test", "staging", "prod")
_NODES = (ScenarioNode(("cluster_manager", "data", "ingest"), "zone-a", 2.0),) * 3
_TRIAL_TIMEOUT_S = 3600.0
_POLL_INTERVAL_S = 5.0


class GroupBackend(SimBackend):
    """A backend with a simulated cluster for each cluster ID."""

    def __init__(
        self, worlds: dict[str, SimWorld], images: tuple[Image, ...], interceptor: Interceptor | None = None
    ) -> None:
        super().__init__(next(iter(worlds.values())), images, interceptor)
        self._backends = {key: SimBackend(world, images, interceptor) for key, world in worlds.items()}

    def open_engine(self, cluster: Cluster) -> Engine:
        return self._backends[cluster.id].open_engine(cluster)

    def get_cluster_driver(self, cluster: Cluster) -> Provisioner:
        return self._backends[cluster.id].get_driver(cluster.driver)


class GroupInvariants(Invariants):
    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        """Skip the checks that assume a single cluster. The other trials cover them."""


def build_members(trial: Trial, names: Sequence[str]) -> tuple[list[Cluster], dict[str, SimWorld]]:
    """Return the trial's cluster followed by a similar one for each name, and their simulations by cluster ID."""
    clusters, worlds, scenario = [trial.cluster], {trial.cluster.id: trial.world}, trial.scenario
    for number, name in enumerate(names, 1):
        record = build_cluster_record(replace(scenario, seed=scenario.seed + number), trial.clock.now, trial.images[0])
        nodes = tuple(replace(node, http_port=9200 + number, transport_port=9300 + number) for node in record.nodes)
        clusters.append(replace(record, name=name, nodes=nodes))
        worlds[record.id] = build_simulated_cluster(scenario, clusters[-1], trial.clock)
    return clusters, worlds


class GroupTrial(TriggeredFaultTrial):
    """Three clusters with canaries. The clusters before the aborted one must be upgraded, and later ones untouched."""

    loops = Loops.RUNNER | Loops.SNAPSHOTS

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
        indices = (ScenarioIndex("index-0", 2, 1, 2**20),)
        scenario = TrialScenario(seed=seed, nodes=_NODES, indices=indices, strategy=Strategy.IN_PLACE, canary=True)
        self._aborted = rng.randrange(len(_NAMES))
        self._has_snapshots = rng.random() < 1 / 2
        mishaps = [TriggeredFault("abort", 0, rng.randint(0, 30), ScenarioFault(0.0, "killed"))] * rng.randrange(2)
        if point := rng.choice((None, None, 1, rng.randint(1, 40), rng.randint(1, 600))):  # otherwise at the canary
            mishaps.append(TriggeredFault("request", 0, point, ScenarioFault(0.0, "abort")))
        super().__init__(scenario, home, template, IMAGES, mishaps)
        self.invariants = GroupInvariants(self.world, self.clock, self.path, str(TARGET.version))
        self.invariants.on_violation = self.violation_event.set
        self._clusters, self._worlds = build_members(self, _NAMES[1:])
        self._canaries = {
            key: CanaryInvariant(world, self.invariants.report_violation, TARGET.id)
            for key, world in self._worlds.items()
        }
        for world in self._worlds.values():
            world.on_event = self._handle_event
        self._is_aborted = False

    def _handle_event(self, line: str) -> None:
        self.invariants.log_event(line)
        for canary in self._canaries.values():
            canary.check()

    def _build_backend(self, process: SimulatedProcess) -> SimBackend:
        return GroupBackend(
            self._worlds, IMAGES, self.interceptor_type(process, self.invariants, self.rng, self.scenario.rest)
        )

    def build_operator_backend(self) -> SimBackend:
        return GroupBackend(self._worlds, IMAGES)

    def _handle_commit(self) -> str:
        return ""

    async def _apply_fault(self, fault: ScenarioFault) -> None:
        del fault
        await self._abort_member(None)

    async def _abort_member(self, task: Task | None) -> None:
        """Abort the task, or else the member's upgrade path. The operator repeats a request that gets no answer."""
        cluster = self._clusters[self._aborted]

        async def abort(service: Service) -> bool:
            with suppress(RefusedError):  # an earlier request has ended it
                await (control_path(service, Control.ABORT, cluster) if task is None else service.abort(task.id))
            return True

        self._is_aborted = True
        while not await self._send_request(f"abort {cluster.name}", abort) and not self.invariants.violations:
            await self._sleep(_POLL_INTERVAL_S)

    async def _run_scenario(self, service: Service) -> str:
        for cluster in self._clusters[1:]:
            await service.store.add_cluster(cluster)
        request = UpgradeRequest("", TARGET.id, Strategy.IN_PLACE, policy=Policy(canary=True))
        request = replace(request, snapshot=self._has_snapshots)
        await service.upgrades.enqueue([replace(request, cluster_id=cluster.id) for cluster in self._clusters])
        self._run_in_background(self.supervise_processes())
        await self._send_request("show the group", lambda service: service.upgrade_paths.list_running())
        while await self._has_work(service):
            if self.invariants.violations or self.clock.elapsed_s() > _TRIAL_TIMEOUT_S:
                self.invariants.report_violation("the group has not ended")
                return "broken"
            await self._answer_canaries(service)
            await self._sleep(_POLL_INTERVAL_S)
        return await self._check_outcome(service)

    async def _has_work(self, service: Service) -> bool:
        running = [(await service.load_cluster(cluster.id)).running_task for cluster in self._clusters]
        return any(running) or bool(await service.upgrade_paths.list_running())

    async def _answer_canaries(self, service: Service) -> None:
        for number, cluster in enumerate(self._clusters):
            for task in (await service.list_tasks(cluster.id, limit=1)).items:
                if task.waits is None or task.waits.kind is not WaitKind.APPROVAL or task.aborting:
                    continue
                if number == self._aborted and not self._is_aborted:
                    await self._abort_member(self.rng.choice((task, None)))
                elif number != self._aborted:
                    self._canaries[cluster.id].permit_shards()
                    await service.approve(task.id)

    async def _check_outcome(self, service: Service) -> str:
        for number, cluster in enumerate(self._clusters):
            world = self._worlds[cluster.id]
            expected = TARGET if number < self._aborted else OLD
            if {node.image_id for node in world.nodes.values()} != {expected.id}:
                self.invariants.report_violation(f"{cluster.name} does not run only {expected.reference}")
            if number > self._aborted and world.effects:
                self.invariants.report_violation(f"{cluster.name} was changed after an earlier member was aborted")
            if world.count_lost_writes():
                self.invariants.report_violation(f"{cluster.name} has lost acknowledged writes")
        latest = (await service.list_tasks(self._clusters[self._aborted].id, limit=1)).items
        if not latest:
            return "aborted before its task"
        return "rejected" if latest[0].status is TaskStatus.SUCCESS else "aborted before its canary"
