"""Tests that a node is removed from the load balancer before it stops and added back after it rejoins."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from shardlift.errors import BusyError, HookError
from shardlift.execution.executor import Event
from shardlift.model import HookKind, InstanceType, Leftovers, StepStatus, Strategy, Task, TaskStatus, TrafficHook
from shardlift.model.requests import RestartRequest
from tests.support.clusters.worlds import Crash, Lab, open_lab

VIRTUAL_TIME = True

HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with open_lab(fast_home) as made:
        await made.service.set_hook(made.cluster.id, HOOK)
        yield made


async def restart(lab: Lab, nodes: int = 1) -> Task:
    """Submit a restart of the first node, or of all three nodes."""
    which = ("role", "all") if nodes == 3 else ("node", lab.cluster.nodes[0].id)
    return await lab.service.move(RestartRequest(lab.cluster.id, *which))


async def stable(lab: Lab) -> None:
    """Run the cluster's pending work until none is left."""
    for _ in range(20):
        if not await lab.service.leases.claimable():
            return
        await lab.drive()
        await lab.clock.sleep(6)
    raise AssertionError("the work does not end")


async def test_a_stopped_node_has_no_clients_and_returns_before_the_next_stop(lab: Lab) -> None:
    seen: list[tuple[str, str, int]] = []

    def watch(when: str, what: str, where: str) -> None:
        if when == "after" and what in {"balancer.remove", "balancer.put_back", "host.stop", "host.start"}:
            seen.append((where, what, len(lab.world.without_clients)))

    lab.fault = watch
    await restart(lab, nodes=3)
    task = await lab.drive()
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    order = ("balancer.remove", "host.stop", "host.start", "balancer.put_back")
    assert seen == [(node, what, int(what != order[3])) for node in task.total for what in order]
    steps = {(row.node, row.order): row for row in task.steps}
    for node in task.total:
        assert steps[node, 3].evidence["hook"] == "haproxy"
        assert steps[node, 3].evidence["pools"] == ["nodes"]
        assert steps[node, 3].evidence["in_flight"] == 0
        assert "It is receiving client traffic again" in steps[node, 11].desc


async def test_a_node_that_someone_else_removed_stays_removed(lab: Lab) -> None:
    lab.world.without_clients.add(lab.cluster.nodes[0].name)
    await restart(lab)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert lab.world.without_clients == {lab.cluster.nodes[0].name}


