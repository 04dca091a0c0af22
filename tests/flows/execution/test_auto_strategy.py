"""Tests for the `auto` strategy, which moves only last started copies off a node and keeps its other data."""

import pytest

from shardlift.model import CopyState, Strategy, TaskStatus
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
UNREPLICATED_SHARD_BYTES = 50 * MIB


async def create_unreplicated_index(lab: SimulationLab, **settings: str) -> None:
    """Create an index with two shards and no replicas."""
    lab.world.create_index(IndexSpec("alone", 2, 0, UNREPLICATED_SHARD_BYTES, settings))
    await lab.clock.sleep(30)


async def test_auto_strategy_moves_only_unreplicated_shards(lab: SimulationLab) -> None:
    await create_unreplicated_index(lab)
    task = await lab.submit_upgrade(Strategy.AUTO)
    assert [(node.drained, node.moves_last_copies, node.fresh_data) for node in task.plan.nodes] == [
        (False, True, False)
    ] * 3
    await lab.finish_upgrade(task)
    assert lab.list_affected_nodes("set aside") == []
    # Each copy moves once. The first may move twice, if its first target is not upgraded yet.
    assert 2 * UNREPLICATED_SHARD_BYTES <= lab.copied_bytes["alone"] <= 3 * UNREPLICATED_SHARD_BYTES
    assert lab.copied_bytes["index-0"] + lab.copied_bytes["index-1"] < MIB, "replicas catch up from their own disk"


async def test_task_fails_if_last_shard_copy_cannot_move(lab: SimulationLab) -> None:
    await create_unreplicated_index(lab)
    await lab.submit_upgrade(Strategy.AUTO)
    holder = next(copy.node for copy in lab.world.copies if copy.index == "alone")
    assert holder is not None
    lab.world.put_index_setting("alone", "index.routing.allocation.require._name", holder)
    failed = await lab.run_tasks()
    assert failed.status is TaskStatus.FAILED
    row = next(row for row in failed.steps if row.node == holder and row.order == 0)
    assert [finding["rule"] for finding in row.evidence["findings"]] == ["drain_can_end"]
    assert "index.routing.allocation.require._name" in str(row.evidence["remedy"])
    assert (lab.world.persistent, lab.world.transient) == ({}, {})


@pytest.mark.lab(replicas=0, shards=5)
async def test_auto_strategy_loses_no_writes_without_replicas(lab: SimulationLab) -> None:
    lab.world.put_index_setting("index-0", "index.replication.type", "SEGMENT")
    task = await lab.submit_upgrade(Strategy.AUTO)
    await lab.finish_upgrade(task)
    assert lab.world.failed_writes == 0, "a copy accepts writes while it moves"


@pytest.mark.lab(nodes=6, zones=("zone-a", "zone-b", "zone-c"))
async def test_recovering_replica_does_not_fail_batch(lab: SimulationLab) -> None:
    """One node in the batch has the started copy, and the other has a replica that takes minutes to recover."""
    task = await lab.submit_upgrade(Strategy.AUTO, batch_size=2)
    recovering, started = (node.name for node in task.plan.batches[0])
    key = "index.routing.allocation.include._name"
    lab.world.create_index(IndexSpec("late", 1, 1, 10_000 * MIB, {key: started}))
    await lab.clock.sleep(10)
    lab.world.put_index_setting("late", key, f"{started},{recovering}")
    await lab.clock.sleep(10)
    lab.world.advance()
    del lab.world.indices["late"].settings[key]
    states = {copy.node: copy.state for copy in lab.world.copies if copy.index == "late"}
    assert states == {started: CopyState.STARTED, recovering: CopyState.INITIALIZING}
    now = await lab.crash_at_event("begun", task.total[2], 0)
    assert {*now.completed} == {started, recovering}
