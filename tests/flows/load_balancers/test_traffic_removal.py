"""Tests that a node is removed from the load balancer before it stops and added back after it rejoins."""

from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from shardlift.errors import BusyError, HookError, UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model import HookKind, InstanceType, Leftovers, StepStatus, Strategy, Task, TaskStatus, TrafficHook
from shardlift.model.requests import RestartRequest
from tests.support.clusters.worlds import Crash, SimulationLab, open_lab

VIRTUAL_TIME = True

HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home) as lab:
        await lab.service.set_hook(lab.cluster.id, HOOK)
        yield lab


async def submit_restart(lab: SimulationLab, nodes: int = 1) -> Task:
    """Submit a restart of the first node, or of all three nodes."""
    selector = ("role", "all") if nodes == 3 else ("node", lab.cluster.nodes[0].id)
    return await lab.service.start_move(RestartRequest(lab.cluster.id, *selector))


async def run_until_idle(lab: SimulationLab) -> None:
    """Run the cluster's pending work until none is left."""
    for _ in range(20):
        if not await lab.service.leases.list_claimable():
            return
        await lab.run_tasks()
        await lab.clock.sleep(6)
    raise AssertionError("the task did not terminate")


@pytest.mark.slow
async def test_nodes_leave_and_rejoin_load_balancer_one_at_a_time(lab: SimulationLab, wording) -> None:
    seen: list[tuple[str, str, int]] = []

    def record_call(when: str, what: str, where: str) -> None:
        if when == "after" and what in {"balancer.remove", "balancer.put_back", "host.stop", "host.start"}:
            seen.append((where, what, len(lab.world.without_clients)))

    lab.fault = record_call
    await submit_restart(lab, nodes=3)
    task = await lab.run_tasks()
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    order = ("balancer.remove", "host.stop", "host.start", "balancer.put_back")
    assert seen == [(node, event, int(event != order[3])) for node in task.total for event in order]
    steps = {(row.node, row.order): row for row in task.steps}
    for node in task.total:
        assert steps[node, 3].evidence["hook"] == "haproxy"
        assert steps[node, 3].evidence["pools"] == ["nodes"]
        assert steps[node, 3].evidence["in_flight"] == 0
        assert steps[node, 11].desc == wording


async def test_node_gets_no_traffic_until_its_security_plugin_has_initialized(lab: SimulationLab, wording) -> None:
    node = (await submit_restart(lab, nodes=3)).total[0]
    lab.world.ailments.security_starting.add(node)
    task = await lab.run_tasks()
    assert (task.status, lab.world.without_clients) == (TaskStatus.FAILED, {node})
    assert task.fail_message == wording

    lab.world.ailments.security_starting.clear()
    await run_until_idle(lab)
    assert lab.world.without_clients == set()


async def test_externally_removed_node_is_not_added_back(lab: SimulationLab) -> None:
    lab.world.without_clients.add(lab.cluster.nodes[0].name)
    await submit_restart(lab)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert lab.world.without_clients == {lab.cluster.nodes[0].name}


async def test_node_is_added_back_to_load_balancer_after_crashes(lab: SimulationLab) -> None:
    """The process crashes at each load balancer call, and between the node's stop and its rejoin."""
    task = await submit_restart(lab)
    visited: list[str] = []

    def crash_once(point: str) -> None:
        if point not in visited:
            visited.append(point)
            raise Crash

    def crash_at_balancer_call(when: str, what: str, _where: str) -> None:
        if what.startswith("balancer."):
            crash_once(f"{when} {what}")

    def crash_at_sub_step(event: StepEvent) -> None:
        if event.kind == "acted" and event.order in {3, 6, 10, 11}:
            crash_once(f"sub-step {event.order}")

    lab.fault = crash_at_balancer_call
    while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
        with suppress(Crash):
            await lab.run_tasks(crash_at_sub_step)
    await run_until_idle(lab)
    assert visited == [
        *("before balancer.remove", "after balancer.remove", "sub-step 3", "sub-step 6", "sub-step 10"),
        *("before balancer.put_back", "after balancer.put_back", "sub-step 11"),
    ]
    assert (await lab.reload_task(task)).status is TaskStatus.SUCCESS
    assert lab.world.without_clients == set()


