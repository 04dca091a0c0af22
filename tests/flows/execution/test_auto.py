"""Tests for the `auto` strategy, which moves only last started copies off a node and keeps its other data."""

from __future__ import annotations

import pytest

from shardlift.model import CopyState, Strategy, TaskStatus
from shardlift.simulator.parts import MIB, IndexSpec
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True
ALONE = 50 * MIB


async def with_one_alone(lab: Lab, **settings: str) -> None:
    """Create an index with two shards and no replicas."""
    lab.world.create_index(IndexSpec("alone", 2, 0, ALONE, settings))
    await lab.clock.sleep(30)


async def test_auto_moves_only_last_started_copies(lab: Lab) -> None:
    await with_one_alone(lab)
    task = await lab.submit(Strategy.AUTO)
    assert [(node.drained, node.moves_last_copies, node.fresh_data) for node in task.plan.nodes] == [
        (False, True, False)
    ] * 3
    await lab.finish(task)
    assert lab.effects_of("set aside") == []
    # Each copy moves once. The first may move twice, if its first target is not upgraded yet.
    assert 2 * ALONE <= lab.copied["alone"] <= 3 * ALONE
    assert lab.copied["index-0"] + lab.copied["index-1"] < MIB, "replicas catch up from their own disk"


async def test_the_task_names_a_last_copy_without_a_target(lab: Lab) -> None:
    await with_one_alone(lab)
    await lab.submit(Strategy.AUTO)
    held = next(copy.node for copy in lab.world.copies if copy.index == "alone")
    assert held is not None
    lab.world.put_index_setting("alone", "index.routing.allocation.require._name", held)
    failed = await lab.drive()
    assert failed.status is TaskStatus.FAILED
    row = next(row for row in failed.steps if row.node == held and row.order == 0)
    assert [finding["rule"] for finding in row.evidence["findings"]] == ["drain_can_end"]
    assert "index.routing.allocation.require._name" in str(row.evidence["remedy"])
    assert (lab.world.persistent, lab.world.transient) == ({}, {})


@pytest.mark.lab(replicas=0, shards=5)
async def test_auto_loses_nothing_without_replicas(lab: Lab) -> None:
    lab.world.put_index_setting("index-0", "index.replication.type", "SEGMENT")
    task = await lab.submit(Strategy.AUTO)
    await lab.finish(task)
    assert lab.world.failed_writes == 0, "a copy accepts writes while it moves"


@pytest.mark.lab(nodes=6, zones=("zone-a", "zone-b", "zone-c"))
async def test_a_replica_that_still_recovers_does_not_fail_the_batch(lab: Lab) -> None:
    """One node in the batch has the started copy, and the other has a replica that takes minutes to recover."""
    task = await lab.submit(Strategy.AUTO, batch_size=2)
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
    now = await lab.crash_at("begun", task.total[2], 0)
    assert {*now.completed} == {started, recovering}
