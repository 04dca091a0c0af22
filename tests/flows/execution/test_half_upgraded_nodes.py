"""Tests for a partially upgraded node that an operator starts manually.

Shardlift must evacuate, check and stop the node again before it continues.
"""

from dataclasses import dataclass

import pytest

from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.model import EXCLUDE_NAME, Policy, StepStatus, Strategy, Task, TaskStatus
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import Crash, Observer, SimulationLab

VIRTUAL_TIME = True
SIX_NODES = {"nodes": 6, "zones": ("zone-a", "zone-b", "zone-c")}


async def run_until_host_failure(lab: SimulationLab, task: Task, node: str, what: str, *, when: str = "before") -> Task:
    """Run the task with an injected failure of the given host call, and return the failed task."""

    def fail_host_call(*point: str) -> None:
        if point == (when, f"host.{what}", node):
            raise DriverError("input/output error")

    lab.fault = fail_host_call
    failed = await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert failed.status is TaskStatus.FAILED, failed.fail_message
    assert lab.world.nodes[node].pid is None
    return failed


async def start_node_manually(lab: SimulationLab, node: str, *, alone: bool) -> None:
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
    old_alone = {str(member.version) for name, member in lab.world.nodes.items() if name != node} == {"3.4.0"}
    joins = not old_alone or str(lab.world.nodes[node].version) == "3.4.0"
    assert (lab.world.nodes[node].pid is not None, lab.world.nodes[node].up) == (True, joins), (
        "an older node cannot join"
    )
    lab.world.write()


def record_node_stops(lab: SimulationLab, node: str) -> list[tuple[bool, bool]]:
    """Return a list that records, at each stop, whether the node was the master and whether it had last copies."""
    stops: list[tuple[bool, bool]] = []

    def record_stop(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", node):
            others = {copy.group for copy in lab.world.copies if copy.is_active and copy.node != node}
            has_last_copy = any(
                copy.is_active and copy.group not in others for copy in lab.world.list_node_copies(node)
            )
            stops.append((lab.world.elected == node, has_last_copy))

    lab.fault = record_stop
    return stops


async def assert_upgrade_complete(lab: SimulationLab, task: Task) -> Task:
    done = await lab.assert_success(task.id)
    assert lab.get_versions() == {"3.4.0"}
    assert all(node.up for node in lab.world.nodes.values())
    assert list(lab.world.nodes) == [node.name for node in lab.cluster.nodes]
    assert not any(data for node in lab.world.nodes.values() for data in node.set_aside.values()), (
        "no host has leftovers"
    )
    return done


async def run_until_node_upgraded(
    lab: SimulationLab, task: Task, node: str, observer: Observer = lambda _event: None
) -> Task:
    """Run the task until the node is upgraded, or to completion if it is the last node."""
    if node == task.total[-1]:
        await lab.run_tasks(observer)
        return await assert_upgrade_complete(lab, task)

    def crash_after_last_step(event: StepEvent) -> None:
        observer(event)
        if event == StepEvent("journaled", node, 12):
            raise Crash

    with pytest.raises(Crash):
        await lab.run_tasks(crash_after_last_step)
    assert (lab.world.count_lost_writes(), lab.world.nodes[node].up) == ({}, True)
    assert str(lab.world.nodes[node].version) == "3.4.0"
    return await lab.reload_task(task)


@dataclass(frozen=True)
class HostFailureCase:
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
    HostFailureCase(Strategy.IN_PLACE, 0, "restore", "before", 8, False),
    HostFailureCase(Strategy.AUTO, 0, "switch", "before", 7, True),
    HostFailureCase(Strategy.DRAIN, 0, "switch", "before", 7, True),  # with an empty data path
    HostFailureCase(Strategy.SURGE, -1, "hand over", "before", 7, False),
    HostFailureCase(Strategy.SURGE, -1, "hand over", "after", 7, False),
]


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=str)
async def test_retry_stops_manually_started_node_again(lab: SimulationLab, case: HostFailureCase) -> None:
    task = await lab.submit_upgrade(case.strategy)
    node = task.plan.nodes[case.at].name
    await run_until_host_failure(lab, task, node, case.what, when=case.when)
    await start_node_manually(lab, node, alone=case.alone)
    stops = record_node_stops(lab, node)
    await lab.service.retry(task.id)
    now = await run_until_node_upgraded(lab, task, node)
    assert stops == [(False, False)], "the node has no last copy when it stops"
    attempts = [row.attempts for row in now.get_node_steps(node)]
    repeated_steps = {*range(7), case.order}
    assert attempts == [2 if at in repeated_steps else 1 for at in range(13)], (
        "the journal counts the attempts of each sub-step"
    )


