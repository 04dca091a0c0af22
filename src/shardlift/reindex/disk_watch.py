"""Ends a copy before it brings a node to the flood stage, at which the engine blocks writes to other indices."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.model import ClusterSettings, ObservedNode
from shardlift.planning.reindex.disk_space import list_filling_nodes, measure_room_bytes
from shardlift.reindex.requests import RebuildRequests


@dataclass(slots=True)
class DiskWatch:
    """Watches the disks while the documents of `old`, which has `size_bytes`, are copied to `new`."""

    requests: RebuildRequests
    old: str
    new: str
    size_bytes: float
    _room_bytes: dict[str, int] = field(default_factory=dict)

    async def require_room(self, nodes: Sequence[ObservedNode], settings: ClusterSettings) -> None:
        """Take a sample. Raises ShardliftError if a node of the copy could reach the flood stage before the next."""
        before, self._room_bytes = self._room_bytes, measure_room_bytes(nodes, settings)
        if not (filling := list_filling_nodes(before, self._room_bytes, self.size_bytes)):
            return
        copies = await self.requests.retry(self.requests.engine.fetch_shards)
        holders = {node for copy in copies if copy.index == self.new for node in (copy.node, copy.relocating_to)}
        if full := sorted(name for name in filling if name in holders):
            raise ShardliftError(
                f"the copy of {self.old} was stopped, because the disk of {format_names(full)} is about to reach the "
                "flood stage",
                remedy="free up disk space, or add a data node, then try again; the old index is unchanged",
            )
