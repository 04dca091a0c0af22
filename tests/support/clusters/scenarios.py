"""Scenarios that run on both the simulator and real nodes, each followed by its expected result.

Both runs must produce that result, so any difference between the simulator and the engines fails one of the two tests.

The tests compare the status and attempts of each sub-step in start order; the rule, severity, subject and deciders of
each finding; and the placement of each shard. The comparison is exact, because each shard copy has only one possible
target. Timing and wording are not compared. The comparison is looser where the engine has a choice: either of two
identical indices can move first, and after rebalancing only the number of copies per node counts.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from shardlift.errors import EngineError
from shardlift.execution.executor import Event
from shardlift.model import CopyState, Image, Node, ShardCopy, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.clusters.scenario_cluster import (
    FIRST,
    INCLUDE,
    PLACES,
    REBALANCE,
    SECOND,
    THIRD,
    WHOLE,
    Outcome,
    ScenarioCluster,
    succeeded,
)
from tests.support.clusters.worlds import once

_EXCLUDE = "cluster.routing.allocation.exclude._name"
_RATE = "indices.recovery.max_bytes_per_sec"
_REQUIRE = "index.routing.allocation.require._name"
_STOP_S = 60.0
_TRAPS = 6


async def in_place(cluster: ScenarioCluster, target: str) -> Outcome:
    """Run an in-place upgrade. While a node is down, its shards are not reallocated and replicas are promoted."""
    request = await cluster.plan(target, Strategy.IN_PLACE)
    await cluster.put_ring()
    task = await cluster.service.upgrade(request)
    await cluster.drive()
    seen = await cluster.outcome(task)
    await cluster.delete_indices()
    return seen


IN_PLACE = Outcome(
    status=TaskStatus.SUCCESS,
    steps=tuple(row for place in PLACES for row in succeeded(place, WHOLE)),
    copies={"ring-1": (FIRST, SECOND), "ring-2": (SECOND, THIRD), "ring-3": (FIRST, THIRD)},
)


@dataclass(frozen=True)
class Drained:
    """The outcomes of the drain scenario: after a stuck shard copy, after a failed startup, and at the end.

    `balanced`: the number of shard copies per node after rebalancing.
    """

    stuck: Outcome
    down: Outcome
    done: Outcome
    balanced: dict[str, int]


async def drain(cluster: ScenarioCluster, target: str) -> Drained:
    """Run an upgrade with the drain strategy, retrying after each of two injected failures.

    A shard copy cannot leave the first node, and the second node fails to start.
    """
    request = await cluster.plan(target, Strategy.DRAIN)
    await cluster.put_ring()
    for solo in ("solo-1", "solo-2"):
        await cluster.put_index(solo, FIRST)
        # Leave each index only one possible target node.
        await cluster.operator.put_index(solo, {INCLUDE: f"{cluster.names[FIRST]},{cluster.names[SECOND]}"})
    await cluster.stable()
    task, pinned = await _pinned_during_the_evacuation(cluster, request)
    stuck = await cluster.outcome(task)

    await cluster.operator.put_index(pinned, {_REQUIRE: None})
    await cluster.operator.break_start(cluster.names[SECOND])
    await cluster.service.retry(task.id)
    await cluster.drive()
    down = await cluster.outcome(task)

    await cluster.operator.repair_start(cluster.names[SECOND])
    await cluster.service.retry(task.id)
    await cluster.drive()
    done = await cluster.outcome(task)
    balanced = await _balanced(cluster)
    await cluster.delete_indices()
    return Drained(stuck, down, done, balanced)


async def _pinned_during_the_evacuation(cluster: ScenarioCluster, request: UpgradeRequest) -> tuple[Task, str]:
    """Pin a queued shard copy to the first node while that node is evacuated. Return the task and the index name."""
    # Copies move slowly and one at a time, so one is still queued while the other is relocating.
    await cluster.engine.put_setting("transient", _RATE, "40kb")
    task = await cluster.service.upgrade(request)
    begun = asyncio.Event()
    driving = asyncio.create_task(cluster.drive(once(Event("begun", cluster.names[FIRST], 0), begun.set)))
    await begun.wait()

    async def solos() -> dict[CopyState, str]:
        return {copy.state: copy.index for copy in await cluster.on(FIRST) if copy.index.startswith("solo")}

    seen = await cluster.until(solos, lambda seen: set(seen) == {CopyState.RELOCATING, CopyState.STARTED})
    pinned = seen[CopyState.STARTED]
    cluster.parts = {pinned: "pinned", seen[CopyState.RELOCATING]: "moved"}
    await cluster.operator.put_index(pinned, {_REQUIRE: cluster.names[FIRST]})
    await cluster.engine.put_setting("transient", _RATE, None)
    await driving
    return task, pinned


async def _balanced(cluster: ScenarioCluster) -> dict[str, int]:
    """Rebalance the six shard copies, which are on two nodes, and return the number of copies per node."""
    for solo in cluster.parts:
        await cluster.operator.delete_index(solo)
    await cluster.engine.put_setting("persistent", REBALANCE, None)

    async def counts() -> dict[str, int]:
        copies = await cluster.engine.shards()
        assert not any(copy.state is CopyState.UNASSIGNED for copy in copies), copies
        return {place: sum(copy.node == name for copy in copies) for place, name in cluster.names.items()}

    seen = await cluster.until(counts, lambda seen: len(set(seen.values())) == 1)
    await cluster.stable()
    return seen


DRAIN = Drained(
    stuck=Outcome(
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
    down=Outcome(
        status=TaskStatus.FAILED,
        steps=(
            *succeeded(FIRST, WHOLE, _0=2),
            *succeeded(SECOND, range(10)),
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
    done=Outcome(
        status=TaskStatus.SUCCESS,
        steps=(*succeeded(FIRST, WHOLE, _0=2), *succeeded(SECOND, WHOLE, _10=2), *succeeded(THIRD, WHOLE)),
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
class Why:
    """The reason why a shard copy cannot move: the engine's decision and the rejecting deciders for each node."""

    role: str
    primary_on: str
    can_move: str
    deciders: tuple[tuple[str, frozenset[str]], ...]