@pytest.mark.slow
async def test_in_place_retry_does_not_stop_node_with_last_shard_copy(lab: SimulationLab, wording) -> None:
    """The safety check fails on the last copy. The task can continue once an operator stops the node."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = task.plan.nodes[0].name
    await run_until_host_failure(lab, task, node, "switch")
    await start_node_manually(lab, node, alone=True)
    stops = record_node_stops(lab, node)
    await lab.service.retry(task.id)
    failed = await lab.run_tasks()
    rows = failed.get_node_steps(node)
    assert [row.status for row in rows] == [
        StepStatus.SUCCESS,
        StepStatus.FAILED,
        *([StepStatus.WAITING] * 11),
    ]
    assert "last_started_copy" in rows[1].desc
    assert rows[1].desc == wording, "stopping the node is a remedy that always helps"
    assert stops == []
    lab.world.stop(lab.world.nodes[node])
    await lab.service.retry(task.id)
    retried = await run_until_node_upgraded(lab, task, node)
    assert {row.status for row in retried.get_node_steps(node)} == {StepStatus.SUCCESS}
    assert retried.get_node_steps(node)[0].desc == wording


async def test_manually_started_node_is_stopped_again_after_crash(lab: SimulationLab) -> None:
    """Shardlift crashes again at each event until the node has stopped."""
    task = await lab.submit_upgrade(Strategy.DRAIN)
    node = task.plan.nodes[0].name
    await lab.crash_at_event("begun", node, 7)
    await start_node_manually(lab, node, alone=False)
    stops = record_node_stops(lab, node)
    visited: set[StepEvent] = set()

    def crash_once(event: StepEvent) -> None:
        if event not in visited and event.node == node and event.order <= 7:
            visited.add(event)
            raise Crash

    for _ in range(3 * 8):
        with pytest.raises(Crash):
            await lab.run_tasks(crash_once)
        rows = (await lab.reload_task(task)).get_node_steps(node)
        assert [row.order for row in rows if row.status is StepStatus.RUNNING] in ([], [_get_last_step_order(visited)])
    await lab.run_tasks()
    await assert_upgrade_complete(lab, task)
    assert stops == [(False, False)]


def _get_last_step_order(visited: set[StepEvent]) -> int:
    return max(event.order for event in visited)


@pytest.mark.slow
async def test_abort_finishes_partially_upgraded_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN)
    node = task.plan.nodes[0].name
    await run_until_host_failure(lab, task, node, "restore")
    await start_node_manually(lab, node, alone=False)
    await lab.service.retry(task.id)
    await lab.crash_at_event("begun", node, 0)
    await lab.service.abort(task.id)
    ended = await lab.run_tasks()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (node,)), ended.fail_message
    assert all(member.up for member in lab.world.nodes.values())
    assert lab.world.count_lost_writes() == {}


@pytest.mark.slow
@pytest.mark.lab(**SIX_NODES)
async def test_retry_handles_stopped_node_in_batch_first(lab: SimulationLab) -> None:
    """An operator starts one of two stopped nodes. Shardlift starts the other before stopping that node again."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    first, second = (plan.name for plan in task.plan.batches[0])
    await run_until_host_failure(lab, task, first, "switch")
    assert lab.world.nodes[second].pid is None
    await start_node_manually(lab, first, alone=False)
    stops = record_node_stops(lab, first)
    order: list[str] = []

    def record_step_order(event: StepEvent) -> None:
        if event.kind == "acted" and event.order in (6, 11) and event.node in (first, second):
            order.append(f"{event.node == first} {event.order}")

    await lab.service.retry(task.id)
    await run_until_node_upgraded(lab, task, first, record_step_order)
    assert order == ["False 11", "True 6", "True 11"]
    assert stops == [(False, False)]


@pytest.mark.slow
@pytest.mark.lab(**SIX_NODES)
async def test_retry_rechecks_all_running_nodes_in_batch(lab: SimulationLab) -> None:
    """The task fails after stopping one of two nodes. An operator starts that node, so both are running."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, batch_size=2)
    first, second = (plan.name for plan in task.plan.batches[0])

    def fail_second_stop(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "host.stop", second):
            raise DriverError("the host does not answer")

    lab.fault = fail_second_stop
    await lab.run_tasks()
    lab.fault = lambda *_point: None
    failed = await lab.reload_task(task)
    assert [failed.get_node_steps(name)[6].status for name in (first, second)] == [
        StepStatus.SUCCESS,
        StepStatus.FAILED,
    ]
    await start_node_manually(lab, first, alone=False)
    checked: list[str] = []

    def record_safety_check(event: StepEvent) -> None:
        if event.kind == "acted" and event.order == 1:
            checked.append(event.node)

    await lab.service.retry(task.id)
    await run_until_node_upgraded(lab, task, first, record_safety_check)
    assert checked[:2] == [first, second]


@pytest.mark.slow
async def test_manually_started_canary_is_evacuated_again(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN, policy=Policy(canary=True))
    node = task.plan.nodes[0].name
    assert task.plan.nodes[0].canary
    await run_until_host_failure(lab, task, node, "set aside")
    lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
    await start_node_manually(lab, node, alone=False)
    assert lab.world.list_node_copies(node)
    await lab.service.retry(task.id)
    await lab.service.approve(task.id)
    await lab.crash_at_event("begun", node, 11)
    assert lab.world.list_node_copies(node) == []


async def test_replicas_recover_on_manually_started_node_after_crash(lab: SimulationLab) -> None:
    """Shardlift disables replica allocation while it upgrades a node, which must not block its own safety check."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = task.plan.nodes[0].name

    def crash(*point: str) -> None:
        if point == ("after", "host.stop", node):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    lab.fault = lambda *_point: None
    await start_node_manually(lab, node, alone=False)
    await run_until_node_upgraded(lab, task, node)
