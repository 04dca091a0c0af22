"""Tasks wait for slow members and for new credentials, but a recovery never does."""

import asyncio

import pytest

from shardlift.background.notifications import iter_task_events
from shardlift.errors import RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, TaskStatus, WaitKind
from shardlift.model.requests import RestartRequest
from shardlift.store.access import replace_access
from shardlift.summary.summaries import summarize_task_offline
from tests.support.clusters.worlds import trigger_once

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow


def slow_down_at(lab, node, step, slow):
    return trigger_once(StepEvent("begun", node, step), lambda: lab.world.ailments.slow.add(slow))


@pytest.mark.parametrize("step", [SubStep.SAFETY_CHECK, SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN])
@pytest.mark.parametrize("position", [0, 2], ids=["same node", "other node"])
@pytest.mark.parametrize("then", ["recovers", "abort"])
async def test_task_waits_for_slow_member(lab, step, position, then):
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow = task.total[position]
    async with lab.run_tasks_in_background(slow_down_at(lab, task.total[0], step, slow)) as driving:
        await lab.wait_until_blocked(
            task, WaitKind.OTHER, where=lambda wait: f"{slow} is in the cluster" in wait.reason
        )
        await lab.clock.sleep(60)
        assert len(lab.list_affected_nodes("stop")) == (step > SubStep.NODE_SHUTDOWN)
        assert (await lab.reload_task(task)).completed == ()
        if then == "abort":
            await lab.service.abort(task.id)
            assert (await asyncio.wait_for(driving, 30)).status is not TaskStatus.RUNNING
            assert lab.settings == ({}, {}, set())
        else:
            lab.world.ailments.slow.clear()
            await lab.assert_upgraded((await driving).id)


@pytest.mark.parametrize("step", [SubStep.SAFETY_CHECK, SubStep.CLUSTER_REJOIN])
async def test_timeout_ends_wait_for_slow_member(lab, step):
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    failed = await lab.run_tasks(slow_down_at(lab, task.total[0], step, task.total[2]))
    assert f"{task.total[2]} is in the cluster, but not responding" in failed.fail_message


async def test_slow_member_blocks_upgrade_but_not_repair_of_another_node(lab):
    _, down, slow = lab.world.nodes
    lab.world.ailments.slow.add(slow)
    with pytest.raises(RefusedError) as refusal:
        await lab.submit_upgrade()
    assert ("nodes_present", slow) in [(finding.rule, finding.subject) for finding in refusal.value.findings]
    lab.world.stop(lab.world.nodes[down])
    await lab.service.start_move(RestartRequest(lab.cluster.id, "node", down))
    task = await lab.assert_success((await lab.run_tasks()).id)
    assert f"{slow} is in the cluster, but not responding" in task.get_node_steps(down)[SubStep.CLUSTER_REJOIN].desc


async def test_unresponsive_member_can_be_restarted(lab):
    *_, hung = lab.world.nodes
    lab.world.ailments.slow.add(hung)
    await lab.service.start_move(RestartRequest(lab.cluster.id, "node", hung))
    task = await lab.run_tasks(
        trigger_once(StepEvent("begun", hung, SubStep.NODE_START), lab.world.ailments.slow.clear)
    )
    await lab.assert_success(task.id)


async def test_rollback_reports_slow_member_and_finishes(lab):
    await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True))
    upgrade = await lab.run_tasks()
    await lab.service.rollbacks.rollback(upgrade)
    first, *_, slow = upgrade.total
    rollback = await lab.assert_success(
        (await lab.run_tasks(slow_down_at(lab, first, SubStep.CLUSTER_REJOIN, slow))).id
    )
    assert rollback.warnings == (f"{slow} rejoined, but did not respond. Check its version and its log.",)


async def test_canary_outlasts_expired_credentials(lab):
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        lab.world.ailments.revoked.add(None)
        await lab.clock.sleep(700)
        waiting = await lab.reload_task(task)
        assert waiting.waits.commands == ("shardlift cluster adopt lab-1 URL",)
        assert ("waits", "waits-access-0-1") in iter_task_events(waiting, lab.clock.now())
        assert lab.world.ailments.failed_logins <= 9
        await replace_access(lab.service.store.database, lab.cluster, "new")
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert lab.world.list_node_copies(task.total[0]) == []
        await lab.service.approve(task.id)
        await lab.assert_upgraded((await driving).id)
    assert (await lab.service.approve(task.id)).status is TaskStatus.SUCCESS, "approval is idempotent"


async def test_waiting_canary_does_not_excuse_failed_logins_through_a_load_balancer(lab):
    url = "https://balancer:9200"
    logins = lab.service.backend.open_engine(lab.cluster).logins
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        await lab.clock.sleep(5)
        logins.record_refusal(url)
        assert logins.select_endpoints([url]) == []
        assert logins.is_rejected([url])


@pytest.mark.parametrize("step", [SubStep.SAFETY_CHECK, SubStep.CLUSTER_REJOIN])
async def test_abort_does_not_wait_for_credentials(lab, step):
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    revoke = trigger_once(StepEvent("begun", task.total[0], step), lambda: lab.world.ailments.revoked.add(None))
    async with lab.run_tasks_in_background(revoke) as driving:
        await lab.wait_until_blocked(task, WaitKind.OTHER, where=lambda wait: "credentials" in wait.reason)
        await lab.service.abort(task.id)
        assert "not restored yet" in (await asyncio.wait_for(driving, 60)).fail_message
    await replace_access(lab.service.store.database, lab.cluster, "new")
    await lab.run_tasks()
    assert lab.settings == ({}, {}, set())


async def test_canary_that_dies_and_restarts_is_notified_once(lab):
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    canary = lab.world.nodes[task.total[0]]
    async with lab.run_tasks_in_background():
        before = {*iter_task_events(await lab.wait_until_blocked(task, WaitKind.APPROVAL), lab.clock.now())}
        for change, problem in ((lab.world.stop, "down"), (lab.world.start, "restarted")):
            change(canary)
            await lab.clock.sleep(40)
            waiting = await lab.reload_task(task)
            assert waiting.waits.canary_problem == problem
            assert {*iter_task_events(waiting, lab.clock.now())} - before == {("waits", "waits-canary-1-1")}
            summary = await summarize_task_offline(lab.service, lab.cluster, waiting)
            assert summary.sentence.endswith(waiting.waits.canary_problem.phrase)
