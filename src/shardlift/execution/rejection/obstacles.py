"""Reads what decides whether a canary may return."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.model import Cluster, Image
from shardlift.planning.rejection import Obstacle, Surroundings, obstacle


async def present_obstacle(
    engine: Engine, cluster: Cluster, canary: str, old: Image, new_version: str
) -> Obstacle | None:
    """Ask the cluster, and return `obstacle`. Raises EngineError."""
    seen = Surroundings(await engine.nodes(), await engine.shards(), (await engine.health()).status)
    return obstacle(cluster, canary, old, new_version, seen)
