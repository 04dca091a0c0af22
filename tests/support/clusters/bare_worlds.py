"""Simulated clusters without a service or a database."""

from shardlift.simulator.builder import build_world
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import make_cluster
from trials.virtual_time import VirtualClock


def make_simulated_cluster(*specs: IndexSpec, nodes: int = 3, zones: tuple[str, ...] = ("a",)) -> SimWorld:
    return build_world(make_cluster("p", nodes, zones), VirtualClock(), indices=specs)


def list_node_names(world: SimWorld) -> list[str]:
    return list(world.nodes)
