"""The block that the engine sets on the indices of a full disk. Source: `DiskThresholdMonitor`."""

from http import HTTPStatus

from shardlift.engine.failures import CLUSTER_BLOCK
from shardlift.model.reindexing import FLOOD_BLOCK, WRITE_BLOCK
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.world import SimWorld

_FLOOD_STAGE = 0.95
_HIGH_WATERMARK = 0.90
_INTERVAL_S = 30.0


def start_disk_monitor(world: SimWorld) -> None:
    """Check the disks every 30 seconds. Only trials and tests do this."""

    def check() -> str:
        world.schedule_callback(_INTERVAL_S, check)
        blocked = check_disks(world)
        return f"flood stage: {', '.join(blocked)} blocked" if blocked else ""

    world.schedule_callback(_INTERVAL_S, check)


def check_disks(world: SimWorld) -> list[str]:
    """Block the indices with a shard above the flood stage, and release those below the high watermark.

    An index that already rejects writes is left alone. Return the newly blocked indices.
    """
    usage = {name: world.get_used_bytes(node) / node.disk_bytes for name, node in world.nodes.items()}
    fullest = dict.fromkeys(world.indices, 0.0)
    for copy in world.copies:
        fullest[copy.index] = max(fullest[copy.index], usage.get(copy.node or "", 0.0))
    blocked = []
    for name, index in world.indices.items():
        if fullest[name] >= _FLOOD_STAGE and index.settings.keys().isdisjoint({FLOOD_BLOCK, WRITE_BLOCK}):
            index.settings[FLOOD_BLOCK] = "true"
            blocked.append(name)
        elif fullest[name] < _HIGH_WATERMARK:
            index.settings.pop(FLOOD_BLOCK, None)
    return blocked


def require_unblocked(world: SimWorld, *names: str) -> None:
    """Refuse to change the metadata of a blocked index, as OpenSearch and Elasticsearch 7 do."""
    for name in names:
        if name in world.indices and FLOOD_BLOCK in world.indices[name].settings:
            reason = f"index [{name}] blocked by: [TOO_MANY_REQUESTS/12/disk usage exceeded flood-stage watermark]"
            raise make_refusal(CLUSTER_BLOCK, reason, HTTPStatus.TOO_MANY_REQUESTS)
