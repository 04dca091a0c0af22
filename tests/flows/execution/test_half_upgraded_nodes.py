"""Tests for a partially upgraded node that an operator starts manually.

Shardlift must evacuate, check and stop the node again before it continues.
"""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import Event
from shardlift.model import Policy, StepStatus, Strategy, Task, TaskStatus
from shardlift.simulator.parts import MIB, IndexSpec
from tests.support.clusters.worlds import Crash, Lab, Observer

VIRTUAL_TIME = True
SIX = {"nodes": 6, "zones": ("zone-a", "zone-b", "zone-c")}


async def failed_at(lab: Lab, task: Task, node: str, what: str, *, when: str = "before") -> Task:
    """Run the task with an injected failure of the given host call, and return the failed task."""

    def refuse(*point: str) -> None:
        if point == (when, f"host.{what}", node):
            raise DriverError("input/output error")

    lab.fault = refuse
    failed = await lab.drive()
    lab.fault = lambda *_point: None
    assert failed.status is TaskStatus.FAILED, failed.fail_message
    assert lab.world.nodes[node].pid is None
    return failed


async def started_by_hand(lab: Lab, node: str, *, alone: bool) -> None:
    """Start the node and wait until its shard copies are stable.

    The node cannot join if all other nodes are newer. If `alone` is set, also create an index whose only copy is on
    this node.
    """
    lab.world.start(lab.world.nodes[node])
    await lab.clock.sleep(30)
    if alone:
        key = "index.routing.allocation.include._name"
        lab.world.create_index(IndexSpec("late", 1, 0, MIB, {key: node}))
        await lab.clock.sleep(60)
        lab.world.advance()
        del lab.world.indices["late"].settings[key]
        assert [copy.node for copy in lab.world.copies if copy.index == "late"] == [node]
    lab.world.advance()
    old_alone = {str(one.version) for name, one in lab.world.nodes.items() if name != node} == {"3.4.0"}
    joins = not old_alone or str(lab.world.nodes[node].version) == "3.4.0"
    assert (lab.world.nodes[node].pid is not None, lab.world.nodes[node].up) == (True, joins), (
        "an older node cannot join"
    )
    lab.world.write()


def watched(lab: Lab, node: str) -> list[tuple[bool, bool]]:
    """Return a list that records, at each stop, whether the node was the master and whether it had last copies."""
    stops: list[tuple[bool, bool]] = []

    def observer(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", node):
            others = {copy.group for copy in lab.world.copies if copy.serving and copy.node != node}
            alone = any(copy.serving and copy.group not in others for copy in lab.world.copies_on(node))
            stops.append((lab.world.elected == node, alone))

    lab.fault = observer
    return stops


async def assert_done(lab: Lab, task: Task) -> Task:
    done = await lab.assert_success(task.id)
    assert lab.versions() == {"3.4.0"}
    assert all(node.up for node in lab.world.nodes.values())
    assert list(lab.world.nodes) == [node.name for node in lab.cluster.nodes]
    assert not any(data for node in lab.world.nodes.values() for data in node.set_aside.values()), (
        "no host has leftovers"
    )
    return done


async def upgraded(lab: Lab, task: Task, node: str, observer: Observer = lambda _event: None) -> Task:
    """Run the task until the node is upgraded, or to completion if it is the last node."""
    if node == task.total[-1]:
        await lab.drive(observer)
        return await assert_done(lab, task)

    def record(event: Event) -> None:
        observer(event)
        if event == Event("journaled", node, 12):
            raise Crash

    with pytest.raises(Crash):
        await lab.drive(record)
    assert (lab.world.lost(), lab.world.nodes[node].up) == ({}, True)
    assert str(lab.world.nodes[node].version) == "3.4.0"
    return await lab.task(task)


@dataclass(frozen=True)
class Case:
    """A test case: the node, the host call that fails, and the sub-step that is expected to fail.

    If `alone` is set, the node receives the only copy of a shard after the failure.
    """

    strategy: Strategy
    at: int
    what: str
    when: str
    order: int
    alone: bool


CASES = [
    Case(Strategy.IN_PLACE, 0, "restore", "before", 8, False),
    Case(Strategy.AUTO, 0, "switch", "before", 7, True),
    Case(Strategy.DRAIN, 0, "switch", "before", 7, True),  # with an empty data path
    Case(Strategy.SURGE, -1, "hand over", "before", 7, False),
    Case(Strategy.SURGE, -1, "hand over", "after", 7, False),
]


@pytest.mark.parametrize("case", CASES, ids=str)
async def test_a_retry_stops_the_node_again(lab: Lab, case: Case) -> None:
    task = await lab.submit(case.strategy)
    node = task.plan.nodes[case.at].name
    await failed_at(lab, task, node, case.what, when=case.when)
    await started_by_hand(lab, node, alone=case.alone)
    stops = watched(lab, node)
    await lab.service.retry(task.id)
    now = await upgraded(lab, task, node)
    assert stops == [(False, False)], "the node has no last copy when it stops"
    attempts = [row.attempts for row in now.steps_of(node)]
    again = {*range(7), case.order}
    assert attempts == [2 if at in again else 1 for at in range(13)], "the journal counts how often each sub-step began"


async def test_in_place_a_last_copy_prevents_the_stop(lab: Lab) -> None:
    """The safety check fails on the last copy. The task can continue once an operator stops the node."""
    task = await lab.submit(Strategy.IN_PLACE)
    node = task.plan.nodes[0].name
    await failed_at(lab, task, node, "switch")
    await started_by_hand(lab, node, alone=True)
    stops = watched(lab, node)
    await lab.service.retry(task.id)
    failed = await lab.drive()
    rows = failed.steps_of(node)
    assert [row.status for row in rows] == [
        StepStatus.SUCCESS,
        StepStatus.FAILED,
        *([StepStatus.WAITING] * 11),
    ]
    assert "last_started_copy" in rows[1].desc
    assert "stop the node" in rows[1].desc, "this remedy always helps"
    assert stops == []
    lab.world.stop(lab.world.nodes[node])
    await lab.service.retry(task.id)
    again = await upgraded(lab, task, node)
    assert {row.status for row in again.steps_of(node)} == {StepStatus.SUCCESS}
    assert "partially upgraded, and is down" in again.steps_of(node)[0].desc


async def test_after_a_crash_shardlift_stops_the_node_again(lab: Lab) -> None:
    """Shardlift crashes again at each event until the node has stopped."""
    task = await lab.submit(Strategy.DRAIN)
    node = task.plan.nodes[0].name
    await lab.crash_at("begun", node, 7)
    await started_by_hand(lab, node, alone=False)
    stops = watched(lab, node)
    met: set[Event] = set()

    def crash_once(event: Event) -> None:
        if event not in met and event.node == node and event.order <= 7:
            met.add(event)
            raise Crash

    for _ in range(3 * 8):
        with pytest.raises(Crash):
            await lab.drive(crash_once)
        rows = (await lab.task(task)).steps_of(node)
        assert [row.order for row in rows if row.status is StepStatus.RUNNING] in ([], [_last(met)])
    await lab.drive()
    await assert_done(lab, task)
    assert stops == [(False, False)]


def _last(met: set[Event]) -> int:
    return max(event.order for event in met)


async def test_an_abort_first_finishes_the_node(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN)
    node = task.plan.nodes[0].name
    await failed_at(lab, task, node, "restore")
    await started_by_hand(lab, node, alone=False)
    await lab.service.retry(task.id)
    await lab.crash_at("begun", node, 0)
    await lab.service.abort(task.id)
    ended = await lab.drive()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (node,)), ended.fail_message
    assert all(one.up for one in lab.world.nodes.values())
    assert lab.world.lost() == {}


