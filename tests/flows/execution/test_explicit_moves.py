"""Tests that `drain` moves each shard copy once, by moving it explicitly to the most recently upgraded node.

`test_executor.py` checks that no move is repeated after a crash.
"""

from collections import Counter
from itertools import pairwise
from pathlib import Path

import pytest

from shardlift.model import REBALANCE, Strategy, Task
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import SimulationLab, open_lab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


def sum_shard_bytes(lab: SimulationLab) -> int:
    return sum(lab.world.indices[copy.index].copy_bytes for copy in lab.world.copies)


def sum_bytes_moved_before_rebalancing(lab: SimulationLab, task: Task) -> int:
    ends = [row.done_at for row in task.steps if row.done_at is not None]
    last_ms = int(max(ends).timestamp() * 1000)
    return sum(move.total_bytes for move in lab.world.recovered if move.started_at_ms <= last_ms)


@pytest.mark.parametrize(("nodes", "replicas"), [(3, 0), (4, 1)])
async def test_shards_move_once_to_most_recently_upgraded_node(fast_home: Path, nodes: int, replicas: int) -> None:
    """Only the first node's shard copies move twice."""
    async with open_lab(fast_home, nodes=nodes, indices=3, shards=nodes, replicas=replicas) as lab:
        total_bytes, task = sum_shard_bytes(lab), await lab.submit_upgrade()
        targets: dict[str, set[str]] = {}

        def record_move_targets(when: str, what: str, _where: str) -> None:
            for move in lab.world.moves if (when, what) == ("after", "move") else ():
                assert move.copy.node is not None
                targets.setdefault(move.copy.node, set()).add(move.target)
                assert lab.world.get_setting(REBALANCE) == "none"

        lab.fault = record_move_targets
        done = await lab.finish_upgrade(task)
        assert len(targets[task.total[0]]) > 1, "copies of the first node spread over the others"
        for before, node in pairwise(task.total):
            assert targets[node] == {before}
        assert sum_bytes_moved_before_rebalancing(lab, done) <= 1.05 * total_bytes * (1 + 1 / nodes)
        # The last node ends up empty, so the engine rebalances its share of the copies onto it.
        assert done.bytes_moved <= 1.05 * total_bytes * (1 + 2 / nodes)
        copy_counts = Counter(copy.node for copy in lab.world.copies)
        assert max(copy_counts.values()) - min(copy_counts[node.name] for node in lab.world.nodes.values()) <= 1


async def test_upgrade_with_segment_replication(lab: SimulationLab) -> None:
    for name in lab.world.indices:
        lab.world.put_index_setting(name, "index.replication.type", "SEGMENT")
    await lab.finish_upgrade(await lab.submit_upgrade())


@pytest.mark.lab(indices=3, shards=5)
async def test_largest_shards_move_first_within_concurrency_limits(lab: SimulationLab) -> None:
    for number, index in enumerate(lab.world.indices.values(), start=1):
        index.copy_bytes = number * 1200 * MIB
    lab.world.rebuild_routing_table()
    for node in lab.world.nodes.values():
        node.disk_bytes = 10 * sum_shard_bytes(lab)
    task = await lab.submit_upgrade()
    max_moves, max_bytes = 0, 0

    def record_peak_moves(when: str, what: str, _where: str) -> None:
        nonlocal max_moves, max_bytes
        if (when, what) != ("after", "move"):
            return
        groups = Counter(move.copy.group for move in lab.world.moves)
        assert {*groups.values()} <= {1}, "one recovery for each shard at a time"
        max_moves = max(max_moves, len(lab.world.moves))
        max_bytes = max(max_bytes, sum(move.total_bytes for move in lab.world.moves))

    lab.fault = record_peak_moves
    await lab.crash_at_event("journaled", task.total[0], 0)
    # The limit is 8 GiB. The last move may exceed it.
    assert 2 <= max_moves <= 8
    assert max_bytes <= (8192 + 3600) * MIB
    moved = sorted(lab.world.recovered, key=lambda move: (move.started_at_ms, -move.total_bytes))
    assert len({move.started_at_ms for move in moved}) > 1
    sizes = [move.total_bytes for move in moved]
    assert sizes == sorted(sizes, reverse=True)


async def test_primaries_do_not_move_during_snapshot(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    first = task.total[0]
    primaries = {copy.group for copy in lab.world.list_node_copies(first) if copy.primary}
    assert primaries
    lab.world.snapshotting = {*primaries}
    lab.world.schedule_callback(120, lambda: lab.world.snapshotting.clear() or "the snapshot has ended")

    def assert_primaries_not_moving(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "move") and lab.world.snapshotting:
            assert not primaries & {move.copy.group for move in lab.world.moves if move.copy.primary}

    lab.fault = assert_primaries_not_moving
    await lab.crash_at_event("journaled", first, 0)
    assert not lab.world.snapshotting
    assert lab.world.list_node_copies(first) == []


async def test_unreplicated_shards_do_not_move_during_snapshot(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec("single", 3, 0))
    task = await lab.submit_upgrade(Strategy.AUTO)
    first = task.total[0]
    lab.world.snapshotting = {copy.group for copy in lab.world.list_node_copies(first) if copy.index == "single"}
    assert lab.world.snapshotting
    lab.world.schedule_callback(120, lambda: lab.world.snapshotting.clear() or "the snapshot has ended")
    during: list[bool] = []
    lab.fault = lambda when, operation, _: (
        (when, operation) == ("before", "move") and during.append(bool(lab.world.snapshotting))
    )
    await lab.crash_at_event("journaled", first, 0)
    assert set(during) == {False}
    assert "single" not in {copy.index for copy in lab.world.list_node_copies(first)}


async def test_index_created_during_drain_is_moved_off_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    created: list[str] = []

    def create_late_index(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "move") and not created:
            created.append("late")
            lab.world.create_index(IndexSpec("late", 6, 1, MIB, {}))

    lab.fault = create_late_index
    await lab.crash_at_event("journaled", task.total[0], 0)
    assert created
    assert lab.world.list_node_copies(task.total[0]) == []
