"""An approval after a long wait takes effect only after a new snapshot, or after the operator has accepted the old."""

import pytest

from shardlift.errors import RefusedError
from shardlift.model import SnapshotState, Strategy, SubStep, TaskStatus, WaitKind
from shardlift.simulator import membership
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import OLD
from tests.support.tasks.canaries import CANARY, assert_canary_reverted, is_canary_excluded, start_canary_upgrade
from tests.support.tasks.slow_snapshots import HOUR_S, fail_snapshots, slow_down_snapshots, start_scheduled_snapshot

__all__ = ["views"]

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(nodes=3)


async def start_old_canary(lab, strategy: Strategy = Strategy.IN_PLACE):
    """Return an upgrade whose canary has waited for two hours, and that no process runs."""
    task = await start_canary_upgrade(lab, strategy)
    await lab.clock.sleep(2 * HOUR_S)
    return task


async def wait_for_new_snapshot(lab, task) -> None:
    await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, where=lambda wait: "shards done" in wait.reason)


async def list_restorable(lab) -> list[bool]:
    listed = await lab.service.snapshots.list(await lab.reload_cluster())
    return [snapshot.observed.can_restore_into(OLD.version) for snapshot in listed]


async def fetch_detail(views) -> str:
    return (await views.fetch_status())["summary"]["detail"]


@pytest.mark.slow
async def test_early_approval_takes_no_further_snapshot(lab) -> None:
    task = await start_canary_upgrade(lab)
    await lab.service.approve(task.id)
    await lab.finish_upgrade(task)
    assert await list_restorable(lab) == [True]


@pytest.mark.slow
async def test_late_approval_keeps_the_canary_empty_until_a_new_snapshot_is_complete(views) -> None:
    lab = views.lab
    task = await start_old_canary(lab)
    assert "An approval first takes a new snapshot" in await fetch_detail(views)
    slow_down_snapshots(lab, 600)
    answer = (await views.call("POST", f"/api/v1/tasks/{task.id}/approve")).json()
    assert (answer["approved"], answer["approval_pending"]) == (False, True)
    async with lab.run_tasks_in_background() as running:
        await wait_for_new_snapshot(lab, task)
        await lab.clock.sleep(500)
        assert is_canary_excluded(lab, task.total[0])
        await running
    await lab.assert_upgraded(task.id)
    assert await list_restorable(lab) == [True, True]


async def test_approval_that_no_process_has_seen_for_long_takes_a_new_snapshot(lab) -> None:
    task = await start_canary_upgrade(lab)
    await lab.service.approve(task.id)
    await lab.clock.sleep(2 * HOUR_S)
    await lab.crash_at_event("journaled", task.total[0], SubStep.CLUSTER_REJOIN)
    assert await list_restorable(lab) == [True, True]


@pytest.mark.slow
async def test_snapshot_of_the_operator_counts_for_the_approval(lab) -> None:
    task = await start_old_canary(lab)
    await lab.service.snapshots.create(lab.cluster, "mine")
    await lab.clock.sleep(60)
    await lab.service.approve(task.id)
    await lab.finish_upgrade(task)
    assert list(lab.world.snapshots)[1:] == ["mine"]


@pytest.mark.slow
async def test_deleted_snapshot_is_replaced_before_the_approval(lab) -> None:
    task = await start_canary_upgrade(lab)
    lab.world.snapshots.clear()
    await lab.service.approve(task.id)
    await lab.finish_upgrade(task)
    assert await list_restorable(lab) == [True]


@pytest.mark.slow
@pytest.mark.parametrize("action", ["reject", "abort"])
async def test_canary_can_be_reverted_until_the_snapshot_is_complete(lab, action: str) -> None:
    task = await start_old_canary(lab)
    slow_down_snapshots(lab, 600)
    await lab.service.approve(task.id)
    async with lab.run_tasks_in_background() as running:
        await wait_for_new_snapshot(lab, task)
        await getattr(lab.service, action)(task.id)
        await running
    await assert_canary_reverted(lab, task)
    assert [snapshot.state for snapshot in lab.world.snapshots.values()] == [SnapshotState.SUCCESS]


@pytest.mark.slow
async def test_failed_snapshot_needs_a_second_approval_which_accepts_the_older_one(views, wording) -> None:
    lab = views.lab
    task = await start_old_canary(lab)
    fail_snapshots(lab)
    await lab.service.approve(task.id)
    async with lab.run_tasks_in_background() as running:
        await lab.clock.sleep(120)
        waiting = await lab.reload_task(task)
        assert (waiting.waits.kind, waiting.approved, waiting.approval_pending) == (WaitKind.APPROVAL, False, False)
        assert is_canary_excluded(lab, task.total[0])
        assert (await views.fetch_status())["summary"]["actions"][0]["confirmation"] == wording
        await lab.service.approve(task.id)
        await running
    await lab.assert_upgraded(task.id)


@pytest.mark.slow
async def test_web_ui_confirms_an_approval_that_accepts_the_older_snapshot(views) -> None:
    task = await start_old_canary(views.lab, Strategy.SURGE)
    page = await views.fetch_page_text(f"/tasks/{task.id}/approve")
    assert "An approval accepts the older snapshot" in page
    assert "Yes, I accept this risk" in page


@pytest.mark.slow
async def test_web_ui_needs_no_confirmation_for_an_index_that_the_new_snapshot_will_have(views) -> None:
    task = await start_old_canary(views.lab)
    views.lab.world.create_index(IndexSpec("new", 1, 1, MIB))
    assert (await views.browser.get(f"/tasks/{task.id}/approve")).is_redirect


@pytest.mark.slow
async def test_wait_says_beforehand_that_a_spare_node_prevents_a_new_snapshot(views) -> None:
    lab = views.lab
    task = await start_canary_upgrade(lab, Strategy.SURGE)
    assert "takes no new snapshot, because the spare node" in await fetch_detail(views)
    await lab.clock.sleep(2 * HOUR_S)
    await lab.service.approve(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    assert len(lab.world.snapshots) == 1


@pytest.mark.slow
async def test_repository_is_verified_on_the_new_version_while_the_canary_waits(views, wording) -> None:
    lab = views.lab
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_START)
    lab.world.repository_shared = False
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert (await views.fetch_status())["summary"]["actions"][0]["confirmation"] == wording


@pytest.mark.slow
async def test_rejection_waits_only_a_limited_time_for_a_snapshot_that_advances(lab) -> None:
    task = await start_canary_upgrade(lab)
    start_scheduled_snapshot(lab, 10 * HOUR_S)
    await lab.service.reject(task.id)
    assert "a snapshot has been running for 600 s" in (await lab.run_tasks()).fail_message


@pytest.mark.slow
async def test_held_canary_with_an_old_snapshot_needs_a_second_approval(lab, wording) -> None:
    task = await start_canary_upgrade(lab)
    lab.world.kill_node(task.total[1])
    await lab.clock.sleep(10)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    membership.start_process(lab.world, lab.world.nodes[task.total[1]])
    await lab.clock.sleep(2 * HOUR_S)
    with pytest.raises(RefusedError) as refused:
        await lab.service.approve(task.id)
    assert refused.value.remedy == wording
    await lab.service.approve(task.id)
    assert (await lab.reload_cluster()).held_canary is None
