"""Tests for the shard movement benchmark on a small simulated cluster."""

from dataclasses import replace
from typing import Any

import pytest

from benchmarks import moves
from shardlift.model import SubStep
from tests.support.clusters.eta_tasks import ORDERS, make_task_at_step, replace_step
from trials.virtual_time import run_in_virtual_time


@pytest.mark.slow
def test_drain_meets_data_transfer_target_while_naive_drain_gets_stuck() -> None:
    async def measure_strategy(strategy: str) -> Any:
        async with moves.open_simulated_cluster(5, 4, 100 << 20) as stage:
            return await moves.measure_strategy(stage, strategy, 1)

    ours, plain = run_in_virtual_time(measure_strategy("drain")), run_in_virtual_time(measure_strategy("plain drain"))
    assert ours.ended == "SUCCESS"
    row = ours.to_row("drain", 5)
    assert 1 <= row["bytes / D"] <= row["aim"]
    assert ours.eta_error < 0.5
    # With rebalancing enabled, primaries move to upgraded nodes, and their replicas then cannot be allocated.
    assert plain.ended.startswith("STUCK"), plain


def test_total_startup_time_includes_each_batch_and_spare_node() -> None:
    """Each of the four nodes takes a minute to boot."""
    task = make_task_at_step(4 * ORDERS)
    assert moves._sum_startup_time_s(task) == 240
    pairs = tuple(tuple(node for batch in task.plan.batches[at : at + 2] for node in batch) for at in (0, 2))
    assert moves._sum_startup_time_s(replace(task, plan=replace(task.plan, batches=pairs))) == 120
    assert moves._sum_startup_time_s(replace_step(task, SubStep.DATA_MIGRATION, evidence={"spare_boot_s": 9.0})) == 249
