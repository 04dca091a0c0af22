"""An exemption from the snapshot covers only its reason, and only a complete snapshot is fresh."""

from dataclasses import replace

import pytest

from shardlift.errors import RefusedError
from shardlift.model import SnapshotState, Strategy, SubStep, TaskStatus
from shardlift.simulator import snapshots
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import OLD, Crash
from tests.support.tasks.full_restarts import DOWNTIME
from tests.support.tasks.slow_snapshots import fail_snapshots, repair_snapshots, slow_down_snapshots

VIRTUAL_TIME = True


async def stop_a_node(lab) -> str:
    node = next(node for node in lab.world.nodes.values() if node.is_data_node and node.name != lab.world.elected)
    lab.world.stop(node)
    await lab.clock.sleep(30)
    lab.world.advance()
    return node.name


async def test_repair_goes_ahead_without_a_snapshot_but_the_next_healthy_node_does_not(lab) -> None:
    down = await stop_a_node(lab)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    fail_snapshots(lab)
    await lab.run_tasks()
    failed = await lab.reload_task(task)
    assert (failed.status, failed.completed) == (TaskStatus.FAILED, (down,))
    assert lab.list_affected_nodes("stop") == []


@pytest.mark.slow
async def test_slow_snapshot_is_taken_after_an_urgent_repair(lab) -> None:
    await stop_a_node(lab)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow_down_snapshots(lab, 1800)
    await lab.crash_at_event("begun", task.total[1], SubStep.NODE_SHUTDOWN)
    assert [snapshot.state for snapshot in lab.world.snapshots.values()] == [SnapshotState.SUCCESS]


@pytest.mark.slow
async def test_node_that_is_down_does_not_waive_the_repository(lab) -> None:
    await stop_a_node(lab)
    lab.world.repository_read_only = True
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade(Strategy.IN_PLACE)
    assert [finding.rule for finding in refused.value.findings] == ["snapshot_possible"]


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["rollback data", "repair"])
async def test_explicit_snapshot_is_never_waived(lab, reason: str) -> None:
    options = {"policy": DOWNTIME} if reason == "rollback data" else {}
    if reason == "repair":
        await stop_a_node(lab)
    task = await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=True, **options)
    fail_snapshots(lab)
    await lab.run_tasks()
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert lab.get_versions() == {str(OLD.version)}


@pytest.mark.slow
async def test_vanished_snapshot_is_not_blamed_on_another_client(lab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    slow_down_snapshots(lab, 600)
    async with lab.run_tasks_in_background():
        await lab.clock.sleep(60)
        snapshots.delete_snapshot(lab.world, next(iter(lab.world.snapshots)))
        await lab.clock.sleep(60)
    failed = await lab.reload_task(task)
    assert failed.status is TaskStatus.FAILED
    assert failed.fail_message == wording


async def test_crash_after_the_request_keeps_the_saved_objects(lab) -> None:
    def crash(*point: str) -> None:
        if point[:2] == ("after", "take_snapshot"):
            raise Crash

    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = crash
    with pytest.raises(Crash):
        await lab.run_tasks()
    repair_snapshots(lab)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_SHUTDOWN)
    (snapshot,) = lab.world.snapshots.values()
    assert await lab.service._objects.load(lab.cluster.project_id, snapshot.uuid) is not None


@pytest.mark.slow
async def test_snapshot_that_lacks_an_older_index_is_not_fresh(lab) -> None:
    def drop_an_index(*point: str) -> None:
        if point[:2] == ("after", "take_snapshot"):
            name, snapshot = list(lab.world.snapshots.items())[-1]
            lab.world.snapshots[name] = replace(snapshot, indices=snapshot.indices[1:])

    for index in lab.world.indices.values():
        index.settings["index.creation_date"] = "1000"
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = drop_an_index
    await lab.run_tasks()
    assert "lacks" in (await lab.reload_task(task)).fail_message
    assert lab.get_versions() == {str(OLD.version)}


@pytest.mark.slow
async def test_index_that_is_restored_during_each_snapshot_causes_only_one_more(lab) -> None:
    def restore_an_index(*point: str) -> None:
        if point[:2] == ("after", "take_snapshot") and (number := len(lab.world.snapshots)) < 5:
            lab.world.create_index(IndexSpec(f"restored-{number}", 1, 1, MIB, {"index.creation_date": "1000"}))

    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = restore_an_index
    await lab.finish_upgrade(task)
    assert len(lab.world.snapshots) == 2