@dataclass(frozen=True)
class Trapped:
    """The shard copies that cannot leave the second node, before (`held`) and after (`stuck`) rebalancing.

    `went_over`: the numbers of primaries and replicas that the balancer moved to the upgraded node.
    """

    held: tuple[Why, ...]
    went_over: tuple[int, int]
    stuck: tuple[Why, ...]


async def version_deadlock(cluster: ScenarioCluster, target: str) -> Trapped:
    """Upgrade the first node manually, then evacuate the second node both before and after rebalancing.

    If a primary is on an upgraded node, its replica cannot be allocated to an old one. All primaries start on the third
    node, so the balancer always moves a third of them.
    """
    await cluster.plan(target, Strategy.DRAIN)
    await cluster.engine.put_setting("persistent", REBALANCE, "none")
    for number in range(_TRAPS):
        await cluster.put_index(f"trap-{number}", THIRD, SECOND)
    await cluster.stable()
    await _upgraded_by_hand(cluster, await cluster.node(FIRST), cluster.service.backend.image(target))

    held = await _left_by_an_evacuation(cluster, SECOND)
    back = await _left_by_an_evacuation(cluster, FIRST)
    assert back == (), "the first node is empty again"

    await cluster.engine.put_setting("persistent", REBALANCE, "all")
    await cluster.until(lambda: cluster.on(FIRST), lambda seen: len(seen) == 2 * _TRAPS // len(PLACES))
    await cluster.stable()
    primaries = [copy.primary for copy in await cluster.on(FIRST)]
    stuck = await _left_by_an_evacuation(cluster, SECOND)
    return Trapped(held, (primaries.count(True), primaries.count(False)), stuck)


async def _upgraded_by_hand(cluster: ScenarioCluster, node: Node, image: Image) -> None:
    """Upgrade the node as described in the engine's documentation, with an empty data path."""
    driver = cluster.driver
    await driver.prepare(image)
    await driver.backup(node, key="by-hand")
    await driver.stop(node, timeout_s=_STOP_S)
    await driver.switch(node, image, key="by-hand", fresh_data=True)
    await driver.restore(node, image, key="by-hand")
    await driver.start(node)

    async def version() -> str | None:
        if not await cluster.engine.answers(node.name):
            return None
        return next((str(seen.version) for seen in await cluster.engine.nodes() if seen.name == node.name), None)

    await cluster.until(version, lambda seen: seen == str(image.version))
    await cluster.stable()


async def _left_by_an_evacuation(cluster: ScenarioCluster, place: str) -> tuple[Why, ...]:
    """Evacuate the node, remove the exclusion, and return the reason why each remaining shard copy is stuck."""
    await cluster.engine.put_setting("persistent", _EXCLUDE, cluster.names[place])

    async def left() -> tuple[Why, ...] | None:
        await cluster.stable()
        try:
            return tuple([await _why(cluster, copy) for copy in await cluster.on(place)])
        except EngineError:  # the copy has moved in the meantime
            return None

    seen = await cluster.until(left, lambda seen: seen is not None and all(why.can_move == "no" for why in seen))
    await cluster.engine.put_setting("persistent", _EXCLUDE, None)
    assert seen is not None
    return seen


async def _why(cluster: ScenarioCluster, copy: ShardCopy) -> Why:
    explained = await cluster.engine.explain(copy)
    primary = next(one for one in await cluster.engine.shards() if one.group == copy.group and one.primary)
    deciders: dict[str, set[str]] = {}
    for decision in explained.decisions:
        if decision.verdict == "NO" and decision.node not in {None, copy.node}:
            deciders.setdefault(cluster.place(decision.node), set()).add(decision.decider)
    return Why(
        role="primary" if copy.primary else "replica",
        primary_on=cluster.place(primary.node),
        can_move=explained.can_move,
        deciders=tuple((place, frozenset(deciders[place])) for place in PLACES if place in deciders),
    )


_STUCK_REPLICA = Why(
    role="replica",
    primary_on=FIRST,
    can_move="no",
    deciders=((FIRST, frozenset({"same_shard"})), (THIRD, frozenset({"node_version"}))),
)
DEADLOCK = Trapped(held=(), went_over=(2, 2), stuck=(_STUCK_REPLICA, _STUCK_REPLICA))
