"""A trial in which an operator upgrades through two hops, changes course often, and reads each summary."""

import json
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from shardlift.errors import NotFoundError, ShardliftError
from shardlift.model import (
    EngineKind,
    Image,
    Policy,
    SnapshotState,
    Strategy,
    Task,
    TaskKind,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    WaitKind,
)
from shardlift.model.requests import Control, UpgradeRequest
from shardlift.service.service import Service
from shardlift.simulator import snapshots
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.store.codec import decode_plan
from shardlift.summary import state_loader, summaries
from shardlift.summary.data import Summary
from trials.invariants import Invariants
from trials.path_controls import control_path
from trials.process import SimulatedProcess
from trials.scenario import ScenarioIndex, ScenarioNode, TrialScenario
from trials.trial import Trial
from trials.ways_back.offers import OfferChecker

FIRST_WAY_BACK_SEED = 7_000_000
_IMAGES = (
    tuple(make_sim_image(version) for version in ("1.3.20", "2.19.4", "3.4.0")),
    tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.29", "8.19.4", "9.1.4")),
)
_NODES = (ScenarioNode(("cluster_manager", "data", "ingest"), "zone-a", 2.0),) * 3
_REQUESTS_MAX = 4
_REQUEST_TIMEOUT_S = 8 * 3600.0
_POLL_INTERVAL_S = 10.0
_SETTLE_S = 65.0  # longer than any cache of a summary, and than a snapshot
_LONG_WAIT_S = 4000.0


def _generate_scenario(seed: int) -> TrialScenario:
    rng = random.Random(seed)  # noqa: S311  (seeded for reproducibility)
    indices = tuple(ScenarioIndex(f"index-{at:02d}", 1, 1, MIB) for at in range(rng.choice((1, 2, 2, 4, 4, 30))))
    kills = tuple(rng.randint(1, 400) for _ in range(rng.choice((0, 0, 1, 3))))
    strategy = rng.choice((Strategy.IN_PLACE, Strategy.DRAIN))
    return TrialScenario(seed=seed, nodes=_NODES, indices=indices, strategy=strategy, kills=kills)


class _WayBackInvariants(Invariants):
    record_new_task: Callable[[], None]

    def check_side_effect(self, process: SimulatedProcess, call: str, where: str) -> None:
        """Notice each task before it changes a node, also one that a path has started."""
        self.record_new_task()
        super().check_side_effect(process, call, where)


