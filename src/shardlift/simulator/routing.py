"""The routing table of a simulated cluster, indexed by shard, node and state.

The indexes avoid full scans, because most events touch only a few of thousands of shard copies. Lookups return copies
in table order, so that runs are reproducible.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from shardlift.model import CopyState, ShardCopy
from shardlift.simulator.entities import ShardId, SimIndex, SimShardCopy


@dataclass(frozen=True, slots=True)
class NodeShardUsage:
    """The number and total size of the shard copies that are on a node or relocating to it."""

    copies: int
    bytes: int


class RoutingTable:
    """An indexed table of shard copies.

    To keep the indexes consistent, modify copies only through `put` and `promote`, and call `RoutingTable.rebuild`
    after adding, removing or resizing copies.
    """

    def __init__(self, copies: Sequence[SimShardCopy]) -> None:
        self.rebuild(copies)

    def rebuild(self, copies: Sequence[SimShardCopy]) -> None:
        self._groups: dict[ShardId, list[SimShardCopy]] = {}
        self._placed: dict[str, dict[SimShardCopy, None]] = {}
        self._unassigned: dict[SimShardCopy, None] = {}
        self._counts: Counter[CopyState] = Counter()
        self._tallies: dict[str, NodeShardUsage] = {}
        self._observed: dict[bool, tuple[ShardCopy, ...]] = {}
        for number, copy in enumerate(copies):
            copy.number = number
            copy.observed = None
            copy.observed_with_size = None
            self._groups.setdefault(copy.group, []).append(copy)
            self._add_to_lookup_tables(copy)

    def put(
        self,
        copy: SimShardCopy,
        state: CopyState,
        node: str | None = None,
        target: str | None = None,
        *,
        reason: str | None = None,
    ) -> None:
        """Update the state and location of a shard copy. `reason` explains why it is unassigned."""
        self._remove_from_lookup_tables(copy)
        copy.is_starting_first = state is CopyState.INITIALIZING and copy.is_new
        copy.state = state
        copy.node = node
        copy.target = target
        copy.reason = reason
        self._invalidate_cache(copy)
        self._add_to_lookup_tables(copy)

    def promote(self, chosen: SimShardCopy, lost: SimShardCopy) -> None:
        """Promote the chosen replica to primary, and demote the lost primary to a replica."""
        chosen.primary = True
        lost.primary = False
        self._invalidate_cache(chosen)
        self._invalidate_cache(lost)

    # Lookups

    def get_shard_copies(self, group: ShardId) -> list[SimShardCopy]:
        return self._groups.get(group, [])

    def list_node_copies(self, name: str) -> list[SimShardCopy]:
        return _sort_by_position(copy for copy in self._placed.get(name, ()) if copy.node == name)

    def get_allocated_copies(self, name: str) -> Collection[SimShardCopy]:
        """Return the shard copies that are on the node or relocating to it, in arbitrary order."""
        return self._placed.get(name, {}).keys()

    def list_unassigned(self) -> list[SimShardCopy]:
        return _sort_by_position(self._unassigned)

    def count(self, state: CopyState) -> int:
        return self._counts[state]

    def get_node_usage(self, name: str, indices: Mapping[str, SimIndex]) -> NodeShardUsage:
        """Return the number and total size of the shard copies that are on the node or relocating to it."""
        usage = self._tallies.get(name)
        if usage is None:
            placed = self.get_allocated_copies(name)
            usage = self._tallies[name] = NodeShardUsage(
                len(placed), sum(indices[copy.index].copy_bytes for copy in placed)
            )
        return usage

    def observe_copies(
        self, copies: Sequence[SimShardCopy], indices: Mapping[str, SimIndex], *, sizes: bool
    ) -> tuple[ShardCopy, ...]:
        """Return the routing table as the engine's API reports it.

        `copies` must be the list from which the table was last rebuilt.
        """
        observed = self._observed.get(sizes)
        if observed is None:
            show = _get_shard_copy_with_size if sizes else _get_shard_copy_without_size
            observed = self._observed[sizes] = tuple([show(copy, indices) for copy in copies])
        return observed

    # Index maintenance

    def _add_to_lookup_tables(self, copy: SimShardCopy) -> None:
        self._counts[copy.state] += 1
        if copy.state is CopyState.UNASSIGNED:
            self._unassigned[copy] = None
        for name in (copy.node, copy.target):
            if name is not None:
                self._placed.setdefault(name, {})[copy] = None
                self._tallies.pop(name, None)

    def _remove_from_lookup_tables(self, copy: SimShardCopy) -> None:
        self._counts[copy.state] -= 1
        self._unassigned.pop(copy, None)
        for name in (copy.node, copy.target):
            if name is not None:
                self._placed[name].pop(copy, None)
                self._tallies.pop(name, None)

    def _invalidate_cache(self, copy: SimShardCopy) -> None:
        copy.observed = copy.observed_with_size = None
        self._observed.clear()


def _sort_by_position(copies: Iterable[SimShardCopy]) -> list[SimShardCopy]:
    return sorted(copies, key=lambda copy: copy.number)


def _get_shard_copy_without_size(copy: SimShardCopy, _indices: Mapping[str, SimIndex]) -> ShardCopy:
    if copy.observed is None:
        copy.observed = _build_shard_copy(copy, None)
    return copy.observed


def _get_shard_copy_with_size(copy: SimShardCopy, indices: Mapping[str, SimIndex]) -> ShardCopy:
    if copy.observed_with_size is None:
        copy.observed_with_size = _build_shard_copy(copy, indices[copy.index].copy_bytes if copy.node else None)
    return copy.observed_with_size


def _build_shard_copy(copy: SimShardCopy, size_bytes: int | None) -> ShardCopy:
    return ShardCopy(
        index=copy.index,
        shard=copy.shard,
        primary=copy.primary,
        state=copy.state,
        node=copy.node,
        relocating_to=copy.target,
        size_bytes=size_bytes,
        unassigned_reason=copy.reason,
        is_new=copy.is_new,
    )
