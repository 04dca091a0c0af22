"""A check of the live cluster for anything that prevents reverting a canary."""

from __future__ import annotations

from shardlift.engine.protocol import Engine
from shardlift.errors import UnresponsiveMemberError
from shardlift.model import Cluster, Image
from shardlift.model.restore import NameKind
from shardlift.planning.rejection import RejectionContext, RejectionObstacle, find_rejection_obstacle


async def fetch_rejection_obstacle(
    engine: Engine, cluster: Cluster, canary: str, old: Image, new_version: str
) -> RejectionObstacle | None:
    """Return the obstacle that prevents rejecting the canary, or None if there is none.

    Raises EngineError if the cluster cannot be queried.
    """
    closed = [name for name, kind in (await engine.restores.list_names()).items() if kind is NameKind.CLOSED]
    members = await engine.fetch_members()
    if unknown := [name for name in members.unresponsive_names if name != canary]:
        return RejectionObstacle(
            UnresponsiveMemberError(unknown).message, "wait for a response, and check the node's log"
        )
    state = RejectionContext(
        members.responding, await engine.fetch_shards(), (await engine.fetch_health()).status, closed
    )
    return find_rejection_obstacle(cluster, canary, old, new_version, state)
