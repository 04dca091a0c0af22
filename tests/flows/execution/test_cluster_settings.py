"""Tests for the limit on concurrent shard recoveries per node that Shardlift sets during a task."""

from __future__ import annotations

import pytest

from shardlift.model import RECOVERIES, Strategy
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True


@pytest.mark.parametrize(
    ("strategy", "at_once"), [(Strategy.IN_PLACE, "64"), (Strategy.SURGE, "64"), (Strategy.DRAIN, None)]
)
async def test_the_number_is_higher_unless_the_nodes_evacuate_each_other(
    lab: Lab, strategy: Strategy, at_once: str | None
) -> None:
    task = await lab.submit(strategy)
    await lab.crash_at("begun", task.total[0], 0)
    assert lab.world.persistent.get(RECOVERIES) == at_once


async def test_the_number_is_lower_if_a_node_may_have_lost_its_disk(lab: Lab) -> None:
    lab.world.kill_node(lab.cluster.nodes[2].name)
    await lab.clock.sleep(200)
    task = await lab.submit(Strategy.IN_PLACE)
    await lab.crash_at("begun", task.total[0], 0)
    assert lab.world.persistent[RECOVERIES] == "8"
