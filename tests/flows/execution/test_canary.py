"""Tests that an upgraded canary receives no shard copies until an operator approves it."""

from __future__ import annotations

import pytest

from shardlift.errors import BusyError
from shardlift.execution.executor import Event
from shardlift.model import EXCLUDE_NAME, Policy, StepStatus, Strategy, TaskStatus, WaitAction, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters.worlds import NEW, Lab, once

VIRTUAL_TIME = True
CANARY = Policy(canary=True)


def copies_on(lab: Lab, name: str) -> int:
    lab.world.advance()
    return len(lab.world.placed_on(name))


@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.SURGE])
async def test_a_canary_has_no_copy_until_a_person_approves_it(lab: Lab, strategy: Strategy) -> None:
    task = await lab.submit(strategy, policy=CANARY)
    canary = task.total[0]
    assert [node.canary for node in task.plan.nodes] == [True, False, False]
    lab.world.write_every(5)
    # With `surge`, rejection is not offered, because the spare node also runs the new version.
    answers = (WaitAction.APPROVE,) if strategy is Strategy.SURGE else (WaitAction.APPROVE, WaitAction.REJECT)
    async with lab.driven() as driving:
        waits = await lab.until_blocked(task, "approval")
        assert f"task approve {task.id}" in (waits.blocked_by or "")
        assert (waits.waits.kind, waits.waits.actions) == (WaitKind.APPROVAL, answers)
        assert waits.steps_of(canary)[11].status is StepStatus.RUNNING
        node = lab.world.nodes[canary]
        assert (node.up, str(node.version), copies_on(lab, canary)) == (True, "3.4.0", 0)
        assert [key for key in lab.world.persistent if ".exclude." in key] == [EXCLUDE_NAME], "a second cancels it"
        lab.world.create_index(IndexSpec("meanwhile", 2, 1))
        # Another client removes the exclusion.
        lab.world.put_cluster_setting("persistent", EXCLUDE_NAME, None)
        await lab.clock.sleep(60)
        assert copies_on(lab, canary) == 0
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


async def test_a_canary_survives_crashes_and_a_pause(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    canary = task.total[0]
    for order in (0, 4, 7, 10, 11):
        await lab.crash_at("begun", canary, order)
    async with lab.driven():
        await lab.until_blocked(task, "approval")
        assert copies_on(lab, canary) == 0
    await lab.service.leases.reap("test:")
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        await lab.service.pause(task.id)
        await driving
    rests = await lab.task(task)
    assert (rests.status, rests.at_rest) == (TaskStatus.RUNNING, True)
    assert f"task resume {task.id}" in (rests.blocked_by or "")
    assert await lab.service.leases.claimable() == ()
    await lab.clock.sleep(600)
    assert copies_on(lab, canary) == 0
    await lab.service.resume(task.id)
    await lab.service.approve(task.id)
    now = await lab.crash_at("begun", task.total[1], 0)
    assert now.completed == (canary,)
    assert EXCLUDE_NAME not in lab.world.persistent


async def test_abort_while_a_canary_waits(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        await lab.service.abort(task.id)
        ended = await driving
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, task.total[:1])
    assert (lab.world.persistent, lab.world.transient) == ({}, {})
    assert lab.world.lost() == {}


async def test_a_retry_excludes_the_canary_before_it_starts(lab: Lab) -> None:
    """The failure reverts all settings, so the retry must reapply the exclusion before the node starts."""
    task = await lab.submit(policy=CANARY)
    canary = lab.world.nodes[task.total[0]]
    canary.starts = False
    assert (await lab.drive()).status is TaskStatus.FAILED
    assert lab.world.persistent == {}
    canary.starts = True
    await lab.service.retry(task.id)
    excluded: list[str | None] = []
    observer = once(Event("begun", canary.name, 10), lambda: excluded.append(lab.world.persistent.get(EXCLUDE_NAME)))
    async with lab.driven(observer):
        await lab.until_blocked(task, "approval")
        assert excluded == [canary.name]
        assert copies_on(lab, canary.name) == 0


async def test_a_canary_can_be_rejected_while_another_process_takes_over(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    async with lab.driven():
        waiting = await lab.until_blocked(task, "approval")
    await lab.service.leases.reap("test:")
    task = await lab.crash_at("begun", task.total[0], 11)
    assert task.waits == waiting.waits
    async with lab.driven() as driving:
        for _ in range(5):
            task = await lab.service.wait_task(task.id, task.revision, 10)
            assert task.waits == waiting.waits
        await lab.service.reject(task.id)
        await driving
    assert lab.versions() == {"2.19.4"}


async def test_a_takeover_detects_that_the_waiting_canary_is_down(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=CANARY)
    async with lab.driven():
        await lab.until_blocked(task, "approval")
    await lab.service.leases.reap("test:")
    lab.world.kill_node(task.total[0])
    failed = await lab.drive()
    assert (failed.status, failed.waits) == (TaskStatus.FAILED, None)
