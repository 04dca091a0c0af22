"""Scenarios that run on both the simulator and real nodes, each followed by its expected result.

Both runs must produce that result, so any difference between the simulator and the engines fails one of the two tests.

The tests compare the status and attempts of each sub-step in start order; the rule, severity, subject and deciders of
each finding; and the placement of each shard. The comparison is exact, because each shard copy has only one possible
target. Timing and wording are not compared. The comparison is looser where the engine has a choice: either of two
identical indices can move first, and after rebalancing only the number of copies per node counts.
"""

import asyncio
from dataclasses import dataclass

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import CopyState, Image, Node, ShardCopy, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.clusters.scenario_cluster import (
    ALL_STEPS,
    FIRST,
    INCLUDE,
    POSITIONS,
    REBALANCE,
    SECOND,
    THIRD,
    ScenarioCluster,
    ScenarioOutcome,
    make_successful_steps,
)
from tests.support.clusters.worlds import trigger_once

_EXCLUDE = "cluster.routing.allocation.exclude._name"
_RATE = "indices.recovery.max_bytes_per_sec"
_REQUIRE = "index.routing.allocation.require._name"
_STOP_TIMEOUT_S = 60.0
_DEADLOCK_INDEX_COUNT = 6


async def run_in_place_scenario(cluster: ScenarioCluster, target: str) -> ScenarioOutcome:
    """Run an in-place upgrade. While a node is down, its shards are not reallocated and replicas are promoted."""
    request = await cluster.plan_upgrade(target, Strategy.IN_PLACE)
    await cluster.create_ring_indices()
    task = await cluster.service.upgrade(request)
    await cluster.run_tasks()
    outcome = await cluster.collect_outcome(task)
    await cluster.delete_indices()
    return outcome


IN_PLACE = ScenarioOutcome(
    status=TaskStatus.SUCCESS,
    steps=tuple(row for position in POSITIONS for row in make_successful_steps(position, ALL_STEPS)),
    copies={"ring-1": (FIRST, SECOND), "ring-2": (SECOND, THIRD), "ring-3": (FIRST, THIRD)},
)


@dataclass(frozen=True)
class DrainScenarioResult:
    """The outcomes of the drain scenario: after a stuck shard copy, after a failed startup, and at the end.

    `balanced`: the number of shard copies per node after rebalancing.
    """

    stuck: ScenarioOutcome
    down: ScenarioOutcome
    done: ScenarioOutcome
    balanced: dict[str, int]


async def run_drain_scenario(cluster: ScenarioCluster, target: str) -> DrainScenarioResult:
    """Run an upgrade with the drain strategy, retrying after each of two injected failures.

    A shard copy cannot leave the first node, and the second node fails to start.
    """
    request = await cluster.plan_upgrade(target, Strategy.DRAIN)
    await cluster.create_ring_indices()
    for solo in ("solo-1", "solo-2"):
        await cluster.create_index(solo, FIRST)
        # Leave each index only one possible target node.
        await cluster.operator.update_index_settings(solo, {INCLUDE: f"{cluster.names[FIRST]},{cluster.names[SECOND]}"})
    await cluster.wait_until_stable()
    task, pinned = await _pin_shard_during_evacuation(cluster, request)
    stuck = await cluster.collect_outcome(task)

    await cluster.operator.update_index_settings(pinned, {_REQUIRE: None})
    await cluster.operator.break_startup(cluster.names[SECOND])
    await cluster.service.retry(task.id)
    await cluster.run_tasks()
    down = await cluster.collect_outcome(task)

    await cluster.operator.repair_startup(cluster.names[SECOND])
    await cluster.service.retry(task.id)
    await cluster.run_tasks()
    done = await cluster.collect_outcome(task)
    balanced = await _rebalance_shards(cluster)
    await cluster.delete_indices()
    return DrainScenarioResult(stuck, down, done, balanced)


