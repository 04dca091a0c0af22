"""Tests for waiting on retention leases before an in-place stop, so that shards recover without copying files."""

import asyncio

import pytest

from shardlift.model import Strategy
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.entities import MIB
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


async def test_lease_wait_is_skipped_if_copying_shards_is_faster(lab: SimulationLab) -> None:
    lab.simulate_bulk_load("index-0", renewed_after_s=1e6)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.finish_upgrade(task)
    rows = [row for row in (await lab.reload_task(task)).steps if row.order == 4]
    assert [row.evidence.get("leases_waited_s") for row in rows] == [None] * 3
    assert rows[0].evidence["rebuilt_copies"], "the journal records the rebuilt copies"


async def test_first_node_waits_for_retention_leases_after_bulk_load(lab: SimulationLab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.simulate_bulk_load("index-0")
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.run_tasks()
    await lab.assert_success(task.id, persistent={RECOVERY_LIMIT: "2mb"})
    assert sum(lab.copied_bytes.values()) < MIB, "replicas catch up from their own disk"


@pytest.mark.parametrize(("renewed_after_s", "waits"), [(6, True), (29, False)])
async def test_node_waits_for_retention_leases_only_if_renewal_is_imminent(
    lab: SimulationLab, renewed_after_s, waits
) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "20mb"
    lab.simulate_bulk_load("index-0", renewed_after_s=renewed_after_s)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    now = await lab.crash_at_event("begun", task.total[1], 0)
    hold = next(row for row in now.steps if row.order == 4)
    assert (0 < hold.evidence.get("leases_waited_s", 0) <= renewed_after_s + 1) is waits
    assert (lab.copied_bytes["index-0"] < MIB) is waits


async def test_lease_wait_never_exceeds_estimated_copy_time(lab: SimulationLab) -> None:
    async def repeat_bulk_load() -> None:
        while True:
            lab.simulate_bulk_load("index-0", renewed_after_s=3)
            await lab.clock.sleep(1)

    lab.world.persistent[RECOVERY_LIMIT] = "20mb"
    task, loading = await lab.submit_upgrade(Strategy.IN_PLACE), asyncio.create_task(repeat_bulk_load())
    now = await lab.crash_at_event("begun", task.total[1], 0)
    loading.cancel()
    assert 3 < next(row for row in now.steps if row.order == 4).evidence["leases_waited_s"] < 29


async def test_lease_wait_times_out_if_writes_continue(lab: SimulationLab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.simulate_bulk_load("index-0", renewed_after_s=1e6)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    now = await lab.crash_at_event("begun", task.total[2], 0)
    rows = [row for row in now.steps if row.order == 4 and row.end]
    assert [row.node for row in rows if row.evidence["rebuilt_copies"]] == list(task.total[:2])
    assert all(row.evidence["leases_again"] for row in rows), "the next node will wait as long"
    waited_s = [(row.end - row.begin).total_seconds() for row in rows if row.begin and row.end]
    assert all(45 <= seconds < 60 for seconds in waited_s)
    assert lab.copied_bytes["index-0"] > MIB
    assert lab.copied_bytes["index-1"] < MIB


@pytest.mark.lab(retention_lease_timeout_s=0)
async def test_engine_copies_files_if_lease_wait_is_disabled(lab: SimulationLab) -> None:
    lab.world.persistent[RECOVERY_LIMIT] = "2mb"
    lab.simulate_bulk_load("index-0")
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("begun", task.total[2], 0)
    assert lab.copied_bytes["index-0"] > MIB
