"""`make bench-moves` on a small simulated cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from shardlift.model import SubStep
from shardlift.trials.time import run_virtual
from tests.support.clusters.eta_tasks import ORDERS, task_after, with_row

TOOLS = Path(__file__).parents[3] / "tools"


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(str(TOOLS))
    import bench_moves  # noqa: PLC0415 - it is no module of the package

    return bench_moves


def test_a_drain_is_within_its_aim_where_the_plain_script_gets_stuck(bench: ModuleType) -> None:
    async def measured(strategy: str) -> Any:
        async with bench.simulated_stage(5, 4, 100 << 20) as stage:
            return await bench.measured(stage, strategy, 1)

    ours, plain = run_virtual(measured("drain")), run_virtual(measured("plain drain"))
    assert ours.ended == "SUCCESS"
    row = ours.row("drain", 5)
    assert 1 <= row["bytes / D"] <= row["aim"]
    assert ours.eta_error < 0.5
    # With rebalancing on, replicas of primaries that have gone to upgraded nodes can go nowhere.
    assert plain.ended.startswith("STUCK"), plain


def test_the_limit_has_the_boots_of_each_batch_and_of_spare_nodes(bench: ModuleType) -> None:
    """Each of four nodes boots for a minute."""
    task = task_after(4 * ORDERS)
    assert bench._boots_s(task) == 240
    pairs = tuple(tuple(node for batch in task.plan.batches[at : at + 2] for node in batch) for at in (0, 2))
    assert bench._boots_s(replace(task, plan=replace(task.plan, batches=pairs))) == 120
    assert bench._boots_s(with_row(task, SubStep.DATA_MIGRATION, evidence={"spare_boot_s": 9.0})) == 249
