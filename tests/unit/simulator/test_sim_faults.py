"""Tests for overlapping injected faults in simulated clusters."""

from datetime import UTC, datetime
from types import SimpleNamespace

from shardlift.model import Fault, FaultKind
from shardlift.simulator import faults
from tests.support.clusters.bare_worlds import list_node_names, make_simulated_cluster

VIRTUAL_TIME = True


async def test_node_slowdown_factor_comes_from_most_recent_active_fault() -> None:
    world = make_simulated_cluster()
    cluster, name = SimpleNamespace(world=world, faults={}), list_node_names(world)[0]
    for fault_id, factor in (("first", 2), ("second", 3), ("third", 5)):
        faults.add_fault(cluster, Fault(fault_id, FaultKind.SLOW, datetime.now(UTC), node=name, factor=factor))
    factors = []
    for fault_id in ("third", "first", "second"):
        faults.clear_faults(cluster, fault_id)
        factors.append(world.nodes[name].slowness)
    assert factors == [3, 3, 1]