@pytest.mark.parametrize("when", ["before", "after"])
async def test_abort_after_crash_during_removal_restores_traffic(lab: SimulationLab, when: str) -> None:
    task = await submit_restart(lab)

    def crash(*point: str) -> None:
        if point[:2] == (when, "balancer.remove"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    lab.fault = lambda *_: None
    await lab.service.abort(task.id)
    await run_until_idle(lab)
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert lab.world.without_clients == set()


async def test_hook_failure_fails_task_before_node_stops(lab: SimulationLab) -> None:
    def fail_removal(when: str, what: str, where: str) -> None:
        if what == "balancer.remove":
            raise HookError("the balancer says no", remedy="ask it why")

    lab.fault = fail_removal
    await submit_restart(lab)
    task = await lab.run_tasks()
    failed = next(row for row in task.steps if row.status is StepStatus.FAILED)
    assert (task.status, failed.order) == (TaskStatus.FAILED, 3)
    assert "the balancer says no" in failed.desc
    assert "ask it why" in failed.desc
    assert lab.list_affected_nodes("stop") == []
    assert lab.world.without_clients == set()


async def test_failed_hook_is_retried_twice(lab: SimulationLab) -> None:
    tries = []

    def fail_removal_twice(when: str, what: str, where: str) -> None:
        if when == "before" and what == "balancer.remove":
            tries.append(where)
            if len(tries) < 3:
                raise HookError("it reloads")

    lab.fault = fail_removal_twice
    await submit_restart(lab)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert len(tries) == 3


@pytest.mark.slow
async def test_node_is_removed_again_after_load_balancer_restart(lab: SimulationLab) -> None:
    """After a restart, HAProxy sends traffic to the node again."""
    task = await submit_restart(lab)
    await lab.crash_at_event("journaled", task.total[0], 4)
    lab.world.without_clients.clear()
    out_at_stop: list[bool] = []

    def record_stop(when: str, what: str, where: str) -> None:
        if (when, what) == ("before", "host.stop"):
            out_at_stop.append(where in lab.world.without_clients)

    lab.fault = record_stop
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert out_at_stop == [True]


@pytest.mark.slow
async def test_node_that_fails_to_start_stays_out_of_load_balancer(lab: SimulationLab, wording) -> None:
    task = await submit_restart(lab)
    first = task.total[0]
    lab.world.nodes[first].starts = False
    task = await lab.run_tasks()
    assert task.status is TaskStatus.FAILED
    assert task.fail_message == wording
    await lab.run_tasks()
    assert lab.world.without_clients == {first}
    lab.world.nodes[first].starts = True
    lab.world.start(lab.world.nodes[first])
    await lab.clock.sleep(60)
    await run_until_idle(lab)
    assert lab.world.without_clients == set()


async def test_abort_adds_node_back_to_load_balancer(lab: SimulationLab) -> None:
    task = await submit_restart(lab)
    await lab.crash_at_event("journaled", task.total[0], 4)
    await lab.service.abort(task.id)
    await run_until_idle(lab)
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert lab.world.without_clients == set()
    assert lab.list_affected_nodes("stop") == []


@pytest.mark.parametrize(("leftovers", "count"), [(Leftovers.FAIL, 7), (Leftovers.GO_ON, 7), (Leftovers.FAIL, None)])
async def test_task_fails_or_continues_as_configured_if_connection_drain_times_out(
    lab: SimulationLab, leftovers: Leftovers, count: int | None, wording
) -> None:
    first = lab.cluster.nodes[0].name
    hook = TrafficHook(HookKind.HAPROXY, socket="/s", backends=("n",), leftovers=leftovers, in_flight_timeout_s=20)
    await lab.service.set_hook(lab.cluster.id, hook)
    lab.world.requests[first] = count
    await submit_restart(lab)
    task = await lab.run_tasks()
    row = next(row for row in task.steps if (row.node, row.order) == (first, 3))
    assert row.desc == wording
    assert row.evidence["in_flight"] == count
    assert row.evidence["waited_s"] >= 20
    if leftovers is Leftovers.FAIL:
        assert (task.status, row.status) == (TaskStatus.FAILED, StepStatus.FAILED)
        assert lab.list_affected_nodes("stop") == []
    else:
        assert (task.status, row.status) == (TaskStatus.SUCCESS, StepStatus.SUCCESS)
    assert lab.world.without_clients == set()


async def test_connection_drain_ends_when_last_request_completes(lab: SimulationLab) -> None:
    first = lab.cluster.nodes[0].name
    lab.world.requests[first] = 1
    lab.world.schedule_callback(30, lambda: lab.world.requests.clear() or "the last request ends")
    await submit_restart(lab)
    task = await lab.run_tasks()
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    row = next(row for row in task.steps if (row.node, row.order) == (first, 3))
    assert 25 < row.evidence["waited_s"] < 40


async def test_traffic_hook_is_rejected_if_its_node_types_match_no_node(lab: SimulationLab) -> None:
    hook = TrafficHook(HookKind.HAPROXY, types=(InstanceType.ESS,), socket="/s", backends=("n",))
    await lab.service.set_hook(lab.cluster.id, hook)
    with pytest.raises(UsageError) as raised:
        await lab.service.set_hook(
            lab.cluster.id, TrafficHook(HookKind.HAPROXY, types=(InstanceType.CLIENT,), socket="/s", backends=("n",))
        )
    assert (raised.value.field, raised.value.value) == ("types", "ess-client")


async def test_hook_cannot_be_changed_while_task_is_running(lab: SimulationLab, wording) -> None:
    task = await submit_restart(lab)
    with pytest.raises(BusyError) as raised:
        await lab.service.set_hook(lab.cluster.id, None)
    assert raised.value.message == wording
    await lab.service.abort(task.id)
    await lab.run_tasks()
    assert (await lab.service.set_hook(lab.cluster.id, None)).cluster.traffic_hook is None


async def test_missing_master_key_fails_task_before_node_stops(lab: SimulationLab) -> None:
    lab.service.settings.master_key_path.unlink()
    await submit_restart(lab)
    task = await lab.run_tasks()
    failed = next(row for row in task.steps if row.status is StepStatus.FAILED)
    assert (task.status, failed.order) == (TaskStatus.FAILED, 3)
    assert str(lab.service.settings.master_key_path) in failed.desc
    assert lab.list_affected_nodes("stop") == []


async def test_removing_hook_reports_nodes_still_out_of_load_balancer(lab: SimulationLab) -> None:
    task = await submit_restart(lab)
    first = task.total[0]
    lab.world.nodes[first].starts = False
    await lab.run_tasks()
    done = await lab.service.set_hook(lab.cluster.id, None)
    assert done.out == (first,)
    await run_until_idle(lab)


async def test_upgrade_removes_node_from_load_balancer(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.DRAIN)
    now = await lab.crash_at_event("journaled", task.total[0], 3)
    assert now.get_node_steps(task.total[0])[3].evidence["hook"] == "haproxy"
    assert lab.world.without_clients == {task.total[0]}
