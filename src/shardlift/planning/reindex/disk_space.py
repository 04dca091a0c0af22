"""Whether the disks have room for the copy of an index: before it is created, and while it grows."""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from shardlift.messages.formatting import format_size
from shardlift.model import ClusterSettings, Observation, ObservedNode
from shardlift.model.disk import get_flood_stage_headroom, get_high_watermark_headroom
from shardlift.model.observation import Disk
from shardlift.planning.allocation.deciders import disk_threshold, is_eligible_node, select_deciders
from shardlift.planning.allocation.state import (
    AllocationCopy,
    AllocationNode,
    Constraints,
    ReplicationGroup,
    build_allocation_state,
)
from shardlift.planning.reindex.copy_evidence import CopyObstacle

# A node must keep room below the flood stage for this many times its growth since the previous sample. The copy rate
# can double at each sample, and the undo takes time too.
_GROWTH_FACTOR = 3
# It also keeps this share of the space between the high watermark and the flood stage, for merges and the translog.
_RESERVE_SHARE = 0.2


class CopyPlacement:
    """Places the shards of an index's copy in the allocation model. Indices are rebuilt one at a time."""

    def __init__(self, observation: Observation) -> None:
        self._state = build_allocation_state(observation, (), max(node.release for node in observation.nodes))
        self._candidates: dict[Constraints, list[AllocationNode]] = {}
        for node in self._state.nodes.values():
            if node.max_bytes is None and node.total_bytes is not None:  # a disk can fill without watermarks too
                node.max_bytes = node.total_bytes - (
                    get_flood_stage_headroom(observation.settings, node.total_bytes) or 0
                )

    def find_obstacle(self, index: str) -> CopyObstacle | None:
        """Return an obstacle if only disk space keeps a shard copy from every node that could hold it."""
        if (original := self._state.indices.get(index)) is None:
            return None
        copy_index = replace(original, name=f"{index} copy", groups=[])
        placed: list[AllocationCopy] = []
        try:
            for source in sorted(original.groups, key=lambda group: -_get_shard_bytes(group)):
                group = ReplicationGroup(copy_index, source.shard)
                for _ in range(sum(copy.node is not None for copy in source.copies)):
                    copy = AllocationCopy(group, _get_shard_bytes(source), None, started=False)
                    group.copies.append(copy)
                    group.primary = group.primary or copy
                    placed.append(copy)
                    if obstacle := self._place(copy):
                        return obstacle
        finally:
            for copy in placed:
                self._state.move_copy(copy, None)
            self._state.unassigned.clear()
        return None

    def _place(self, copy: AllocationCopy) -> CopyObstacle | None:
        state, index = self._state, copy.group.index
        deciders = [decide for decide in select_deciders(state, index, located=False) if decide is not disk_threshold]
        full = []
        for node in self._list_candidates(index.constraints):
            if all(decide(state, copy, node) is None for decide in deciders):
                if disk_threshold(state, copy, node) is None:
                    state.move_copy(copy, node)
                    return None
                full.append(node)
        if not full:  # this order of placement can miss a solution, so the engine decides
            return None
        best = max(full, key=_get_room_bytes)
        return CopyObstacle(
            "there is not enough disk space for a second copy of it",
            f"shard {copy.group.shard} needs {format_size(copy.size_bytes)}, and of the nodes that can hold it, "
            f"{best.name} has the most room: {format_size(max(0, _get_room_bytes(best)))} below the low watermark",
            "free up disk space, or add a data node that can hold the index",
        )

    def _list_candidates(self, constraints: Constraints) -> list[AllocationNode]:
        """Return the nodes that meet the filters and tiers of an index, those with the most room first."""
        if constraints not in self._candidates:
            nodes = (node for node in self._state.nodes.values() if is_eligible_node(self._state, constraints, node))
            self._candidates[constraints] = sorted(nodes, key=_get_room_bytes, reverse=True)
        return self._candidates[constraints]


def _get_shard_bytes(group: ReplicationGroup) -> int:
    return max(copy.size_bytes for copy in group.copies)


def _get_room_bytes(node: AllocationNode) -> int:
    return 0 if node.max_bytes is None else node.max_bytes - node.used_bytes


def measure_room_bytes(nodes: Iterable[ObservedNode], settings: ClusterSettings) -> dict[str, int]:
    """Return how much more each data node with a known disk can store before any disk is close to the flood stage."""
    return {
        node.name: min(_measure_disk_room(disk, settings) for disk in node.disks)
        for node in nodes
        if node.is_data_node and node.disks
    }


def _measure_disk_room(disk: Disk, settings: ClusterSettings) -> int:
    flood = get_flood_stage_headroom(settings, disk.total_bytes) or 0
    high = get_high_watermark_headroom(settings, disk.total_bytes) or 0
    return disk.available_bytes - flood - int(_RESERVE_SHARE * max(0, high - flood))


def list_filling_nodes(before: Mapping[str, int], now: Mapping[str, int], size_bytes: float) -> list[str]:
    """Return the nodes that could use up their room before the next sample. The copy adds at most `size_bytes`."""
    return [
        name
        for name, room in now.items()
        if room <= min(_GROWTH_FACTOR * max(0, before.get(name, room) - room), size_bytes)
    ]
