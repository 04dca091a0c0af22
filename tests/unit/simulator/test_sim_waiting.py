"""Tests that simulated nodes use no CPU time while they wait for a master."""

import pytest

from shardlift.simulator.builder import build_world
from shardlift.simulator.entities import SimNode
from shardlift.simulator.membership import clear_exclusions, exclude_from_voting
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import make_cluster
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True


async def advance_time(world: SimWorld, seconds: float) -> None:
    await world.clock.sleep(seconds)
    world.advance()


async def build_masterless_cluster(data_nodes: int) -> tuple[SimWorld, list[SimNode], list[SimNode]]:
    """Build a cluster in which only the data nodes run. Return it with its master nodes and its data nodes."""
    world = build_world(make_cluster("p", data_nodes, ("a",), masters=("a", "a", "a")), VirtualClock(), indices=())
    masters = [node for node in world.nodes.values() if node.is_master_eligible]
    others = [node for node in world.nodes.values() if not node.is_master_eligible]
    for node in (*others, *masters):
        world.stop(node)
    for node in others:
        world.start(node)
    await advance_time(world, 60)
    assert not any(node.up for node in others)
    return world, masters, others


async def test_nodes_waiting_for_master_schedule_no_periodic_events() -> None:
    """The simulator first processes all due events, so 60 nodes polling every second would stall a fast emulator."""
    world, masters, others = await build_masterless_cluster(60)
    before = world.last_number
    await advance_time(world, 3 * 86_400)
    assert world.last_number - before <= 60, "each scheduled event has a number"
    for node in masters:
        world.start(node)
    await advance_time(world, max(node.boot_s for node in masters) + 5)
    assert all(node.up for node in (*masters, *others))
    assert not world.due


@pytest.mark.parametrize("noticed", [False, True])
async def test_waiting_nodes_join_when_hung_node_resumes(*, noticed: bool) -> None:
    world = build_world(make_cluster("p", 2, ("a",), masters=("a", "a", "a")), VirtualClock(), indices=())
    second, third = [node for node in world.nodes.values() if node.is_master_eligible][1:]
    other = next(node for node in world.nodes.values() if not node.is_master_eligible)
    world.stop(third)
    world.stop(other)
    await advance_time(world, 5)
    world.hang_node(second.name)
    world.start(other)
    await advance_time(world, 100 if noticed else other.boot_s + 2)
    assert not other.up
    assert (world.elected is None) is noticed
    world.unhang_node(second.name)
    await advance_time(world, 5)
    assert second.up
    assert other.up


@pytest.mark.parametrize("excluded", [0, 1])
async def test_waiting_nodes_join_despite_voting_exclusions(excluded: int) -> None:
    world, masters, others = await build_masterless_cluster(2)
    for node in masters[:excluded]:
        exclude_from_voting(world, node.name)
    for node in masters[:2]:
        world.start(node)
    await advance_time(world, 100)
    assert all(node.up for node in (*masters[:2], *others))


async def test_no_master_is_elected_while_all_voters_are_excluded() -> None:
    world, masters, others = await build_masterless_cluster(2)
    for node in masters:
        exclude_from_voting(world, node.name)
        world.start(node)
    await advance_time(world, 100)
    assert world.elected is None
    clear_exclusions(world)
    await advance_time(world, 5)
    assert all(node.up for node in (*masters, *others))