async def test_a_crash_leaves_no_node_removed(lab: Lab) -> None:
    """The process crashes at each load balancer call, and between the node's stop and its rejoin."""
    task = await restart(lab)
    met: list[str] = []

    def crash_once(point: str) -> None:
        if point not in met:
            met.append(point)
            raise Crash

    def call(when: str, what: str, _where: str) -> None:
        if what.startswith("balancer."):
            crash_once(f"{when} {what}")

    def observer(event: Event) -> None:
        if event.what == "acted" and event.order in {3, 6, 10, 11}:
            crash_once(f"sub-step {event.order}")

    lab.fault = call
    while (await lab.task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.drive(observer)
    await stable(lab)
    assert met == [
        *("before balancer.remove", "after balancer.remove", "sub-step 3", "sub-step 6", "sub-step 10"),
        *("before balancer.put_back", "after balancer.put_back", "sub-step 11"),
    ]
    assert (await lab.task(task)).status is TaskStatus.SUCCESS
    assert lab.world.without_clients == set()


@pytest.mark.parametrize("when", ["before", "after"])
async def test_an_abort_after_a_crash_at_the_call_itself_leaves_no_node_removed(lab: Lab, when: str) -> None:
    task = await restart(lab)

    def crash(*point: str) -> None:
        if point[:2] == (when, "balancer.remove"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.drive()
    lab.fault = lambda *_: None
    await lab.service.abort(task.id)
    await stable(lab)
    assert (await lab.task(task)).status is TaskStatus.FAILED
    assert lab.world.without_clients == set()


async def test_a_failing_hook_fails_the_task_before_the_node_stops(lab: Lab) -> None:
    def broken(when: str, what: str, where: str) -> None:
        if what == "balancer.remove":
            raise HookError("the balancer says no", remedy="ask it why")

    lab.fault = broken
    await restart(lab)
    task = await lab.drive()
    failed = next(row for row in task.steps if row.status is StepStatus.FAILED)
    assert (task.status, failed.order) == (TaskStatus.FAILED, 3)
    assert "the balancer says no" in failed.desc
    assert "ask it why" in failed.desc
    assert lab.effects_of("stop") == []
    assert lab.world.without_clients == set()


async def test_a_hook_may_fail_twice(lab: Lab) -> None:
    tries = []

    def stumbles(when: str, what: str, where: str) -> None:
        if when == "before" and what == "balancer.remove":
            tries.append(where)
            if len(tries) < 3:
                raise HookError("it reloads")

    lab.fault = stumbles
    await restart(lab)
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert len(tries) == 3


async def test_shardlift_removes_the_node_again_if_the_load_balancer_restarted(lab: Lab) -> None:
    """After a restart, HAProxy sends traffic to the node again."""
    task = await restart(lab)
    await lab.crash_at("journaled", task.total[0], 4)
    lab.world.without_clients.clear()
    out_at_stop: list[bool] = []

    def watch(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "host.stop"):
            out_at_stop.append(where in lab.world.without_clients)

    lab.fault = watch
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    assert out_at_stop == [True]


async def test_a_node_that_does_not_start_gets_no_clients(lab: Lab) -> None:
    task = await restart(lab)
    first = task.total[0]
    lab.world.nodes[first].starts = False
    task = await lab.drive()
    assert task.status is TaskStatus.FAILED
    assert "stays out of the load balancer" in str(task.fail_message)
    await lab.drive()
    assert lab.world.without_clients == {first}
    lab.world.nodes[first].starts = True
    lab.world.start(lab.world.nodes[first])
    await lab.clock.sleep(60)
    await stable(lab)
    assert lab.world.without_clients == set()


async def test_an_abort_returns_the_node_to_the_load_balancer(lab: Lab) -> None:
    task = await restart(lab)
    await lab.crash_at("journaled", task.total[0], 4)
    await lab.service.abort(task.id)
    await stable(lab)
    assert (await lab.task(task)).status is TaskStatus.FAILED
    assert lab.world.without_clients == set()
    assert lab.effects_of("stop") == []


@pytest.mark.parametrize(
    ("leftovers", "count", "words"),
    [
        (Leftovers.FAIL, 7, "7 requests"),
        (Leftovers.GO_ON, 7, "7 requests"),
        (Leftovers.FAIL, None, "an unknown number of requests"),
    ],
)
async def test_the_hook_decides_about_requests_after_the_time_limit(
    lab: Lab, leftovers: Leftovers, count: int | None, words: str
) -> None:
    first = lab.cluster.nodes[0].name
    hook = TrafficHook(HookKind.HAPROXY, socket="/s", backends=("n",), leftovers=leftovers, in_flight_timeout_s=20)
    await lab.service.set_hook(lab.cluster.id, hook)
    lab.world.requests[first] = count
    await restart(lab)
    task = await lab.drive()
    row = next(row for row in task.steps if (row.node, row.order) == (first, 3))
    assert words in row.desc
    assert row.evidence["in_flight"] == count
    assert row.evidence["waited_s"] >= 20
    if leftovers is Leftovers.FAIL:
        assert (task.status, row.status) == (TaskStatus.FAILED, StepStatus.FAILED)
        assert lab.effects_of("stop") == []
    else:
        assert (task.status, row.status) == (TaskStatus.SUCCESS, StepStatus.SUCCESS)
    assert lab.world.without_clients == set()


async def test_the_wait_ends_with_the_last_request(lab: Lab) -> None:
    first = lab.cluster.nodes[0].name
    lab.world.requests[first] = 1
    lab.world.at(30, lambda: lab.world.requests.clear() or "the last request ends")
    await restart(lab)
    task = await lab.drive()
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    row = next(row for row in task.steps if (row.node, row.order) == (first, 3))
    assert 25 < row.evidence["waited_s"] < 40


async def test_a_hook_needs_nodes_of_its_types(lab: Lab) -> None:
    hook = TrafficHook(HookKind.HAPROXY, types=(InstanceType.ESS,), socket="/s", backends=("n",))
    await lab.service.set_hook(lab.cluster.id, hook)
    with pytest.raises(Exception, match="no nodes of these types"):
        await lab.service.set_hook(
            lab.cluster.id, TrafficHook(HookKind.HAPROXY, types=(InstanceType.CLIENT,), socket="/s", backends=("n",))
        )


async def test_the_hook_cannot_change_while_a_task_runs(lab: Lab) -> None:
    task = await restart(lab)
    with pytest.raises(BusyError, match="cannot be changed while a task is running"):
        await lab.service.set_hook(lab.cluster.id, None)
    await lab.service.abort(task.id)
    await lab.drive()
    assert (await lab.service.set_hook(lab.cluster.id, None)).cluster.traffic_hook is None


async def test_a_missing_master_key_fails_the_task_before_a_node_stops(lab: Lab) -> None:
    lab.service.settings.master_key_path.unlink()
    await restart(lab)
    task = await lab.drive()
    failed = next(row for row in task.steps if row.status is StepStatus.FAILED)
    assert (task.status, failed.order) == (TaskStatus.FAILED, 3)
    assert "master key" in failed.desc
    assert lab.effects_of("stop") == []


async def test_removing_the_hook_names_the_nodes_without_clients(lab: Lab) -> None:
    task = await restart(lab)
    first = task.total[0]
    lab.world.nodes[first].starts = False
    await lab.drive()
    done = await lab.service.set_hook(lab.cluster.id, None)
    assert done.out == (first,)
    await stable(lab)


async def test_an_upgrade_removes_traffic_too(lab: Lab) -> None:
    task = await lab.submit(Strategy.DRAIN)
    now = await lab.crash_at("journaled", task.total[0], 3)
    assert now.steps_of(task.total[0])[3].evidence["hook"] == "haproxy"
    assert lab.world.without_clients == {task.total[0]}
