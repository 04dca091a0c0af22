"""Tests for overlapping injected faults in simulated clusters."""

from __future__ import annotations

from datetime import UTC, datetime
from types import SimpleNamespace

from shardlift.model import Fault, FaultKind
from shardlift.simulator import faults
from tests.support.clusters.bare_worlds import names, world_of

VIRTUAL_TIME = True


async def test_a_node_has_the_factor_of_its_newest_remaining_slow_fault() -> None:
    world = world_of()
    cluster, name = SimpleNamespace(world=world, faults={}), names(world)[0]
    for fault_id, factor in (("first", 2), ("second", 3), ("third", 5)):
        faults.add(cluster, Fault(fault_id, FaultKind.SLOW, datetime.now(UTC), node=name, factor=factor))
    factors = []
    for fault_id in ("third", "first", "second"):
        faults.clear(cluster, fault_id)
        factors.append(world.nodes[name].slowness)
    assert factors == [3, 3, 1]