async def _pin_shard_during_evacuation(cluster: ScenarioCluster, request: UpgradeRequest) -> tuple[Task, str]:
    """Pin a queued shard copy to the first node while that node is evacuated. Return the task and the index name."""
    # Copies move slowly and one at a time, so one is still queued while the other is relocating.
    await cluster.engine.put_setting("transient", _RATE, "40kb")
    task = await cluster.service.upgrade(request)
    started = asyncio.Event()
    runner = asyncio.create_task(
        cluster.run_tasks(trigger_once(StepEvent("begun", cluster.names[FIRST], 0), started.set))
    )
    await started.wait()

    async def fetch_unreplicated_indices() -> dict[CopyState, str]:
        return {
            copy.state: copy.index for copy in await cluster.fetch_node_shards(FIRST) if copy.index.startswith("solo")
        }

    by_state = await cluster.poll_until(
        fetch_unreplicated_indices, lambda by_state: set(by_state) == {CopyState.RELOCATING, CopyState.STARTED}
    )
    pinned = by_state[CopyState.STARTED]
    cluster.parts = {pinned: "pinned", by_state[CopyState.RELOCATING]: "moved"}
    await cluster.operator.update_index_settings(pinned, {_REQUIRE: cluster.names[FIRST]})
    await cluster.engine.put_setting("transient", _RATE, None)
    await runner
    return task, pinned


async def _rebalance_shards(cluster: ScenarioCluster) -> dict[str, int]:
    """Rebalance the six shard copies, which are on two nodes, and return the number of copies per node."""
    for solo in cluster.parts:
        await cluster.operator.delete_index(solo)
    await cluster.engine.put_setting("persistent", REBALANCE, None)

    async def count_copies_per_node() -> dict[str, int]:
        copies = await cluster.engine.fetch_shards()
        assert not any(copy.state is CopyState.UNASSIGNED for copy in copies), copies
        return {position: sum(copy.node == name for copy in copies) for position, name in cluster.names.items()}

    seen = await cluster.poll_until(count_copies_per_node, lambda seen: len(set(seen.values())) == 1)
    await cluster.wait_until_stable()
    return seen


DRAIN = DrainScenarioResult(
    stuck=ScenarioOutcome(
        status=TaskStatus.FAILED,
        steps=((FIRST, 0, StepStatus.FAILED, 1),),
        copies={
            "ring-1": (THIRD, SECOND),
            "ring-2": (SECOND, THIRD),
            "ring-3": (THIRD, SECOND),
            "moved": (SECOND,),
            "pinned": (FIRST,),
        },
        findings=(("drain_can_end", "block", f"pinned[0] on {FIRST}", frozenset({"filter"})),),
    ),
    down=ScenarioOutcome(
        status=TaskStatus.FAILED,
        steps=(
            *make_successful_steps(FIRST, ALL_STEPS, _0=2),
            *make_successful_steps(SECOND, range(10)),
            (SECOND, 10, StepStatus.FAILED, 1),
        ),
        copies={
            "ring-1": (THIRD, FIRST),
            "ring-2": (FIRST, THIRD),
            "ring-3": (THIRD, FIRST),
            "moved": (FIRST,),
            "pinned": (FIRST,),
        },
        logged=True,
    ),
    done=ScenarioOutcome(
        status=TaskStatus.SUCCESS,
        steps=(
            *make_successful_steps(FIRST, ALL_STEPS, _0=2),
            *make_successful_steps(SECOND, ALL_STEPS, _10=2),
            *make_successful_steps(THIRD, ALL_STEPS),
        ),
        copies={
            "ring-1": (SECOND, FIRST),
            "ring-2": (FIRST, SECOND),
            "ring-3": (SECOND, FIRST),
            "moved": (FIRST,),
            "pinned": (FIRST,),
        },
    ),
    balanced={FIRST: 2, SECOND: 2, THIRD: 2},
)


@dataclass(frozen=True)
class StuckShardReason:
    """The reason why a shard copy cannot move: the engine's decision and the rejecting deciders for each node."""

    role: str
    primary_on: str
    can_move: str
    deciders: tuple[tuple[str, frozenset[str]], ...]


@dataclass(frozen=True)
class DeadlockScenarioResult:
    """The shard copies that cannot leave the second node, before (`held`) and after (`stuck`) rebalancing.

    `went_over`: the numbers of primaries and replicas that the balancer moved to the upgraded node.
    """

    held: tuple[StuckShardReason, ...]
    went_over: tuple[int, int]
    stuck: tuple[StuckShardReason, ...]


