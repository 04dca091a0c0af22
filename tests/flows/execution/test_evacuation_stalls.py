"""Tests that an evacuation ends, and that the other indices of a busy cluster neither extend nor fail it."""

import asyncio
import itertools
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from shardlift.engine.explanations import parse_explanation
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import (
    Cluster,
    Explanation,
    Move,
    Policy,
    ShardCopy,
    StepRow,
    StepStatus,
    Strategy,
    SubStep,
    Task,
)
from shardlift.simulator import movement
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import Crash, SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True

_MOUNTED_RESPONSE = Path(__file__).parents[2] / "data" / "engine" / "opensearch-2.19.4" / "explain_mounted.json"
_REQUIRE = "index.routing.allocation.require._name"
_RECOVERIES_MAX = "cluster.routing.allocation.node_concurrent_recoveries"
_GIB = 1024 * MIB


class MountingEngine(SimEngine):
    """Explains the started copies of the index `mounted` as OpenSearch does."""

    async def explain_allocation(self, copy: ShardCopy) -> Explanation:
        if copy.index == "mounted":
            return parse_explanation(copy, json.loads(_MOUNTED_RESPONSE.read_text("utf-8")))
        return await super().explain_allocation(copy)


class MountingBackend(SimBackend):
    def open_engine(self, cluster: Cluster) -> Engine:
        return MountingEngine(self.world, self._interceptor, {}, logins=self._logins.get(cluster))


async def evacuate(lab: SimulationLab, task: Task, disturb: Callable[[str], object], position: int = 0) -> StepRow:
    """Run the task until a node's evacuation has ended. `disturb` is called with the node's name when it starts."""
    node = task.total[position]

    def observe(event: StepEvent) -> None:
        if event == StepEvent("begun", node, SubStep.DATA_MIGRATION):
            disturb(node)
        if event == StepEvent("begun", node, SubStep.SAFETY_CHECK):
            raise Crash

    try:
        ended = await lab.run_tasks(observe)
    except Crash:
        ended = await lab.reload_task(task)
    return ended.get_node_steps(node)[SubStep.DATA_MIGRATION]


def repeat(lab: SimulationLab, interval_s: float, action: Callable[[int], object]) -> None:
    numbers = itertools.count()

    def run() -> str:
        action(next(numbers))
        lab.world.schedule_callback(interval_s, run)
        return "a policy has run"

    run()


def create_on(lab: SimulationLab, node: str, name: str, *, size_bytes: int = MIB, pinned: bool = False) -> None:
    lab.world.create_index(IndexSpec(name, 1, 0, size_bytes, {_REQUIRE: node}))
    if not pinned:
        lab.world.put_index_setting(name, _REQUIRE, None)


def roll_over_onto(lab: SimulationLab, node: str) -> None:
    """Keep creating indices on the node, unless it is excluded, faster than each of them can be moved."""

    def roll_over(number: int) -> None:
        create_on(lab, node, f"logs-{number}", size_bytes=400 * MIB)
        if f"logs-{number - 5}" in lab.world.indices:
            lab.world.delete_index(f"logs-{number - 5}")

    repeat(lab, 2, roll_over)


async def submit_with_immovable_indices(lab: SimulationLab, *names: str, shards: int = 1) -> Task:
    """Submit an upgrade whose canary keeps its copies of these indices, because every node has one."""
    for name in names:
        lab.world.create_index(IndexSpec(name, shards, 2))
    await lab.clock.sleep(60)
    return await lab.submit_upgrade(Strategy.AUTO, policy=Policy(canary=True))


def list_stalled_shards(row: StepRow) -> object:
    return row.evidence.get("shards_left") if row.evidence.get("findings") else row.desc


@pytest.mark.lab(backend_type=MountingBackend, indices=0)
async def test_unexplained_copy_stays_if_shard_has_another_copy(lab: SimulationLab) -> None:
    task = await submit_with_immovable_indices(lab, "mounted")
    row = await evacuate(lab, task, lambda _node: None)
    assert row.evidence.get("copies_kept") == ["mounted[0]"]


@pytest.mark.lab(backend_type=MountingBackend)
async def test_unexplained_last_copy_fails_evacuation_with_its_cause(lab: SimulationLab) -> None:
    row = await evacuate(lab, await lab.submit_upgrade(), lambda node: create_on(lab, node, "mounted", pinned=True))
    assert list_stalled_shards(row) == ["mounted[0]"]
    assert _REQUIRE in row.evidence["remedy"]