@pytest.mark.lab(**SIX)
async def test_the_stopped_node_of_a_batch_comes_first(lab: Lab) -> None:
    """An operator starts one of two stopped nodes. Shardlift starts the other before stopping that node again."""
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    first, second = (plan.name for plan in task.plan.batches[0])
    await failed_at(lab, task, first, "switch")
    assert lab.world.nodes[second].pid is None
    await started_by_hand(lab, first, alone=False)
    stops = watched(lab, first)
    order: list[str] = []

    def observer(event: Event) -> None:
        if event.what == "acted" and event.order in (6, 11) and event.node in (first, second):
            order.append(f"{event.node == first} {event.order}")

    await lab.service.retry(task.id)
    await upgraded(lab, task, first, observer)
    assert order == ["False 11", "True 6", "True 11"]
    assert stops == [(False, False)]


@pytest.mark.lab(**SIX)
async def test_shardlift_checks_all_running_nodes_of_a_batch_again(lab: Lab) -> None:
    """The task fails after stopping one of two nodes. An operator starts that node, so both are running."""
    task = await lab.submit(Strategy.IN_PLACE, batch_size=2)
    first, second = (plan.name for plan in task.plan.batches[0])

    def crash(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", second):
            raise DriverError("the host does not answer")

    lab.fault = crash
    await lab.drive()
    lab.fault = lambda *_point: None
    failed = await lab.task(task)
    assert [failed.steps_of(name)[6].status for name in (first, second)] == [StepStatus.SUCCESS, StepStatus.FAILED]
    await started_by_hand(lab, first, alone=False)
    checked: list[str] = []

    def observer(event: Event) -> None:
        if event.what == "acted" and event.order == 1:
            checked.append(event.node)

    await lab.service.retry(task.id)
    await upgraded(lab, task, first, observer)
    assert checked[:2] == [first, second]


async def test_shardlift_evacuates_a_canary_again(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN, policy=Policy(canary=True))
    node = task.plan.nodes[0].name
    assert task.plan.nodes[0].canary
    await failed_at(lab, task, node, "set aside")
    await started_by_hand(lab, node, alone=False)
    assert lab.world.copies_on(node)
    await lab.service.retry(task.id)
    await lab.service.approve(task.id)
    await lab.crash_at("begun", node, 11)
    assert lab.world.copies_on(node) == []


async def test_after_a_crash_replicas_return_to_a_node_that_someone_started(lab: Lab) -> None:
    """Shardlift disables replica allocation while it upgrades a node, which must not block its own safety check."""
    task = await lab.submit(Strategy.IN_PLACE)
    node = task.plan.nodes[0].name

    def crash(*point: str) -> None:
        if point == ("after", "host.stop", node):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.drive()
    lab.fault = lambda *_point: None
    await started_by_hand(lab, node, alone=False)
    await upgraded(lab, task, node)
