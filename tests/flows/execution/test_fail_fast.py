"""Tests for which conditions make a task wait and which make it fail immediately."""

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    EXCLUDE_ID,
    REBALANCE,
    CopyState,
    StepRow,
    StepStatus,
    Strategy,
    Task,
    TaskStatus,
)
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import Crash, SimulationLab, trigger_once

VIRTUAL_TIME = True


async def assert_failed_at_step(lab: SimulationLab, task: Task, order: int) -> str:
    """Assert that the task failed at the given sub-step and reverted its settings.

    Return the sub-step's description.
    """
    ended = await lab.reload_task(task)
    assert ended.status is TaskStatus.FAILED, ended.status
    row = next(row for row in ended.steps if row.status is StepStatus.FAILED)
    assert row.order == order
    assert "remedy" in row.desc
    assert (lab.world.voting_excluded, REBALANCE in lab.world.persistent) == (set(), False)
    return row.desc


@pytest.mark.lab(replicas=0)
async def test_task_fails_if_allocation_exclusion_is_removed_repeatedly(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade()
    # Explicit moves are not allowed, so Shardlift needs the exclusion.
    for index in lab.world.indices:
        lab.world.put_index_setting(index, "index.routing.allocation.require._name", task.plan.nodes[0].name)

    def remove_exclusion_repeatedly() -> str:
        lab.world.persistent.pop(EXCLUDE_ID, None)
        lab.world.schedule_callback(1, remove_exclusion_repeatedly)
        return "somebody cleans up"

    lab.world.schedule_callback(1, remove_exclusion_repeatedly)
    await lab.run_tasks()
    desc = await assert_failed_at_step(lab, task, 0)
    assert desc == wording
    assert EXCLUDE_ID in desc
    assert lab.list_affected_nodes("stop") == []


async def test_node_is_not_stopped_while_another_node_is_down(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    other = lab.world.nodes[task.total[1]]
    await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], 6), lambda: lab.world.stop(other)))
    assert other.name in await assert_failed_at_step(lab, task, 1), "the task goes back, and waits in the safety check"
    assert lab.list_affected_nodes("stop") == []


async def test_task_fails_if_node_rejoins_in_wrong_zone(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = lab.world.nodes[task.total[0]]
    await lab.run_tasks(trigger_once(StepEvent("begun", node.name, 10), lambda: setattr(node, "zone", "elsewhere")))
    desc = await assert_failed_at_step(lab, task, 11)
    assert "zone-a" in desc
    assert desc == wording


def get_step_duration_s(row: StepRow) -> float:
    assert row.begin is not None
    assert row.end is not None
    return (row.end - row.begin).total_seconds()


@pytest.mark.lab(replicas=0)
async def test_externally_removed_allocation_exclusion_is_restored(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    removed: list[str] = []

    def remove_exclusion_once(when: str, what: str, where: str) -> None:
        if (when, what) == ("after", "put_setting") and f"{EXCLUDE_ID}=id-" in where and not removed:
            removed.append(where)
            lab.world.schedule_callback(1, lambda: lab.world.persistent.pop(EXCLUDE_ID, "") and "somebody cleans up")

    lab.fault = remove_exclusion_once
    first = task.total[0]
    await lab.crash_at_event("acted", first, 0)
    assert removed
    assert lab.world.persistent[EXCLUDE_ID] == lab.world.nodes[first].node_id
    assert lab.world.list_node_copies(first) == []


@pytest.mark.slow
async def test_safety_check_waits_for_running_snapshot(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=False)
    first = task.total[0]
    lab.world.start_snapshot()
    lab.world.schedule_callback(40, lambda: lab.world.end_snapshot() or "the snapshot has ended")
    now = await lab.crash_at_event("journaled", first, 1)
    assert get_step_duration_s(now.get_node_steps(first)[1]) > 30


@pytest.mark.slow
@pytest.mark.lab(safety_timeout_s=20)
async def test_task_fails_if_snapshot_makes_no_progress(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], 1), lab.world.start_snapshot))
    assert "no progress" in await assert_failed_at_step(lab, task, 1)


