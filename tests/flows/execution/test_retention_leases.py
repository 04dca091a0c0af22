"""Tests for waiting on retention leases before an in-place stop, so that shards recover without copying files."""

from __future__ import annotations

import asyncio

import pytest

from shardlift.model import Strategy
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.parts import MIB
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True


async def test_copies_that_are_sent_faster_than_the_wait_delay_no_node(lab: Lab) -> None:
    lab.load_at_once("index-0", renewed_after_s=1e6)
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.finish(task)
    rows = [row for row in (await lab.task(task)).steps if row.order == 4]
    assert [row.evidence.get("leases_waited_s") for row in rows] == [None] * 3
    assert rows[0].evidence["rebuilt_copies"], "the journal says what it has cost"


async def test_after_a_bulk_load_the_first_node_waits_for_its_leases(lab: Lab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.load_at_once("index-0")
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.drive()
    await lab.assert_success(task.id, persistent={RECOVERY_LIMIT: "2mb"})
    assert sum(lab.copied.values()) < MIB, "replicas catch up from their own disk"


@pytest.mark.parametrize(("renewed_after_s", "waits"), [(6, True), (29, False)])
async def test_the_same_copies_are_worth_a_short_wait_and_no_long_one(lab: Lab, renewed_after_s, waits) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "20mb"
    lab.load_at_once("index-0", renewed_after_s=renewed_after_s)
    task = await lab.submit(Strategy.IN_PLACE)
    now = await lab.crash_at("begun", task.total[1], 0)
    hold = next(row for row in now.steps if row.order == 4)
    assert (0 < hold.evidence.get("leases_waited_s", 0) <= renewed_after_s + 1) is waits
    assert (lab.copied["index-0"] < MIB) is waits


async def test_a_renewal_that_is_always_near_does_not_hold_a_node_longer_than_the_copy_would(lab: Lab) -> None:
    async def load_again() -> None:
        while True:
            lab.load_at_once("index-0", renewed_after_s=3)
            await lab.clock.sleep(1)

    lab.world.persistent[RECOVERY_LIMIT] = "20mb"
    task, loading = await lab.submit(Strategy.IN_PLACE), asyncio.create_task(load_again())
    now = await lab.crash_at("begun", task.total[1], 0)
    loading.cancel()
    assert 3 < next(row for row in now.steps if row.order == 4).evidence["leases_waited_s"] < 29


async def test_shardlift_waits_for_a_limited_time_if_writes_go_on(lab: Lab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.load_at_once("index-0", renewed_after_s=1e6)
    task = await lab.submit(Strategy.IN_PLACE)
    now = await lab.crash_at("begun", task.total[2], 0)
    rows = [row for row in now.steps if row.order == 4 and row.end]
    assert [row.node for row in rows if row.evidence["rebuilt_copies"]] == list(task.total[:2])
    assert all(row.evidence["leases_again"] for row in rows), "the next node will wait as long"
    waited_s = [(row.end - row.begin).total_seconds() for row in rows if row.begin and row.end]
    assert all(45 <= one < 60 for one in waited_s)
    assert lab.copied["index-0"] > MIB
    assert lab.copied["index-1"] < MIB


@pytest.mark.lab(retention_lease_timeout_s=0)
async def test_without_the_wait_the_engine_copies_files(lab: Lab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.load_at_once("index-0")
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.crash_at("begun", task.total[2], 0)
    assert lab.copied["index-0"] > MIB
