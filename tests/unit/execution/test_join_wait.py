"""Tests that waiting for a node ends as soon as it joins and never polls in a busy loop."""

from types import SimpleNamespace

import pytest

from shardlift.execution.nodes.join_wait import wait_for_new_member
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True


@pytest.mark.parametrize(("joins_in_s", "responded", "waited_s"), [(0.7, True, 0.7), (9, True, 2), (0.7, False, 2)])
async def test_wait_ends_on_node_join_or_after_two_seconds(lab: SimulationLab, joins_in_s, responded, waited_s) -> None:
    engine = lab.service.backend.open_engine(lab.cluster)
    elected = await engine.fetch_elected_master()
    node = next(candidate for name, candidate in lab.world.nodes.items() if name != elected)
    lab.world.stop(node)
    members = await engine.fetch_nodes() if responded else None
    node.boot_s = joins_in_s
    lab.world.start(node)
    start_s = lab.clock.elapsed_s()  # virtual time
    joined = await wait_for_new_member(SimpleNamespace(engine=engine, clock=lab.clock), members)
    assert (joined, lab.clock.elapsed_s() - start_s) == (waited_s < 2, pytest.approx(waited_s, abs=0.1))
