"""An upgrade takes a snapshot by default, before it changes anything, and no shard precedes a fresh one."""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, SnapshotState, Strategy, SubStep, TaskStatus, WaitKind
from shardlift.model.policy import Window
from shardlift.model.requests import PolicyChange
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.store.snapshots import SnapshotNote, SnapshotStore
from tests.support.api.lab_views import views
from tests.support.clusters.worlds import NEW, OLD, Crash, trigger_once
from tests.support.tasks.full_restarts import DOWNTIME
from tests.support.tasks.slow_snapshots import (
    HOUR_S,
    fail_snapshots,
    repair_snapshots,
    slow_down_snapshots,
    start_scheduled_snapshot,
)

__all__ = ["views"]

VIRTUAL_TIME = True
TOMORROW = Window.parse("tue 01:00-05:00")  # the clock starts on Monday at 02:00 UTC


def list_start_times(lab) -> list:
    return [snapshot.started_at for snapshot in lab.world.snapshots.values()]


async def run_until_first_stop(lab, task):
    """Return the time at which the first node has stopped."""
    await lab.crash_at_event("journaled", task.total[0], SubStep.NODE_SHUTDOWN)
    return lab.clock.now()


async def test_plain_upgrade_has_a_complete_snapshot_before_it_changes_a_setting(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    async with lab.run_tasks_in_background():
        while not lab.unclaimed_settings and not lab.world.effects:
            await lab.clock.sleep(0.05)
        (snapshot,) = lab.world.snapshots.values()
    assert snapshot.state is SnapshotState.SUCCESS
    assert snapshot.can_restore_into(OLD.version)
    assert snapshot.name in str((await lab.reload_task(task)).stages[-1])


@pytest.mark.slow
async def test_upgrade_without_a_usable_repository_is_refused(lab, wording) -> None:
    lab.world.repository_read_only = True
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade()
    (finding,) = refused.value.findings
    assert finding.remedy == wording


@pytest.mark.slow
@pytest.mark.lab(nodes=3)
async def test_waiver_is_recorded_in_the_task_and_the_audit_log(views) -> None:
    body = {"image": NEW.id, "snapshot": False}
    task = (await views.call("POST", f"/api/v1/clusters/{views.lab.cluster.id}/upgrade", json=body)).json()
    assert (task["snapshot"], task["repository"]) == (False, "")
    (record,) = (await views.lab.service.audit.list(task_id=task["task_id"])).items
    assert record.subject == "without a snapshot"
    await views.lab.run_tasks()
    assert not views.lab.world.snapshots


@pytest.mark.slow
async def test_failed_snapshot_changes_nothing_and_a_retry_takes_another(lab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    fail_snapshots(lab)
    failed = await lab.run_tasks()
    assert (failed.status, lab.world.effects, lab.unclaimed_settings) == (TaskStatus.FAILED, [], {})
    assert failed.fail_message == wording
    repair_snapshots(lab)
    await lab.finish_upgrade(await lab.service.retry(task.id))
    assert len(lab.world.snapshots) == 1


@pytest.mark.slow
async def test_partial_snapshot_is_no_way_back(lab) -> None:
    lab.world.create_index(IndexSpec("single", 1, 0, 5000 * MIB))
    await lab.clock.sleep(5)
    task = await lab.submit_upgrade()
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, where=lambda wait: "shards done" in wait.reason)
        lab.world.kill_node(lab.world.find_primary(("single", 0)).node)
        assert "PARTIAL" in (await running).fail_message
    assert lab.get_versions() == {"2.19.4"}


@pytest.mark.slow
@pytest.mark.parametrize("when", ["before", "after"])
async def test_crash_at_the_request_neither_repeats_nor_omits_the_snapshot(lab, when: str) -> None:
    def crash(*point: str) -> None:
        if point[:2] == (when, "take_snapshot"):
            raise Crash

    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    repair_snapshots(lab)
    await run_until_first_stop(lab, task)
    assert [snapshot.state for snapshot in lab.world.snapshots.values()] == [SnapshotState.SUCCESS]


@pytest.mark.slow
async def test_abort_cancels_the_snapshot(lab) -> None:
    task = await lab.submit_upgrade()
    slow_down_snapshots(lab, HOUR_S)
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, where=lambda wait: "shards done" in wait.reason)
        await lab.service.abort(task.id)
        assert (await running).status is TaskStatus.FAILED
    assert (lab.world.snapshots, lab.world.effects, lab.world.persistent) == ({}, [], {})