@pytest.mark.slow
async def test_shutdown_waits_for_snapshot_started_after_safety_check(lab: SimulationLab) -> None:
    """Snapshot policies can start a snapshot at any time, and stopping the node would leave it incomplete."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first = task.total[0]
    running: list[bool] = []

    def start_snapshot() -> None:
        lab.world.start_snapshot()
        lab.world.schedule_callback(lab.world.now_s + 40, lambda: lab.world.end_snapshot() or "the snapshot has ended")

    def record_snapshot_state(_when: str, what: str, _where: str) -> None:
        if what == "host.stop":
            running.append(bool(lab.world.snapshotting))

    lab.fault = record_snapshot_state
    await lab.run_tasks(trigger_once(StepEvent("begun", first, 6), start_snapshot))
    assert get_step_duration_s((await lab.reload_task(task)).get_node_steps(first)[6]) > 30
    assert running
    assert not any(running)


async def test_unreplicated_shard_created_after_safety_check_blocks_shutdown(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    # Only this node may have the copy.
    spec = IndexSpec("late", replicas=0, settings={"index.routing.allocation.require._name": task.total[0]})
    await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], 6), lambda: lab.world.create_index(spec)))
    desc = await assert_failed_at_step(lab, task, 6)
    assert "last_started_copy" in desc
    assert "late[0]" in desc
    assert lab.list_affected_nodes("stop") == []


async def test_shutdown_waits_for_briefly_unresponsive_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, other, _ = task.total

    def hang_other_node_briefly(event: StepEvent) -> None:
        if event == StepEvent("begun", first, 6):
            lab.world.hang_node(other)
            lab.world.schedule_callback(4, lambda: lab.world.unhang_node(other) or f"{other} goes on")
        if event == StepEvent("journaled", first, 6):
            raise Crash

    with pytest.raises(Crash):
        await lab.run_tasks(hang_other_node_briefly)
    assert lab.list_affected_nodes("stop") == [first]


@pytest.mark.slow
async def test_failed_shard_allocation_is_retried(lab: SimulationLab) -> None:
    """The engine stops allocating a shard after five failures, until it receives an explicit retry request."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, key = task.total[0], "index.routing.allocation.exclude._name"
    tried: list[str] = []

    def record_allocation_retry(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "retry_failed"):
            tried.append(what)
            lab.world.put_index_setting("index-0", key, None)  # remove the cause

    lab.fault = record_allocation_retry
    everywhere = ",".join(lab.world.nodes)
    trigger = trigger_once(
        StepEvent("begun", first, 7), lambda: lab.world.put_index_setting("index-0", key, everywhere)
    )
    await lab.run_tasks(trigger)
    assert (await lab.reload_task(task)).status is TaskStatus.SUCCESS
    assert tried


@pytest.mark.slow
@pytest.mark.lab(nodes=6, zones=("zone-a", "zone-b", "zone-c"))
async def test_upgrade_does_not_wait_for_replicas_of_new_indices(lab: SimulationLab) -> None:
    """Both upgraded nodes are in one zone, and the old nodes in the other zones cannot accept the new replicas."""
    lab.world.put_cluster_setting("persistent", AWARENESS_ATTRIBUTES, "zone")
    task = await lab.submit_upgrade()
    waited: list[int] = []

    def observe(event: StepEvent) -> None:
        if event == StepEvent("begun", task.total[1], 6):
            lab.world.create_index(IndexSpec("late", primaries=6, replicas=1))
        if event == StepEvent("begun", task.total[2], 0):
            waited.append(sum(copy.node is None for copy in lab.world.copies))

    await lab.run_tasks(observe)
    await lab.assert_success(task.id, {AWARENESS_ATTRIBUTES: "zone"})
    assert waited[0] > 0
    assert all(copy.state is CopyState.STARTED for copy in lab.world.copies), "the cluster must end up green"


async def test_retry_succeeds_after_archived_settings_are_removed(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first = task.total[0]

    def add_archived_setting() -> None:
        lab.world.persistent["archived.some.old.key"] = "1"

    ended = await lab.run_tasks(trigger_once(StepEvent("begun", first, 0), add_archived_setting))
    row = next(row for row in ended.steps if row.status is StepStatus.FAILED)
    assert "no_archived_settings" in row.desc
    assert "archived.some.old.key" in row.desc
    assert '"archived.*": null' in row.desc
    await lab.service.backend.open_engine(lab.cluster).put_setting("persistent", "archived.*", None)
    await lab.service.retry(task.id)
    now = await lab.crash_at_event("journaled", first, 4)
    assert now.get_node_steps(first)[row.order].status is StepStatus.SUCCESS


@pytest.mark.slow
@pytest.mark.lab(replicas=0)
async def test_evacuation_waits_for_free_disk_space(lab: SimulationLab) -> None:
    """Disk space may become available without intervention, so the task does not fail immediately."""
    task = await lab.submit_upgrade()
    first, *others = task.total

    def free_disks() -> str:
        for name in others:
            lab.world.free_disk(name)
        return "somebody frees the disks"

    def observe(event: StepEvent) -> None:
        if event == StepEvent("begun", first, 0):
            for name in others:
                lab.world.fill_disk(name)
            lab.world.schedule_callback(120, free_disks)
        if event == StepEvent("journaled", first, 0):
            raise Crash

    with pytest.raises(Crash):
        await lab.run_tasks(observe)
    assert get_step_duration_s((await lab.reload_task(task)).get_node_steps(first)[0]) > 100
