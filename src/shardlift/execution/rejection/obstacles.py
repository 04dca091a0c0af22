"""A check of the live cluster for anything that prevents reverting a canary."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.model import Cluster, Image
from shardlift.model.restore import NameKind
from shardlift.planning.rejection import Obstacle, Surroundings, obstacle


async def present_obstacle(
    engine: Engine, cluster: Cluster, canary: str, old: Image, new_version: str
) -> Obstacle | None:
    """Query the cluster and return what prevents the canary's rejection, if anything. Raises EngineError."""
    closed = [name for name, kind in (await engine.restores.names()).items() if kind is NameKind.CLOSED]
    seen = Surroundings(await engine.nodes(), await engine.shards(), (await engine.health()).status, closed)
    return obstacle(cluster, canary, old, new_version, seen)
