"""Tests that a task pauses, resumes and aborts only between nodes."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from shardlift.errors import RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import REBALANCE, StepStatus, Strategy, Task, TaskStatus
from tests.support.clusters.worlds import Crash, SimulationLab, trigger_once

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
Request = Callable[[str], Awaitable[Task]]


async def run_with_requests_at_step(lab: SimulationLab, task: Task, node: int, order: int, *requests: Request) -> Task:
    """Run the task and send the given requests when the given sub-step starts."""
    reached = asyncio.Event()
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("begun", task.total[node], order), reached.set)
    ) as driving:
        await reached.wait()
        for request in requests:
            await request(task.id)
        return await driving


async def test_paused_task_survives_restart_and_resumes(lab: SimulationLab) -> None:
    """The spare node of the `surge` strategy stays in the cluster during the pause."""
    lab.world.transient[REBALANCE] = "replicas"
    task = await lab.submit_upgrade(Strategy.SURGE)
    paused = await run_with_requests_at_step(lab, task, 0, 0, lab.service.pause, lab.service.pause)
    assert (paused.status, paused.paused, paused.at_rest) == (TaskStatus.RUNNING, True, True)
    assert paused.completed == task.total[:1], "Shardlift finished the node first"
    assert paused.current == ()
    assert f"task resume {task.id}" in (paused.blocked_by or "")
    assert lab.world.transient == {REBALANCE: "none"}, "rebalancing stays off while there are two versions"
    assert len(lab.spares) == 1
    assert await lab.service.leases.list_claimable() == (), "no work is pending"
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None, "a paused task has no cluster lease"
    await lab.service.leases.release_stale_leases("test:")
    before = list(lab.world.effects)
    await lab.run_tasks()
    assert lab.world.effects == before, "the task stays paused"
    assert lab.world.transient == {REBALANCE: "none"}
    assert (await lab.reload_task(task)).at_rest

    await lab.service.resume(task.id)
    resumed = await lab.service.resume(task.id)
    assert (resumed.paused, resumed.blocked_by) == (False, None)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,)
    await lab.run_tasks()
    assert lab.world.transient == {REBALANCE: "replicas"}
    lab.world.transient.clear()
    await lab.assert_upgraded(task.id)


@pytest.mark.parametrize("point", [("journaled", 0, 12), ("begun", 1, 0), ("acted", 0, 6)])
async def test_task_never_pauses_with_partially_upgraded_node(lab: SimulationLab, point: tuple[str, int, int]) -> None:
    """The server crashes either between two nodes or in the middle of a node's upgrade."""
    event, node, order = point
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event(event, task.total[node], order)
    await lab.service.pause(task.id)
    assert not (await lab.reload_task(task)).at_rest
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,), "the task still has work"
    paused = await lab.run_tasks()
    assert (paused.at_rest, paused.current) == (True, ())
    assert len(paused.completed) == node + 1
    assert all(member.up for member in lab.world.nodes.values())


async def test_pause_before_first_node_reverts_settings(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()

    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "put_setting"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    lab.fault = lambda *_point: None
    assert lab.unclaimed_settings == {REBALANCE: "none"}
    await lab.service.pause(task.id)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,)
    await lab.run_tasks()
    assert (await lab.reload_task(task)).at_rest
    assert lab.unclaimed_settings == {}, "rebalancing is allowed while all nodes run the same version"


async def test_task_paused_before_start_changes_nothing(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade()
    await lab.service.pause(task.id)
    assert await lab.service.leases.list_claimable() == ()
    await lab.run_tasks()
    assert (lab.unclaimed_settings, lab.world.transient, lab.world.effects) == ({}, {}, [])
    aborted = await lab.service.abort(task.id)
    assert aborted.aborting
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,), (
        "an abort needs a runner even while the task is paused"
    )
    ended = await lab.run_tasks()
    assert ended.status is TaskStatus.FAILED
    assert ended.fail_message == wording
    assert lab.world.effects == []


async def test_abort_does_not_report_externally_changed_setting_as_restored(lab: SimulationLab, wording) -> None:
    async def change_and_abort(task_id: str) -> None:
        lab.world.persistent[REBALANCE] = "replicas"
        await lab.service.abort(task_id)

    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await run_with_requests_at_step(lab, task, 0, 10, change_and_abort)
    message = (await lab.reload_task(task)).fail_message
    assert message.count(REBALANCE) == 1, "it is only reported as changed by another client"
    assert message == wording
    assert lab.world.persistent == {REBALANCE: "replicas"}


async def test_aborting_paused_task_reports_state_of_each_node(lab: SimulationLab, wording) -> None:
    lab.world.persistent[REBALANCE] = "primaries"
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await run_with_requests_at_step(lab, task, 0, 0, lab.service.pause)
    await lab.service.abort(task.id)
    ended = await lab.run_tasks()
    assert ended.status is TaskStatus.PARTIAL_FAILED
    first, second, third = task.total
    message = ended.fail_message or ""
    assert f"opensearch:3.4.0 ({first})" in message
    assert f"{second}, {third}" in message
    assert message == wording
    assert REBALANCE in message
    assert (lab.world.persistent, lab.world.transient) == ({REBALANCE: "primaries"}, {})
    assert lab.world.count_lost_writes() == {}


async def test_failed_or_finished_task_rejects_pause_and_approve(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    with pytest.raises(RefusedError) as raised:
        await lab.service.approve(task.id)
    assert raised.value.message == wording
    lab.world.nodes[task.total[0]].starts = False
    failed = await run_with_requests_at_step(lab, task, 0, 0, lab.service.pause)
    assert (failed.status, failed.paused, failed.blocked_by) == (TaskStatus.FAILED, True, None)
    assert failed.get_node_steps(task.total[0])[10].status is StepStatus.FAILED, "it failed before it could pause"
    for request in (lab.service.pause, lab.service.approve):
        with pytest.raises(RefusedError) as refused:
            await request(task.id)
        assert f"task retry {task.id}" in (refused.value.remedy or "")
    lab.world.nodes[task.total[0]].starts = True
    assert (await lab.service.retry(task.id)).paused, "only a resume ends the pause"
    await lab.service.abort(task.id)
    with pytest.raises(RefusedError) as raised:
        await lab.service.pause(task.id)
    assert raised.value.message == wording
    await lab.run_tasks()
    with pytest.raises(RefusedError, match="PARTIAL_FAILED"):
        await lab.service.resume(task.id)