@pytest.mark.lab(replicas=0)
async def test_evacuation_fails_if_disks_stay_full(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    row = await evacuate(lab, task, lambda _node: [lab.world.fill_disk(name) for name in task.total[1:]])
    assert "disk_threshold" in str(row.evidence.get("findings"))


def pin_until_excluded(lab: SimulationLab, node: str, then: Callable[[], object]) -> None:
    """Create the index `late`, which only the allocation filter can move, and call `then` before that happens."""
    create_on(lab, node, "late", pinned=True)

    def release(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "put_setting") and "exclude" in where:
            lab.fault = lambda *_point: None
            then()
            lab.world.put_index_setting("late", _REQUIRE, None)

    lab.fault = release


@pytest.mark.lab(indices=0)
async def test_throttling_without_any_recovery_fails_evacuation(lab: SimulationLab) -> None:
    def forbid_recoveries() -> None:
        lab.world.put_cluster_setting("persistent", _RECOVERIES_MAX, "0")

    row = await evacuate(lab, await lab.submit_upgrade(), lambda node: pin_until_excluded(lab, node, forbid_recoveries))
    assert list_stalled_shards(row) == ["late[0]"]


@pytest.mark.lab(indices=0, recovery_raise_max=1)
async def test_copy_waits_for_long_recoveries_of_other_indices(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    _, second, third = task.total
    for node in lab.world.nodes.values():
        node.disk_bytes = 1000 * _GIB

    def occupy_all_slots() -> None:
        lab.world.put_cluster_setting("persistent", _RECOVERIES_MAX, "1")
        for source, target in ((second, third), (third, second)):
            create_on(lab, source, f"to-{target}", size_bytes=60 * _GIB)
            lab.world.put_index_setting(f"to-{target}", _REQUIRE, target)

    row = await evacuate(lab, task, lambda node: pin_until_excluded(lab, node, occupy_all_slots))
    assert row.status is StepStatus.SUCCESS, row.desc
    assert lab.world.list_node_copies(task.total[0]) == []


@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.AUTO])
@pytest.mark.lab(replicas=0, safety_timeout_s=60, drain_timeout_s=600)
async def test_evacuation_ends_while_new_indices_keep_arriving(lab: SimulationLab, strategy: Strategy) -> None:
    row = await evacuate(lab, await lab.submit_upgrade(strategy), lambda node: roll_over_onto(lab, node))
    assert row.status is StepStatus.SUCCESS, row.desc


@pytest.mark.lab(replicas=0, drain_timeout_s=600)
async def test_moves_of_new_indices_do_not_hide_stalled_copy(lab: SimulationLab) -> None:
    def disturb(node: str) -> None:
        create_on(lab, node, "pinned", pinned=True)
        repeat(lab, 10, lambda number: create_on(lab, node, f"logs-{number}"))

    row = await evacuate(lab, await lab.submit_upgrade(Strategy.AUTO), disturb)
    assert list_stalled_shards(row) == ["pinned[0]"]


@pytest.mark.parametrize("direction", ["to the node", "off the node"])
@pytest.mark.lab(nodes=4, replicas=0, drain_timeout_s=600)
async def test_evacuation_ends_while_policy_keeps_moving_replicated_indices(lab: SimulationLab, direction: str) -> None:
    task = await lab.submit_upgrade(Strategy.AUTO, snapshot=False)
    node, second, third, _ = task.total
    source, target = (second, node) if direction == "to the node" else (node, second)

    def move_next_index(number: int) -> None:
        lab.world.create_index(IndexSpec(f"logs-{number}", 1, 1, MIB, {_REQUIRE: f"{source},{third}"}))
        if full := lab.world.indices.get(f"logs-{number - 1}"):
            full.copy_bytes = 2 * _GIB
            lab.world.rebuild_routing_table()
            lab.world.put_index_setting(full.name, _REQUIRE, f"{target},{third}")
        if number >= 3:
            lab.world.delete_index(f"logs-{number - 3}")

    lab.world.put_cluster_setting("persistent", _RECOVERIES_MAX, "20")
    repeat(lab, 8, move_next_index)
    await lab.clock.sleep(60)
    row = await evacuate(lab, task, lambda _node: None)
    assert row.status is StepStatus.SUCCESS, row.desc


@pytest.mark.lab(indices=0)
async def test_indices_that_are_deleted_before_their_explanation_do_not_fail_evacuation(lab: SimulationLab) -> None:
    task = await submit_with_immovable_indices(lab, *(f"logs-{number}" for number in range(8)))

    def delete_explained_index(_when: str, what: str, where: str) -> None:
        if what == "explain":
            lab.world.delete_index(where.partition("[")[0])

    lab.interceptor.read_fault = delete_explained_index
    row = await evacuate(lab, task, lambda _node: None)
    assert row.status is StepStatus.SUCCESS, row.desc


