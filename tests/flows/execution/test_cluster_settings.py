"""Tests for the limit on concurrent shard recoveries per node that Shardlift sets during a task."""

import pytest

from shardlift.model import RECOVERIES, Strategy
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True


@pytest.mark.parametrize(
    ("strategy", "concurrency"), [(Strategy.IN_PLACE, "64"), (Strategy.SURGE, "64"), (Strategy.DRAIN, None)]
)
async def test_recovery_concurrency_is_raised_except_for_drain_strategy(
    lab: SimulationLab, strategy: Strategy, concurrency: str | None
) -> None:
    task = await lab.submit_upgrade(strategy)
    await lab.crash_at_event("begun", task.total[0], 0)
    assert lab.world.persistent.get(RECOVERIES) == concurrency


async def test_recovery_concurrency_is_lower_if_node_may_have_lost_its_disk(lab: SimulationLab) -> None:
    lab.world.kill_node(lab.cluster.nodes[2].name)
    await lab.clock.sleep(200)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("begun", task.total[0], 0)
    assert lab.world.persistent[RECOVERIES] == "8"
