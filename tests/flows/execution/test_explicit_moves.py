"""Tests that `drain` moves each shard copy once, by moving it explicitly to the most recently upgraded node.

`test_executor.py` checks that no move is repeated after a crash.
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise
from pathlib import Path

import pytest

from shardlift.model import REBALANCE, Strategy, Task
from shardlift.simulator.parts import MIB, IndexSpec
from tests.support.clusters.worlds import Lab, open_lab

VIRTUAL_TIME = True


def all_bytes(lab: Lab) -> int:
    return sum(lab.world.indices[copy.index].copy_bytes for copy in lab.world.copies)


def moved_before_balancing(lab: Lab, task: Task) -> int:
    ends = [row.done_at for row in task.steps if row.done_at is not None]
    last_ms = int(max(ends).timestamp() * 1000)
    return sum(move.total_bytes for move in lab.world.recovered if move.started_at_ms <= last_ms)


@pytest.mark.parametrize(("nodes", "replicas"), [(3, 0), (4, 1)])
async def test_copies_move_once_to_the_node_that_was_upgraded_last(fast_home: Path, nodes: int, replicas: int) -> None:
    """Only the first node's shard copies move twice."""
    async with open_lab(fast_home, nodes=nodes, indices=3, shards=nodes, replicas=replicas) as lab:
        whole, task = all_bytes(lab), await lab.submit()
        targets: dict[str, set[str]] = {}

        def observer(when: str, what: str, _where: str) -> None:
            for move in lab.world.moves if (when, what) == ("after", "move") else ():
                assert move.copy.node is not None
                targets.setdefault(move.copy.node, set()).add(move.target)
                assert lab.world.setting(REBALANCE) == "none"

        lab.fault = observer
        done = await lab.finish(task)
        assert len(targets[task.total[0]]) > 1, "copies of the first node spread over the others"
        for before, node in pairwise(task.total):
            assert targets[node] == {before}
        assert moved_before_balancing(lab, done) <= 1.05 * whole * (1 + 1 / nodes)
        # The last node ends up empty, so the engine rebalances its share of the copies onto it.
        assert done.bytes_moved <= 1.05 * whole * (1 + 2 / nodes)
        held = Counter(copy.node for copy in lab.world.copies)
        assert max(held.values()) - min(held[node.name] for node in lab.world.nodes.values()) <= 1


async def test_an_upgrade_with_segment_replication(lab: Lab) -> None:
    for name in lab.world.indices:
        lab.world.put_index_setting(name, "index.replication.type", "SEGMENT")
    await lab.finish(await lab.submit())


@pytest.mark.lab(indices=3, shards=5)
async def test_the_largest_copies_move_first_and_within_the_limits(lab: Lab) -> None:
    for number, index in enumerate(lab.world.indices.values(), start=1):
        index.copy_bytes = number * 1200 * MIB
    lab.world.index_groups()
    for node in lab.world.nodes.values():
        node.disk_bytes = 10 * all_bytes(lab)
    task = await lab.submit()
    most, largest = 0, 0

    def observer(when: str, what: str, _where: str) -> None:
        nonlocal most, largest
        if (when, what) != ("after", "move"):
            return
        groups = Counter(move.copy.group for move in lab.world.moves)
        assert {*groups.values()} <= {1}, "one recovery for each shard at a time"
        most = max(most, len(lab.world.moves))
        largest = max(largest, sum(move.total_bytes for move in lab.world.moves))

    lab.fault = observer
    await lab.crash_at("journaled", task.total[0], 0)
    # The limit is 8 GiB. The last move may exceed it.
    assert 2 <= most <= 8
    assert largest <= (8192 + 3600) * MIB
    moved = sorted(lab.world.recovered, key=lambda move: (move.started_at_ms, -move.total_bytes))
    assert len({move.started_at_ms for move in moved}) > 1
    sizes = [move.total_bytes for move in moved]
    assert sizes == sorted(sizes, reverse=True)


async def test_primaries_wait_for_a_running_snapshot(lab: Lab) -> None:
    task = await lab.submit()
    first = task.total[0]
    held = {copy.group for copy in lab.world.copies_on(first) if copy.primary}
    assert held
    lab.world.snapshotting = {*held}
    lab.world.at(120, lambda: lab.world.snapshotting.clear() or "the snapshot has ended")

    def observer(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "move") and lab.world.snapshotting:
            assert not held & {move.copy.group for move in lab.world.moves if move.copy.primary}

    lab.fault = observer
    await lab.crash_at("journaled", first, 0)
    assert not lab.world.snapshotting
    assert lab.world.copies_on(first) == []


async def test_last_copies_wait_for_a_running_snapshot_too(lab: Lab) -> None:
    lab.world.create_index(IndexSpec("single", 3, 0))
    task = await lab.submit(Strategy.AUTO)
    first = task.total[0]
    lab.world.snapshotting = {copy.group for copy in lab.world.copies_on(first) if copy.index == "single"}
    assert lab.world.snapshotting
    lab.world.at(120, lambda: lab.world.snapshotting.clear() or "the snapshot has ended")
    during: list[bool] = []
    lab.fault = lambda when, what, _: (when, what) == ("before", "move") and during.append(bool(lab.world.snapshotting))
    await lab.crash_at("journaled", first, 0)
    assert set(during) == {False}
    assert "single" not in {copy.index for copy in lab.world.copies_on(first)}


async def test_the_exclusion_moves_new_indices(lab: Lab) -> None:
    task = await lab.submit()
    made: list[str] = []

    def make(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "move") and not made:
            made.append("late")
            lab.world.create_index(IndexSpec("late", 6, 1, MIB, {}))

    lab.fault = make
    await lab.crash_at("journaled", task.total[0], 0)
    assert made
    assert lab.world.copies_on(task.total[0]) == []
