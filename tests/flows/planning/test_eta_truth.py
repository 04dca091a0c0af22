"""Tests that the ETA is close to the actual duration on simulated clusters."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from shardlift.model import Strategy, SubStep, TaskStatus
from shardlift.model.requests import MigrateRequest
from shardlift.planning.estimates.eta import eta
from shardlift.simulator.parts import MIB
from tests.support.clusters.eta_tasks import ORDERS, error_at, quarter, task_at
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True


@pytest.mark.lab(nodes=5, indices=6)
async def test_the_eta_of_surge_is_wrong_by_at_most_a_fifth(lab: Lab) -> None:
    await lab.submit(Strategy.SURGE)
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS
    ends = sorted(row.end for row in done.steps if row.order == SubStep.TASK_STATUS_UPDATE and row.end)
    assert len(ends) == 5
    assert max(error_at(done, at) for at in ends[:-1]) <= 0.2


@pytest.mark.lab(nodes=7, indices=6)
async def test_the_truth_is_in_the_range_for_five_of_six_nodes(lab: Lab) -> None:
    """Evacuate seven nodes, and check the ETA after each one but the last."""
    await lab.submit()
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS
    assert done.ended_at is not None
    inside = []
    for at in sorted(row.end for row in done.steps if row.order == SubStep.TASK_STATUS_UPDATE and row.end)[:-1]:
        found = eta(task_at(done, at), at)
        assert found is not None
        inside.append(found.low_s <= (done.ended_at - at).total_seconds() <= found.high_s)
    assert len(inside) == 6
    assert sum(inside) >= 5


@pytest.mark.parametrize(
    "copy_mib",
    [
        pytest.param(0.3, marks=pytest.mark.lab(indices=6, shards=18)),
        pytest.param(500, marks=pytest.mark.lab(indices=6, shards=2)),
    ],
)
async def test_the_eta_is_as_good_for_many_small_copies_as_for_few_large_ones(lab: Lab, copy_mib: float) -> None:
    """Most of the remaining time is spent on the final rebalancing, which moves two copies at a time."""
    for index in lab.world.indices.values():
        index.copy_bytes = int(copy_mib * MIB)
    await lab.submit()
    done = await lab.drive()
    assert error_at(done, quarter(done)) <= 0.25


@pytest.mark.lab(nodes=6, indices=6, shards=6)
async def test_the_eta_has_the_moves_after_a_change_of_zones(lab: Lab) -> None:
    """Spread six nodes from one zone across three zones.

    The final rebalancing takes longer than any evacuation, because evacuations are four times as fast.
    """
    for index in lab.world.indices.values():
        index.copy_bytes = 500 * MIB
    task = await lab.service.move(MigrateRequest(lab.cluster.id, "zone-a", "zone-a,zone-b,zone-c"))
    assert task.plan.balancing_max_s == lab.service.settings.rejoin_timeout_s
    done = await lab.drive()
    assert error_at(done, quarter(done)) <= 0.25
    assert done.ended_at is not None
    last = max(row.done_at for row in done.steps if row.done_at)
    drains_s = [
        (row.end - row.begin).total_seconds()
        for row in done.steps
        if row.order == SubStep.DATA_MIGRATION and row.end and row.begin
    ]
    assert (done.ended_at - last).total_seconds() > 2 * max(drains_s)


async def test_earlier_writes_delay_only_the_first_node(lab: Lab) -> None:
    """The first node waits until the engine has renewed its retention leases."""
    hold = SubStep.ALLOCATION_HOLD
    lab.world.persistent["indices.recovery.max_bytes_per_sec"] = "2mb"
    lab.load_at_once("index-0")
    task = await lab.submit(Strategy.IN_PLACE)
    driving = asyncio.create_task(lab.drive())
    await lab.clock.sleep(10)
    assert (await lab.task(task)).steps[hold].progress["lease_wait_s"] == 31, "with a second for the replicas"
    await driving
    done = await lab.task(task)
    assert [row.evidence.get("leases_again") for row in done.steps if row.order == hold] == [False, None, None]
    assert done.steps[ORDERS - 1].end is not None
    assert error_at(done, done.steps[ORDERS - 1].end + timedelta(milliseconds=1)) <= 0.25