@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.AUTO])
@pytest.mark.lab(indices=0)
async def test_relocation_that_keeps_failing_fails_evacuation(lab: SimulationLab, strategy: Strategy) -> None:
    lab.world.create_index(IndexSpec("corrupt", 3, 0, 4 * _GIB))

    def fail_relocations(_number: int) -> None:
        moves = [Move(*move.copy.group, move.source, move.target) for move in lab.world.moves]
        movement.cancel_recoveries(lab.world, moves)

    row = await evacuate(lab, await lab.submit_upgrade(strategy), lambda _node: repeat(lab, 15, fail_relocations))
    assert "keeps failing" in row.desc


@pytest.mark.parametrize("strategy", [Strategy.DRAIN, Strategy.AUTO])
@pytest.mark.lab(replicas=0, recovery_raise_max=1)
async def test_pinned_primary_waits_for_its_recovering_replica(lab: SimulationLab, strategy: Strategy) -> None:
    task = await lab.submit_upgrade(strategy)

    def shrink(node: str) -> None:
        create_on(lab, node, "shrunk", size_bytes=8 * _GIB, pinned=True)
        lab.world.put_index_setting("shrunk", _REQUIRE, f"{node},{task.total[1]}")
        lab.world.put_index_setting("shrunk", "index.number_of_replicas", "1")

    row = await evacuate(lab, task, shrink)
    assert row.status is StepStatus.SUCCESS, row.desc


@pytest.mark.lab(indices=0)
async def test_primary_that_stays_does_not_wait_for_snapshot(lab: SimulationLab) -> None:
    task = await submit_with_immovable_indices(lab, "everywhere", shards=9)
    assert any(copy.primary for copy in lab.world.list_node_copies(task.total[0]))
    lab.world.schedule_callback(3000, lambda: lab.world.end_snapshot() or "the snapshot has ended")
    row = await evacuate(lab, task, lambda _node: lab.world.start_snapshot())
    assert row.status is StepStatus.SUCCESS, row.desc
    assert lab.world.snapshotting


@pytest.mark.lab(nodes=4, shards=4)
async def test_replica_that_never_starts_to_recover_fails_evacuation(lab: SimulationLab) -> None:
    def add_replica(node: str) -> None:
        create_on(lab, node, "books")
        lab.world.put_cluster_setting("persistent", _RECOVERIES_MAX, "0")
        lab.world.put_index_setting("books", "index.number_of_replicas", "1")

    row = await evacuate(lab, await lab.submit_upgrade(), add_replica, position=1)
    assert "a replica of books[0] did not start to recover" in row.desc


async def run_until_stop(lab: SimulationLab, task: Task, disturb: Callable[[str], object]) -> StepRow:
    """Run the task until its first node has stopped. `disturb` is called with the node's name before that sub-step."""
    node = task.total[0]

    def observe(event: StepEvent) -> None:
        if event == StepEvent("begun", node, SubStep.NODE_SHUTDOWN):
            disturb(node)
        if event == StepEvent("begun", node, SubStep.NODE_REPLACEMENT):
            raise Crash

    with suppress(Crash):
        await lab.run_tasks(observe)
    return (await lab.reload_task(task)).get_node_steps(node)[SubStep.NODE_SHUTDOWN]


async def test_rollover_during_allocation_hold_does_not_fail_in_place_stop(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    row = await run_until_stop(lab, task, lambda _node: lab.world.create_index(IndexSpec("logs", 6, 1)))
    assert row.status is StepStatus.SUCCESS, row.desc


@pytest.mark.long
async def test_new_shards_do_not_extend_wait_before_stop_without_limit(lab: SimulationLab) -> None:
    row = await run_until_stop(lab, await lab.submit_upgrade(Strategy.AUTO), lambda node: roll_over_onto(lab, node))
    assert "last_started_copy" in row.desc
    assert max(int(name[len("logs-") :]) for name in lab.world.indices if name.startswith("logs-")) < 1000


@pytest.mark.long
@pytest.mark.lab(replicas=0, drain_timeout_s=2000)
async def test_error_after_each_stall_does_not_restart_evacuation_forever(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    calls = ["", ""]

    def fail_report_of_stall(_when: str, what: str, _where: str) -> None:
        calls.append(what)
        if calls[-2:] == ["explain", "observe"]:
            raise EngineError("no node responded")

    lab.interceptor.read_fault = fail_report_of_stall
    async with asyncio.timeout(10_000):
        row = await evacuate(lab, task, lambda _node: [lab.world.fill_disk(name) for name in task.total[1:]])
    assert "no node responded" in row.desc
