"""Tests for the shard movement benchmark on a small simulated cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from benchmarks import moves
from shardlift.model import SubStep
from tests.support.clusters.eta_tasks import ORDERS, task_after, with_row
from trials.time import run_virtual


def test_a_drain_is_within_its_aim_where_the_plain_script_gets_stuck() -> None:
    async def measured(strategy: str) -> Any:
        async with moves.simulated_stage(5, 4, 100 << 20) as stage:
            return await moves.measured(stage, strategy, 1)

    ours, plain = run_virtual(measured("drain")), run_virtual(measured("plain drain"))
    assert ours.ended == "SUCCESS"
    row = ours.row("drain", 5)
    assert 1 <= row["bytes / D"] <= row["aim"]
    assert ours.eta_error < 0.5
    # With rebalancing enabled, primaries move to upgraded nodes, and their replicas then cannot be allocated.
    assert plain.ended.startswith("STUCK"), plain


def test_the_limit_has_the_boots_of_each_batch_and_of_spare_nodes() -> None:
    """Each of the four nodes takes a minute to boot."""
    task = task_after(4 * ORDERS)
    assert moves._boots_s(task) == 240
    pairs = tuple(tuple(node for batch in task.plan.batches[at : at + 2] for node in batch) for at in (0, 2))
    assert moves._boots_s(replace(task, plan=replace(task.plan, batches=pairs))) == 120
    assert moves._boots_s(with_row(task, SubStep.DATA_MIGRATION, evidence={"spare_boot_s": 9.0})) == 249