@pytest.mark.slow
async def test_pause_lets_the_snapshot_finish_and_a_late_resume_takes_another(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow_down_snapshots(lab, 300)
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, where=lambda wait: "shards done" in wait.reason)
        await lab.service.pause(task.id)
        assert (await running).waits.kind is WaitKind.PAUSE
    await lab.clock.sleep(2 * HOUR_S)
    await lab.service.resume(task.id)
    stopped_at = await run_until_first_stop(lab, task)
    first, second = list_start_times(lab)
    assert stopped_at - second < timedelta(minutes=5) < second - first


@pytest.mark.slow
async def test_snapshot_waits_for_the_window_which_can_be_changed_until_then(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(windows=(TOMORROW,)))
    assert (await lab.run_tasks()).waits.kind is WaitKind.WINDOW
    assert not lab.world.snapshots
    await lab.service.set_policy(task.id, PolicyChange(windows=()))
    await run_until_first_stop(lab, task)
    assert len(lab.world.snapshots) == 1


@pytest.mark.long_cases("fresh", "too old twice")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("durations_h", "count"), [((0.9,), 1), ((1.1,), 2), ((1.1, 1.1), 2)], ids=["fresh", "too old", "too old twice"]
)
async def test_snapshot_that_is_too_old_at_its_end_is_followed_by_one_more(lab, durations_h, count: int) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow_down_snapshots(lab, *(hours * HOUR_S for hours in durations_h))
    await run_until_first_stop(lab, task)
    assert len(lab.world.snapshots) == count


@pytest.mark.long
@pytest.mark.slow
async def test_window_that_closes_during_the_snapshot_costs_one_more_when_it_opens(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(windows=(Window.parse("01:00-02:30"),)))
    slow_down_snapshots(lab, 0.75 * HOUR_S)
    assert (await lab.run_tasks()).waits.kind is WaitKind.WINDOW
    assert (lab.world.effects, lab.unclaimed_settings) == ([], {})
    await lab.clock.sleep(22.5 * HOUR_S)
    stopped_at = await run_until_first_stop(lab, task)
    assert stopped_at - list_start_times(lab)[1] < timedelta(minutes=5)


@pytest.mark.slow
@pytest.mark.parametrize(("duration_s", "is_repeated"), [(300, False), (900, True)])
async def test_rules_are_repeated_after_a_snapshot_of_over_ten_minutes(lab, duration_s, *, is_repeated: bool) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow_down_snapshots(lab, duration_s)
    async with lab.run_tasks_in_background() as running:
        await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, where=lambda wait: "shards done" in wait.reason)
        lab.world.fill_disk(task.total[2])
        ended = await running
    assert ("cannot start after its snapshot" in (ended.fail_message or "")) is is_repeated


async def test_long_preparation_of_the_first_node_is_followed_by_a_new_snapshot(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("journaled", task.total[0], SubStep.DATA_MIGRATION)
    await lab.clock.sleep(2 * HOUR_S)
    stopped_at = await run_until_first_stop(lab, task)
    assert stopped_at - list_start_times(lab)[1] < timedelta(minutes=5)


@pytest.mark.slow
async def test_spare_node_receives_no_shard_before_a_fresh_snapshot(lab) -> None:
    task = await lab.submit_upgrade(Strategy.SURGE)
    await lab.crash_at_event("begun", task.total[0], SubStep.DATA_MIGRATION)
    await lab.clock.sleep(2 * HOUR_S)
    await lab.crash_at_event("journaled", task.total[0], SubStep.DATA_MIGRATION)
    _, second = [entry.observed for entry in await lab.service.snapshots.list(await lab.reload_cluster())][::-1]
    assert second.can_restore_into(OLD.version)


@pytest.mark.slow
async def test_later_nodes_take_no_snapshot(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("journaled", task.total[0], SubStep.TASK_STATUS_UPDATE)
    await lab.clock.sleep(2 * HOUR_S)
    await lab.finish_upgrade(task)
    assert len(lab.world.snapshots) == 1


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["no repository", "failure"])
async def test_full_restart_with_rollback_data_continues_without_a_snapshot(lab, problem: str) -> None:
    lab.world.repository_read_only = problem == "no repository"
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME)
    fail_snapshots(lab)
    await lab.finish_upgrade(task)
    assert not lab.world.snapshots


