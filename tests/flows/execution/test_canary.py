"""Tests that an upgraded canary receives no shard copies until an operator approves it."""

import pytest

from shardlift.errors import BusyError
from shardlift.execution.executor import StepEvent
from shardlift.model import EXCLUDE_NAME, Policy, StepStatus, Strategy, TaskStatus, WaitAction, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import NEW, SimulationLab, trigger_once

VIRTUAL_TIME = True
CANARY = Policy(canary=True)


def count_shard_copies(lab: SimulationLab, name: str) -> int:
    lab.world.advance()
    return len(lab.world.get_allocated_copies(name))


@pytest.mark.slow
@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.SURGE])
async def test_canary_receives_no_shards_until_approved(lab: SimulationLab, strategy: Strategy) -> None:
    task = await lab.submit_upgrade(strategy, policy=CANARY)
    canary = task.total[0]
    assert [node.canary for node in task.plan.nodes] == [True, False, False]
    lab.world.set_write_interval(5)
    # With `surge`, rejection is not offered, because the spare node also runs the new version.
    actions = (WaitAction.APPROVE,) if strategy is Strategy.SURGE else (WaitAction.APPROVE, WaitAction.REJECT)
    async with lab.run_tasks_in_background() as driving:
        waits = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert f"task approve {task.id}" in (waits.blocked_by or "")
        assert (waits.waits.kind, waits.waits.actions) == (WaitKind.APPROVAL, actions)
        assert waits.get_node_steps(canary)[11].status is StepStatus.RUNNING
        node = lab.world.nodes[canary]
        assert (node.up, str(node.version), count_shard_copies(lab, canary)) == (True, "3.4.0", 0)
        assert [key for key in lab.world.persistent if ".exclude." in key] == [EXCLUDE_NAME], (
            "a second exclusion would cancel the first"
        )
        lab.world.create_index(IndexSpec("meanwhile", 2, 1))
        # Another client removes the exclusion.
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
        await lab.clock.sleep(60)
        assert count_shard_copies(lab, canary) == 0
        assert lab.world.persistent[EXCLUDE_NAME] == canary
        assert not driving.done()
        with pytest.raises(BusyError, match="is busy: UPGRADING"):
            await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id))
        approved = await lab.service.approve(task.id)
        assert (approved.approved, approved.waits) == (True, None)
        await lab.service.approve(task.id)
        await driving
    assert lab.world.failed_writes == 0
    await lab.assert_upgraded(task.id)


async def test_canary_stays_empty_across_crashes_and_pause(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    canary = task.total[0]
    for order in (0, 4, 7, 10, 11):
        await lab.crash_at_event("begun", canary, order)
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert count_shard_copies(lab, canary) == 0
    await lab.service.leases.release_stale_leases("test:")
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.service.pause(task.id)
        await driving
    paused = await lab.reload_task(task)
    assert (paused.status, paused.at_rest) == (TaskStatus.RUNNING, True)
    assert f"task resume {task.id}" in (paused.blocked_by or "")
    assert await lab.service.leases.list_claimable() == ()
    await lab.clock.sleep(600)
    assert count_shard_copies(lab, canary) == 0
    await lab.service.resume(task.id)
    await lab.service.approve(task.id)
    now = await lab.crash_at_event("begun", task.total[1], 0)
    assert now.completed == (canary,)
    assert EXCLUDE_NAME not in lab.world.persistent


@pytest.mark.slow
async def test_canary_that_failed_to_start_is_excluded_throughout_its_retry(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(policy=CANARY)
    canary = lab.world.nodes[task.total[0]]
    canary.starts = False
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert lab.world.persistent == {EXCLUDE_NAME: canary.name}
    canary.starts = True
    await lab.service.retry(task.id)
    excluded: list[str | None] = []
    observer = trigger_once(
        StepEvent("begun", canary.name, 10), lambda: excluded.append(lab.world.persistent.get(EXCLUDE_NAME))
    )
    async with lab.run_tasks_in_background(observer):
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert excluded == [canary.name]
        assert count_shard_copies(lab, canary.name) == 0


@pytest.mark.slow
async def test_canary_can_be_rejected_during_process_takeover(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    async with lab.run_tasks_in_background():
        waiting = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
    await lab.service.leases.release_stale_leases("test:")
    task = await lab.crash_at_event("begun", task.total[0], 11)
    assert task.waits == waiting.waits
    async with lab.run_tasks_in_background() as driving:
        for _ in range(5):
            task = await lab.service.wait_for_task_change(task.id, task.revision, 10)
            assert task.waits == waiting.waits
        await lab.service.reject(task.id)
        await driving
    assert lab.get_versions() == {"2.19.4"}


@pytest.mark.slow
async def test_process_takeover_detects_that_canary_is_down(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
    await lab.service.leases.release_stale_leases("test:")
    lab.world.kill_node(task.total[0])
    async with lab.run_tasks_in_background() as driving:
        waiting = await lab.wait_until_blocked(
            task, WaitKind.APPROVAL, where=lambda wait: wait.canary_problem == "down"
        )
        assert WaitAction.REJECT in waiting.waits.actions
        assert lab.world.persistent[EXCLUDE_NAME] == task.total[0]
        await lab.service.approve(task.id)
        failed = await driving
    assert lab.list_affected_nodes("stop") == [task.total[0]]
    assert (failed.status, failed.waits) == (TaskStatus.FAILED, None)
