"""Tests that the ETA is close to the actual duration on simulated clusters."""

import asyncio
from datetime import timedelta

import pytest

from shardlift.model import Strategy, SubStep, TaskStatus
from shardlift.model.requests import MigrateRequest
from shardlift.planning.estimates.eta import compute_eta
from shardlift.simulator.entities import MIB
from tests.support.clusters.eta_tasks import ORDERS, compute_eta_error, get_quarter_time, rewind_task
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


@pytest.mark.lab(nodes=5, indices=6)
async def test_surge_eta_is_within_20_percent(lab: SimulationLab) -> None:
    await lab.submit_upgrade(Strategy.SURGE)
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS
    ends = sorted(row.end for row in done.steps if row.order == SubStep.TASK_STATUS_UPDATE and row.end)
    assert len(ends) == 5
    assert max(compute_eta_error(done, at) for at in ends[:-1]) <= 0.2


@pytest.mark.lab(nodes=7, indices=6)
async def test_actual_duration_is_usually_within_eta_range(lab: SimulationLab) -> None:
    """Evacuate seven nodes, and check the ETA after each one but the last."""
    await lab.submit_upgrade()
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS
    assert done.ended_at is not None
    inside = []
    for at in sorted(row.end for row in done.steps if row.order == SubStep.TASK_STATUS_UPDATE and row.end)[:-1]:
        estimate = compute_eta(rewind_task(done, at), at)
        assert estimate is not None
        inside.append(estimate.low_s <= (done.ended_at - at).total_seconds() <= estimate.high_s)
    assert len(inside) == 6
    assert sum(inside) >= 5


@pytest.mark.parametrize(
    "copy_mib",
    [
        pytest.param(0.3, marks=pytest.mark.lab(indices=6, shards=18)),
        pytest.param(500, marks=pytest.mark.lab(indices=6, shards=2)),
    ],
)
async def test_eta_is_accurate_for_small_and_large_shards(lab: SimulationLab, copy_mib: float) -> None:
    """Most of the remaining time is spent on the final rebalancing, which moves two copies at a time."""
    for index in lab.world.indices.values():
        index.copy_bytes = int(copy_mib * MIB)
    await lab.submit_upgrade(snapshot=False)
    done = await lab.run_tasks()
    assert compute_eta_error(done, get_quarter_time(done)) <= 0.25


@pytest.mark.lab(nodes=6, indices=6, shards=6)
async def test_eta_includes_rebalancing_after_zone_migration(lab: SimulationLab) -> None:
    """Spread six nodes from one zone across three zones.

    The final rebalancing takes longer than any evacuation, because evacuations are four times as fast.
    """
    for index in lab.world.indices.values():
        index.copy_bytes = 500 * MIB
    task = await lab.service.start_move(MigrateRequest(lab.cluster.id, "zone-a", "zone-a,zone-b,zone-c"))
    assert task.plan.balancing_max_s == lab.service.settings.rejoin_timeout_s
    done = await lab.run_tasks()
    assert compute_eta_error(done, get_quarter_time(done)) <= 0.25
    assert done.ended_at is not None
    last = max(row.done_at for row in done.steps if row.done_at)
    drains_s = [
        (row.end - row.begin).total_seconds()
        for row in done.steps
        if row.order == SubStep.DATA_MIGRATION and row.end and row.begin
    ]
    assert (done.ended_at - last).total_seconds() > 2 * max(drains_s)


async def test_only_first_node_waits_for_retention_leases_after_bulk_load(lab: SimulationLab) -> None:
    """The first node waits until the engine has renewed its retention leases."""
    hold = SubStep.ALLOCATION_HOLD
    lab.world.persistent["indices.recovery.max_bytes_per_sec"] = "2mb"
    lab.simulate_bulk_load("index-0")
    task = await lab.submit_upgrade(Strategy.IN_PLACE, snapshot=False)
    driving = asyncio.create_task(lab.run_tasks())
    await lab.clock.sleep(10)
    assert (await lab.reload_task(task)).steps[hold].progress["lease_wait_s"] == 31, (
        "includes one second for the replicas"
    )
    await driving
    done = await lab.reload_task(task)
    assert [row.evidence.get("leases_again") for row in done.steps if row.order == hold] == [False, None, None]
    assert done.steps[ORDERS - 1].end is not None
    assert compute_eta_error(done, done.steps[ORDERS - 1].end + timedelta(milliseconds=1)) <= 0.25