@pytest.mark.slow
async def test_full_restart_with_rollback_data_takes_a_snapshot_if_it_can(lab) -> None:
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, policy=DOWNTIME))
    assert [snapshot.version for snapshot in lab.world.snapshots.values()] == ["2.19.4"]


@pytest.mark.slow
async def test_rest_of_a_partly_upgraded_cluster_needs_no_repository(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("journaled", task.total[0], SubStep.TASK_STATUS_UPDATE)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await lab.clock.sleep(600)
    lab.world.repository_read_only = True
    finished = await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE))
    assert finished.plan.snapshot is None


@pytest.mark.slow
async def test_node_that_an_operator_started_on_the_new_version_makes_a_cluster_partly_upgraded(lab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = lab.world.nodes[task.total[0]]
    node.starts = False
    await lab.run_tasks()
    lab.world.repair()
    lab.world.start(node)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await lab.clock.sleep(600)
    lab.world.repository_read_only = True
    assert (await lab.submit_upgrade(Strategy.IN_PLACE)).plan.snapshot is None


@pytest.mark.slow
async def test_backup_check_judges_existing_snapshots_unless_the_snapshot_is_explicit(lab) -> None:
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade(backup_check=True)
    assert [finding.rule for finding in refused.value.findings] == ["indices_backed_up"]
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, backup_check=True, snapshot=True))


@pytest.mark.slow
async def test_limit_of_own_snapshots_does_not_prevent_a_way_back(lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "first")
    await lab.clock.sleep(60)
    lab.world.advance()
    notes = SnapshotStore(lab.service.store.database)
    for name in (f"own-{number}" for number in range(499)):
        await notes.write_note(lab.cluster.id, name, SnapshotNote(""), lab.world.snapshots)
        lab.world.snapshots[name] = replace(lab.world.snapshots["first"], name=name, uuid=name)
    with pytest.raises(UsageError):
        await lab.service.snapshots.create(lab.cluster, "refused")
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE))


@pytest.mark.slow
async def test_repository_that_fails_on_the_new_version_is_reported_at_the_end(lab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    unshare = trigger_once(StepEvent("begun", task.total[1], 0), lambda: setattr(lab.world, "repository_shared", False))
    assert (await lab.finish_upgrade(task, unshare)).fail_message == wording
    (snapshot,) = await lab.service.snapshots.list(await lab.reload_cluster())
    assert snapshot.observed.can_restore_into(OLD.version), "the old version has written it"


# The snapshots of others


@pytest.mark.slow
async def test_running_snapshot_does_not_refuse_an_upgrade_but_delays_its_own(lab) -> None:
    start_scheduled_snapshot(lab, 1.1 * HOUR_S)
    await lab.clock.sleep(5)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await run_until_first_stop(lab, task)
    nightly, own = lab.world.snapshots.values()
    assert own.started_at >= nightly.ended_at


@pytest.mark.slow
async def test_snapshot_that_advances_delays_the_next_node_beyond_any_timeout(lab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    nightly = trigger_once(StepEvent("begun", task.total[1], 0), lambda: start_scheduled_snapshot(lab, 1.1 * HOUR_S))
    async with lab.run_tasks_in_background(nightly) as running:
        waiting = await lab.wait_until_blocked(task, WaitKind.SNAPSHOT, step=SubStep.SAFETY_CHECK)
        await running
    await lab.assert_upgraded(task.id)
    assert lab.world.snapshots["nightly"].state is SnapshotState.SUCCESS
    assert waiting.waits.reason == wording
