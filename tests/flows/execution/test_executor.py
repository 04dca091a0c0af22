"""Tests that the executor upgrades one node at a time and resumes after a crash at any point."""

import pytest

from shardlift.model import Strategy
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True


@pytest.mark.lab(indices=1, shards=3)
@pytest.mark.parametrize("strategy", [Strategy.AUTO, Strategy.DRAIN, Strategy.SURGE])
async def test_upgrade_resumes_after_crash_at_every_point(lab: SimulationLab, strategy: Strategy) -> None:
    """Crash at every point of the upgrade, skipping nodes whose handling another strategy already covers.

    `in_place` is omitted, because it matches `auto` on nodes without last copies. `auto` differs when the first node
    has last copies. `surge` differs when it adds the spare node, and on the last node, which takes over the spare
    node's data.
    """
    if strategy is Strategy.AUTO:
        lab.world.create_index(IndexSpec("alone", 3, 0, 50 * MIB))
        await lab.clock.sleep(30)
    if strategy is Strategy.DRAIN:  # the evacuations take so long that Shardlift raises the recovery limit
        lab.world.indices["index-0"].copy_bytes = 4096 * MIB
    total_bytes = sum(lab.world.indices[copy.index].copy_bytes for copy in lab.world.copies)

    task = await lab.submit_upgrade(strategy)
    assert task.plan.nodes[0].moves_last_copies is (strategy is Strategy.AUTO)
    not_at = {Strategy.AUTO: task.total[1:], Strategy.DRAIN: task.total[1:2], Strategy.SURGE: task.total[:2]}[strategy]
    visited, crashes = await lab.crash_at_every_step(task.id, not_at=not_at)
    done = await lab.assert_upgraded(task.id)
    assert crashes == len(visited)
    assert crashes >= 3 * 13 * (3 - len(not_at)), "each sub-step has at least three crash points"
    # The elected master is upgraded last, so the master changes only once.
    assert done.total[-1] == "lab-1-ess-esn-1-1"
    assert [name for name in lab.list_affected_nodes("stop") if name in done.total] == list(done.total)
    assert bool(lab.list_affected_nodes("set aside")) is strategy.needs_evacuation
    times = [moment for row in done.steps for moment in (row.begin, row.end)]
    assert times == sorted(times), "sub-steps start in order"
    if strategy is Strategy.DRAIN:
        effects = {point for point in visited if isinstance(point, tuple)}
        assert {operation for _, operation, where in effects if RECOVERY_LIMIT in where} == {"put_setting"}
        last_ms = int(max(row.done_at for row in done.steps if row.done_at).timestamp() * 1000)
        moved = sum(move.total_bytes for move in lab.world.recovered if move.started_at_ms <= last_ms)
        assert moved <= 1.05 * total_bytes * (1 + 1 / 3), (
            "only copies of the first node move twice, in spite of crashes"
        )