class WayBackTrial(Trial):
    """The operator approves, rejects, aborts and repeats. Snapshots and indices come and go in between."""

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        super().__init__(_generate_scenario(seed), home, template, _IMAGES[seed % 2])
        self.invariants = _WayBackInvariants(self.world, self.clock, self.path, self.invariants.target)
        self.invariants.on_violation = self.violation_event.set
        self.invariants.record_new_task = self._record_new_task
        releases = {image: (image.engine is EngineKind.OPENSEARCH, image.version) for image in self.images}
        self._offers = OfferChecker(self.invariants.snapshots.ledger, releases)
        self._request = UpgradeRequest(self.cluster.id, "")
        self._task_ids: set[str] = set()
        self._earlier_indices: set[str] = set()
        self._abort_after: int | None = None
        self._created = 0
        self.world.on_event = self._handle_event

    def _handle_event(self, line: str) -> None:
        self.invariants.handle_event(line)
        self._offers.observe(is_canary_isolated=self.invariants.canary.image_id is not None)

    def _record_new_task(self) -> None:
        row = self.invariants.query_first_row(
            "SELECT id, plan FROM task WHERE status = 'RUNNING' AND kind = 'UPGRADING'"
        )
        if row is None or row[0] in self._task_ids:
            return
        self._task_ids.add(row[0])
        self.invariants.record_plan(plan := decode_plan(json.loads(row[1])))
        self.invariants.snapshots.is_waived = self._request.snapshot is False
        has_new_node = any(node.image_id == plan.image_id for node in self.world.nodes.values())
        if plan.canary is None or has_new_node:  # also after an earlier, rejected canary
            self.invariants.canary.permit_shards()

    async def _run_scenario(self, service: Service) -> str:
        self._run_in_background(self.supervise_processes())
        for _ in range(_REQUESTS_MAX):
            await self._change_snapshots_and_indices(service)
            if await self._start_upgrade(service):
                await self._follow_upgrade(service)
                await self._decide_on_held_canary(service)
                await self._check_summary(service)
                await self._change_snapshots_and_indices(service)
                await self._check_summary(service)
            if self.invariants.violations:
                return "broken"
            if {node.image_id for node in self.world.nodes.values()} == {self.images[-1].id}:
                return "upgraded"
        return "not upgraded"

    async def _start_upgrade(self, service: Service) -> bool:
        rng = self.rng
        await self._repair_cluster(service)
        oldest = min(self.world.nodes.values(), key=lambda node: node.release)
        later = [image for image in self.images if image.version > oldest.version]
        policy = Policy(canary=rng.random() < 2 / 3)
        request = UpgradeRequest(self.cluster.id, rng.choice(later).id, self.scenario.strategy, policy=policy)
        self._request = request = replace(request, snapshot=rng.choice((None, None, True, False)), reindex=True)
        self._task_ids, self._earlier_indices = set(), set(self.world.indices)
        self._abort_after = rng.choice((None, None, None, None, 0, 1, 2))
        if rng.random() < 1 / 5:
            rng.choice(list(self.world.nodes.values())).starts = False
        self.invariants.log_event(f"a person upgrades to {request.image}: {policy.canary=}, {request.snapshot=}")
        try:
            await service.upgrades.start(request)
        except ShardliftError as error:
            self.invariants.log_event(f"refused: {error.message}")
            return False
        return True

    async def _follow_upgrade(self, service: Service) -> None:
        deadline_s = self.clock.elapsed_s() + _REQUEST_TIMEOUT_S
        while not self.invariants.violations:
            task, path = await self._find_latest_task(service), await self._find_running_path(service)
            is_running = task is not None and task.status is TaskStatus.RUNNING
            has_failed = task is not None and task.status is TaskStatus.FAILED and not task.aborting
            if self.clock.elapsed_s() > deadline_s:
                self.invariants.report_violation(f"the upgrade has not ended: {path and path.waiting_for}")
            elif task is not None and is_running:
                await self._attend_task(service, task)
            elif task is not None and has_failed and task.kind is TaskKind.UPGRADING and not task.rejected:
                await self._handle_failed_task(service, task)
            elif path is None:
                return
            elif path.waits is not None and path.waits.kind is WaitKind.HOP_BLOCKED:
                self.invariants.log_event(f"a person aborts the blocked path: {path.waiting_for}")
                await control_path(service, Control.ABORT, self.cluster)
            await self._sleep(_POLL_INTERVAL_S)

    async def _find_latest_task(self, service: Service) -> Task | None:
        return next(iter((await service.list_tasks(self.cluster.id, limit=1)).items), None)

    async def _find_running_path(self, service: Service) -> UpgradePath | None:
        with suppress(NotFoundError):
            path = await service.upgrade_paths.load_latest(self.cluster)
            return path if path.status is UpgradePathStatus.RUNNING else None
        return None

    async def _attend_task(self, service: Service, task: Task) -> None:
        if task.kind is not TaskKind.UPGRADING or task.aborting or task.rejected:
            return
        if task.waits is not None and task.waits.kind is WaitKind.APPROVAL and not task.approved:
            await self._decide_on_canary(service, task)
        elif self._abort_after is not None and len(task.completed) >= self._abort_after:
            self._abort_after = None
            await self._send(service, "abort", task)

    async def _decide_on_canary(self, service: Service, task: Task) -> None:
        await self._change_snapshots_and_indices(service)
        if self.rng.random() < 1 / 8:
            await self.clock.sleep(_LONG_WAIT_S)
        summary = await self._check_summary(service)
        action = self.rng.choice(("approve", "approve", "approve", "reject", "abort"))
        if self.invariants.violations:
            return
        if action == "approve":
            self.invariants.snapshots.record_decision()
            self.invariants.canary.permit_shards()
        if action == "approve" and "An approval must be forced" in summary.detail:
            self.invariants.snapshots.is_waived = True
            await self._send(service, action, task, force=True)
        else:
            await self._send(service, action, task)

    async def _handle_failed_task(self, service: Service, task: Task) -> None:
        self.invariants.log_event(f"FAILED: {task.fail_message}")
        await self._check_summary(service)
        self.retries += 1
        await self._repair_cluster(service)
        await self._send(service, self.rng.choice(("retry", "abort")), task)

    async def _send(self, service: Service, action: str, task: Task, **options: bool) -> None:
        self.invariants.log_event(f"a person requests: {action} {' '.join(options)}".rstrip())
        try:
            await getattr(service, action)(task.id, **options)
        except ShardliftError as error:
            self.invariants.log_event(f"refused: {error.message}")

    # Other clients

    async def _change_snapshots_and_indices(self, service: Service) -> None:
        actions = (self._take_snapshot, self._take_snapshot, self._delete_snapshot, self._change_indices)
        for _ in range(self.rng.choice((0, 1, 1, 2))):
            await self.rng.choice(actions)(service)
            await self.clock.sleep(_SETTLE_S)

    async def _take_snapshot(self, service: Service) -> None:
        """Take a snapshot of all indices or of every second one, with Shardlift or without. Some lose a shard."""
        self._created += 1
        name, by = f"taken-{self._created}", self.rng.choice(("shardlift", "policy", "failing policy"))
        indices = self.rng.choice(("*", ",".join(sorted(self.world.indices)[::2])))
        self.invariants.log_event(f"{by} takes {name} of {indices[:40]}")
        try:
            if by == "shardlift":
                cluster = await service.load_cluster(self.cluster.id)
                await service.snapshots.create(cluster, name, indices=indices.strip("*"))
            else:
                self.world.advance()
                snapshots.start_snapshot(self.world, name, indices)
        except ShardliftError as error:
            self.invariants.log_event(f"refused: {error.message}")
            return
        self.invariants.snapshots.check()
        await self.clock.sleep(_POLL_INTERVAL_S)
        self.world.advance()
        if by == "failing policy":
            self.world.snapshots[name] = replace(self.world.snapshots[name], state=SnapshotState.PARTIAL)

    async def _delete_snapshot(self, _service: Service) -> None:
        if names := list(self.world.snapshots):
            name = self.rng.choice(names[-2:])
            self.invariants.log_event(f"another client deletes {name}")
            self.invariants.repository.record_deletion(name)
            snapshots.delete_snapshot(self.world, name)

    async def _change_indices(self, _service: Service) -> None:
        self.world.advance()
        if len(self.world.indices) > 1 and self.rng.random() < 1 / 2:
            index = self.world.indices[self.rng.choice(sorted(self.world.indices))]
            self._offers.deleted |= {index.name, *index.aliases}
            self.invariants.log_event(f"another client deletes {index.name}")
            self.world.delete_index(index.name)
        else:
            self._created += 1
            self.invariants.log_event(f"another client creates new-{self._created}")
            self.world.create_index(IndexSpec(f"new-{self._created}", 1, 1, MIB))
            self._earlier_indices.add(f"new-{self._created}")

    # Summaries

    async def _check_summary(self, service: Service) -> Summary:
        """Read the summary of the latest task, and restore its ways back."""
        await self.clock.sleep(_SETTLE_S)
        cluster, task = await service.load_cluster(self.cluster.id), await self._find_latest_task(service)
        state = await state_loader.load_cluster_state(service, cluster, task, wait_for_reading=True)
        summary = await summaries.summarize_task_or_upgrade_path(service, state, may_act=True)
        for way_back in summary.ways_back:
            self.invariants.log_event(f"offered for {way_back.version}: {way_back.text}")
        sources = await self._list_sources(service)
        replaced = self._earlier_indices - self.world.indices.keys() - self._offers.deleted
        for violation in self._offers.iter_violations(summary, sources, sorted(replaced) if sources else ()):
            self.invariants.report_violation(violation)
        return summary

    async def _list_sources(self, service: Service) -> list[Image]:
        """Return the releases that the tasks of the current request have left, or that a waiting canary would."""
        tasks = [task for task in (await service.list_tasks(self.cluster.id)).items if task.id in self._task_ids]
        running = {node.image_id for node in self.world.nodes.values()}
        newest = max(at for at, image in enumerate(self.images) if image.id in running)
        targets = {task.image_id for task in tasks if task.completed or task.status is TaskStatus.RUNNING}
        return [old for old, new in zip(self.images[:newest], self.images[1:], strict=False) if new.id in targets]
