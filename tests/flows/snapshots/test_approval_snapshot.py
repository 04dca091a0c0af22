"""An approval after a long wait takes effect only after a new snapshot, or if the operator has forced it."""

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import StepEvent
from shardlift.model import SnapshotState, Strategy, SubStep, TaskStatus, WaitKind
from shardlift.model.requests import PolicyChange
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.store.controls import Approval, ControlStore
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import OLD, trigger_once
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
async def test_canary_can_be_reverted_until_the_snapshot_is_complete(lab) -> None:
    task = await start_old_canary(lab)
    slow_down_snapshots(lab, 600)
    await lab.service.approve(task.id)
    async with lab.run_tasks_in_background() as running:
        await wait_for_new_snapshot(lab, task)
        await lab.service.reject(task.id)
        await running
    await assert_canary_reverted(lab, task)
    assert [snapshot.state for snapshot in lab.world.snapshots.values()] == [SnapshotState.SUCCESS]


@pytest.mark.slow
async def test_approval_must_be_forced_after_its_snapshot_has_failed(views, wording) -> None:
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
        for _ in range(2):
            with pytest.raises(RefusedError, match="has failed"):
                await lab.service.approve(task.id)
        await lab.service.approve(task.id, force=True)
        await running
    await lab.assert_upgraded(task.id)


@pytest.mark.slow
async def test_web_ui_forces_an_approval_only_after_it_has_shown_the_risk(views) -> None:
    task = await start_old_canary(views.lab)
    views.lab.world.repository_shared = False
    url = f"/tasks/{task.id}/do/approve"
    for fields in ({}, {"sure": "yes"}):  # pages from before the repository failed
        page = await views.browser.submit_form(url, **fields)
        assert "fails verification on the new version" in page.text
    assert not (await views.browser.submit_form(f"{url}?force=yes")).is_redirect
    assert (await views.browser.submit_form(f"{url}?force=yes", sure="yes")).is_redirect
    records = (await views.lab.service.audit.list(task.project_id, task_id=task.id)).items
    assert [record.subject for record in records if record.outcome == "accepted"] == ["forced"]
    await views.lab.finish_upgrade(task)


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


async def start_held_canary(lab):
    """Return an upgrade that has failed after its canary started, two hours ago."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], SubStep.CLUSTER_REJOIN), DriverError("no")))
    await lab.clock.sleep(2 * HOUR_S)
    return await lab.reload_task(task)


async def test_refused_approval_approves_nothing_after_a_retry(lab) -> None:
    task = await start_held_canary(lab)
    with pytest.raises(RefusedError):
        await lab.service.approve(task.id)
    await lab.service.retry(task.id)
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
    assert is_canary_excluded(lab, task.total[0])


@pytest.mark.slow
async def test_held_canary_with_an_old_snapshot_must_be_forced(lab, wording) -> None:
    task = await start_held_canary(lab)
    for _ in range(2):
        with pytest.raises(RefusedError) as refused:
            await lab.service.approve(task.id)
    assert refused.value.remedy == wording
    await lab.service.approve(task.id, force=True)
    assert (await lab.reload_cluster()).held_canary is None


@pytest.mark.slow
async def test_held_canary_is_approved_after_the_advised_snapshot(lab) -> None:
    task = await start_held_canary(lab)
    await lab.service.snapshots.create(await lab.reload_cluster(), "mine")
    await lab.clock.sleep(60)
    assert (await lab.service.approve(task.id)).approved


@pytest.mark.slow
async def test_refused_no_canary_also_leaves_the_rest_of_the_policy(lab) -> None:
    task = await start_held_canary(lab)
    with pytest.raises(RefusedError, match="no snapshot from the last hour"):
        await lab.service.set_policy(task.id, PolicyChange(canary=False, windows=["01:00-02:00"]))
    assert await lab.reload_task(task) == task


@pytest.mark.slow
async def test_approval_is_refused_if_the_canary_has_become_master_while_no_process_watched(lab) -> None:
    task = await start_old_canary(lab)
    lab.world.elected = task.total[0]
    with pytest.raises(RefusedError, match="cannot take the fresh snapshot"):
        await lab.service.approve(task.id)


@pytest.mark.slow
@pytest.mark.parametrize(("force", "kind"), [(False, WaitKind.APPROVAL), (True, None)])
async def test_approval_in_advance_stops_at_a_failing_repository_unless_forced(lab, force: bool, kind) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=CANARY)
    await lab.service.approve(task.id, force=force)
    await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_START)
    lab.world.repository_shared = False
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(600)
    waits = (await lab.reload_task(task)).waits
    assert (waits and waits.kind) == kind


@pytest.mark.slow
async def test_abort_is_refused_while_the_approval_is_pending(lab, wording) -> None:
    task = await start_old_canary(lab)
    pending = await lab.service.approve(task.id)
    with pytest.raises(RefusedError) as refused:
        await lab.service.abort(task.id)
    assert refused.value.explanation == wording
    assert await lab.reload_task(task) == pending


async def approve_and_abort_hours_later(lab):
    task = await start_canary_upgrade(lab)
    await lab.service.pause(task.id)
    await lab.service.approve(task.id)
    await lab.clock.sleep(2 * HOUR_S)
    return await lab.service.abort(task.id)


@pytest.mark.slow
async def test_abort_hours_after_an_approval_keeps_the_canary_with_a_new_snapshot(lab) -> None:
    task = await approve_and_abort_hours_later(lab)
    assert (await lab.run_tasks()).completed == task.total[:1]
    assert await list_restorable(lab) == [True, True]


@pytest.mark.slow
async def test_abort_holds_an_approved_canary_if_its_snapshot_fails(lab) -> None:
    task = await approve_and_abort_hours_later(lab)
    fail_snapshots(lab)
    assert (await lab.run_tasks()).id == task.id, "no rejection follows"
    assert is_canary_excluded(lab, task.total[0])


@pytest.mark.slow
async def test_paused_canary_says_that_its_approval_cannot_be_undone(views) -> None:
    task = await start_canary_upgrade(views.lab)
    await views.lab.service.pause(task.id)
    await views.lab.run_tasks()
    assert "Approval cannot be undone" in await fetch_detail(views)


@pytest.mark.slow
@pytest.mark.parametrize("then", ["resume", "approve"])
async def test_pause_holds_an_approval_that_is_pending(lab, then: str) -> None:
    task = await start_old_canary(lab)
    slow_down_snapshots(lab, 600)
    await lab.service.approve(task.id)
    async with lab.run_tasks_in_background() as running:
        await wait_for_new_snapshot(lab, task)
        await lab.service.pause(task.id)
        await running
    await lab.clock.sleep(1200)
    await lab.run_tasks()
    assert is_canary_excluded(lab, task.total[0])
    await getattr(lab.service, then)(task.id)
    assert (await lab.run_tasks()).approved


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0.01, 0.05, 0.1])
async def test_approval_that_overtakes_the_suspension_takes_effect(lab, delay_s: float) -> None:
    task = await start_canary_upgrade(lab)
    await lab.service.pause(task.id)
    async with lab.run_tasks_in_background() as running:
        await lab.clock.sleep(delay_s)
        await ControlStore(lab.service.store.database).approve(Approval(task.id, is_waiting=True), lab.clock.now())
        await running
    assert (await lab.run_tasks()).completed == task.total[:1]