async def run_version_deadlock_scenario(cluster: ScenarioCluster, target: str) -> DeadlockScenarioResult:
    """Upgrade the first node manually, then evacuate the second node both before and after rebalancing.

    If a primary is on an upgraded node, its replica cannot be allocated to an old one. All primaries start on the third
    node, so the balancer always moves a third of them.
    """
    await cluster.plan_upgrade(target, Strategy.DRAIN)
    await cluster.engine.put_setting("persistent", REBALANCE, "none")
    for number in range(_DEADLOCK_INDEX_COUNT):
        await cluster.create_index(f"trap-{number}", THIRD, SECOND)
    await cluster.wait_until_stable()
    await _upgrade_manually(cluster, await cluster.load_node(FIRST), cluster.service.backend.get_image(target))

    second_evacuation = await _evacuate_node(cluster, SECOND)
    first_evacuation = await _evacuate_node(cluster, FIRST)
    assert first_evacuation == (), "the first node is empty again"

    await cluster.engine.put_setting("persistent", REBALANCE, "all")
    await cluster.poll_until(
        lambda: cluster.fetch_node_shards(FIRST), lambda seen: len(seen) == 2 * _DEADLOCK_INDEX_COUNT // len(POSITIONS)
    )
    await cluster.wait_until_stable()
    primaries = [copy.primary for copy in await cluster.fetch_node_shards(FIRST)]
    stuck = await _evacuate_node(cluster, SECOND)
    return DeadlockScenarioResult(second_evacuation, (primaries.count(True), primaries.count(False)), stuck)


async def _upgrade_manually(cluster: ScenarioCluster, node: Node, image: Image) -> None:
    """Upgrade the node as described in the engine's documentation, with an empty data path."""
    driver = cluster.driver
    await driver.prepare_image(image)
    await driver.back_up_config(node, task_id="by-hand")
    await driver.stop(node, timeout_s=_STOP_TIMEOUT_S)
    await driver.switch_image(node, image, task_id="by-hand", fresh_data=True)
    await driver.restore_config(node, image, task_id="by-hand")
    await driver.start(node)

    async def fetch_version() -> str | None:
        if not await cluster.engine.is_reachable(node.name):
            return None
        return next(
            (str(member.version) for member in await cluster.engine.fetch_nodes() if member.name == node.name), None
        )

    await cluster.poll_until(fetch_version, lambda seen: seen == str(image.version))
    await cluster.wait_until_stable()


async def _evacuate_node(cluster: ScenarioCluster, position: str) -> tuple[StuckShardReason, ...]:
    """Evacuate the node, remove the exclusion, and return the reason why each remaining shard copy is stuck."""
    await cluster.engine.put_setting("persistent", _EXCLUDE, cluster.names[position])

    async def explain_remaining_shards() -> tuple[StuckShardReason, ...] | None:
        await cluster.wait_until_stable()
        try:
            return tuple(
                [await _explain_allocation(cluster, copy) for copy in await cluster.fetch_node_shards(position)]
            )
        except EngineError:  # the copy has moved in the meantime
            return None

    reasons = await cluster.poll_until(
        explain_remaining_shards,
        lambda reasons: reasons is not None and all(reason.can_move == "no" for reason in reasons),
    )
    await cluster.engine.put_setting("persistent", _EXCLUDE, None)
    assert reasons is not None
    return reasons


async def _explain_allocation(cluster: ScenarioCluster, copy: ShardCopy) -> StuckShardReason:
    explained = await cluster.engine.explain_allocation(copy)
    primary = next(
        shard for shard in await cluster.engine.fetch_shards() if shard.group == copy.group and shard.primary
    )
    deciders: dict[str, set[str]] = {}
    for decision in explained.decisions:
        if decision.verdict == "NO" and decision.node not in {None, copy.node}:
            deciders.setdefault(cluster.get_position(decision.node), set()).add(decision.decider)
    return StuckShardReason(
        role="primary" if copy.primary else "replica",
        primary_on=cluster.get_position(primary.node),
        can_move=explained.can_move,
        deciders=tuple((position, frozenset(deciders[position])) for position in POSITIONS if position in deciders),
    )


_STUCK_REPLICA = StuckShardReason(
    role="replica",
    primary_on=FIRST,
    can_move="no",
    deciders=((FIRST, frozenset({"same_shard"})), (THIRD, frozenset({"node_version"}))),
)
DEADLOCK = DeadlockScenarioResult(held=(), went_over=(2, 2), stuck=(_STUCK_REPLICA, _STUCK_REPLICA))
