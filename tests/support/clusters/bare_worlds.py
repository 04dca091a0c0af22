"""Simulated clusters without a service or a database."""

from __future__ import annotations

from shardlift.simulator.build import build_world
from shardlift.simulator.parts import IndexSpec
from shardlift.simulator.world import World
from tests.support.clusters.worlds import make_cluster
from trials.time import VirtualClock


def world_of(*specs: IndexSpec, nodes: int = 3, zones: tuple[str, ...] = ("a",)) -> World:
    return build_world(make_cluster("p", nodes, zones), VirtualClock(), indices=specs)


def names(world: World) -> list[str]:
    return list(world.nodes)
