"""The routing table of a simulated cluster, indexed by shard, node and state.

The indexes avoid full scans, because most events touch only a few of thousands of shard copies. Lookups return copies
in table order, so that runs are reproducible.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from shardlift.model import CopyState, ShardCopy
from shardlift.simulator.parts import Copy, Group, SimIndex


@dataclass(frozen=True, slots=True)
class Tally:
    """The number and total size of the shard copies that are on a node or relocating to it."""

    copies: int
    bytes: int


class Routing:
    """An indexed table of shard copies.

    To keep the indexes consistent, modify copies only through `put` and `promote`, and call `Routing.index` after
    adding, removing or resizing copies.
    """

    def __init__(self, copies: Sequence[Copy]) -> None:
        self.index(copies)

    def index(self, copies: Sequence[Copy]) -> None:
        self._groups: dict[Group, list[Copy]] = {}
        self._placed: dict[str, dict[Copy, None]] = {}
        self._unassigned: dict[Copy, None] = {}
        self._counts: Counter[CopyState] = Counter()
        self._tallies: dict[str, Tally] = {}
        self._observed: dict[bool, tuple[ShardCopy, ...]] = {}
        for number, copy in enumerate(copies):
            copy.number, copy.seen, copy.sized = number, None, None
            self._groups.setdefault(copy.group, []).append(copy)
            self._enter(copy)

    def put(
        self,
        copy: Copy,
        state: CopyState,
        node: str | None = None,
        target: str | None = None,
        *,
        reason: str | None = None,
    ) -> None:
        """Update the state and location of a shard copy. `reason` explains why it is unassigned."""
        self._leave(copy)
        copy.state, copy.node, copy.target, copy.reason = state, node, target, reason
        self._forget(copy)
        self._enter(copy)

    def promote(self, chosen: Copy, lost: Copy) -> None:
        """Make `chosen` the primary of the shard, and `lost` a replica."""
        chosen.primary, lost.primary = True, False
        self._forget(chosen)
        self._forget(lost)

    # Lookups

    def group(self, group: Group) -> list[Copy]:
        return self._groups.get(group, [])

    def on(self, name: str) -> list[Copy]:
        return _in_order(copy for copy in self._placed.get(name, ()) if copy.node == name)

    def placed(self, name: str) -> Collection[Copy]:
        """Return the shard copies that are on the node or relocating to it, in arbitrary order."""
        return self._placed.get(name, {}).keys()

    def unassigned(self) -> list[Copy]:
        return _in_order(self._unassigned)

    def count(self, state: CopyState) -> int:
        return self._counts[state]

    def tally(self, name: str, indices: Mapping[str, SimIndex]) -> Tally:
        """Return the number and total size of the shard copies that are on the node or relocating to it."""
        found = self._tallies.get(name)
        if found is None:
            placed = self.placed(name)
            found = self._tallies[name] = Tally(len(placed), sum(indices[copy.index].copy_bytes for copy in placed))
        return found

    def observed(
        self, copies: Sequence[Copy], indices: Mapping[str, SimIndex], *, sizes: bool
    ) -> tuple[ShardCopy, ...]:
        """Return the routing table as the engine's API reports it. `copies` must be the list that was last indexed."""
        found = self._observed.get(sizes)
        if found is None:
            show = _with_size if sizes else _without_size
            found = self._observed[sizes] = tuple([show(copy, indices) for copy in copies])
        return found

    # Index maintenance

    def _enter(self, copy: Copy) -> None:
        self._counts[copy.state] += 1
        if copy.state is CopyState.UNASSIGNED:
            self._unassigned[copy] = None
        for name in (copy.node, copy.target):
            if name is not None:
                self._placed.setdefault(name, {})[copy] = None
                self._tallies.pop(name, None)

    def _leave(self, copy: Copy) -> None:
        self._counts[copy.state] -= 1
        self._unassigned.pop(copy, None)
        for name in (copy.node, copy.target):
            if name is not None:
                self._placed[name].pop(copy, None)
                self._tallies.pop(name, None)

    def _forget(self, copy: Copy) -> None:
        copy.seen = copy.sized = None
        self._observed.clear()


def _in_order(copies: Iterable[Copy]) -> list[Copy]:
    return sorted(copies, key=lambda copy: copy.number)


def _without_size(copy: Copy, _indices: Mapping[str, SimIndex]) -> ShardCopy:
    if copy.seen is None:
        copy.seen = _shard_copy(copy, None)
    return copy.seen


def _with_size(copy: Copy, indices: Mapping[str, SimIndex]) -> ShardCopy:
    if copy.sized is None:
        copy.sized = _shard_copy(copy, indices[copy.index].copy_bytes if copy.node else None)
    return copy.sized


def _shard_copy(copy: Copy, size_bytes: int | None) -> ShardCopy:
    return ShardCopy(
        index=copy.index,
        shard=copy.shard,
        primary=copy.primary,
        state=copy.state,
        node=copy.node,
        relocating_to=copy.target,
        size_bytes=size_bytes,
        unassigned_reason=copy.reason,
    )
