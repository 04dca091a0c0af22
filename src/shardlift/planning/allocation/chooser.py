"""Selection of the least loaded node that accepts a shard copy, without scanning all nodes."""

from __future__ import annotations

from heapq import heapify, heappop, heappush, heapreplace

from shardlift.planning.allocation.deciders import (
    ANYWHERE,
    PAIR_DECIDERS,
    ROOM,
    Decider,
    awareness,
    deciders_for,
    suits,
)
from shardlift.planning.allocation.state import Constraints, Copy, Index, Place, State

# With allocation awareness, each location is searched separately, unless there are more locations than this.
_LOCATIONS_MAX = 8
# The budget of unsuccessful node checks, and the number of nodes tried per copy once it is used up.
_VAIN_MAX = 1_000_000
_LOOKS_MIN = 16
_BESIDES_ROOM = tuple(decide for decide in PAIR_DECIDERS if decide not in ROOM)


_Entry = tuple[float, int, int, Place]
"""A heap entry: the node's `load`, `number` and `turn` when it was pushed, and the node itself.

Open nodes only gain copies, so the load is a lower bound. A node that has restarted since has a different `turn`.
"""


def _entry(place: Place) -> _Entry:
    return place.load, place.number, place.turn, place


class _Pool:
    """The nodes in one location that satisfy the allocation filters and version constraints.

    `heap` is ordered by load. `parked` holds nodes without space for an average copy. They are tried last, and only for
    copies no larger than `room`, the most free space on any of them.
    """

    __slots__ = ("heap", "parked", "room", "sample")

    def __init__(self, places: list[Place]) -> None:
        self.heap = [_entry(place) for place in places]
        heapify(self.heap)
        self.parked: list[_Entry] = []
        self.room = 0
        self.sample = places[0]

    def park(self, entry: _Entry) -> None:
        self.parked.append(entry)
        self.room = max(self.room, _room(entry[3]))


def _room(place: Place) -> int:
    return 0 if place.most_bytes is None else place.most_bytes - place.used_bytes


_Location = tuple[str | None, ...] | None
_Ranks = tuple[int, int]


class _Candidates:
    """All nodes, open or closed, that satisfy a set of index constraints, and their pools by version range."""

    __slots__ = ("members", "open", "pools")

    def __init__(self, members: dict[Place, None]) -> None:
        self.members = members
        self.pools: dict[_Ranks, dict[_Location, _Pool]] = {}
        self.open: int | None = None


class Chooser:
    """Selects a target node for each shard copy. Call `close` and `reopened` whenever a node closes or reopens."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_constraints: dict[Constraints, _Candidates] = {}
        self._shared: dict[frozenset[int] | Constraints, _Candidates] = {}
        self._deciders: dict[Index, tuple[Decider, ...]] = {}
        locations = {place.location for place in state.places.values()}
        self._by_location = bool(state.attributes) and len(locations) <= _LOCATIONS_MAX
        self._vain = 0

    @property
    def exhaustive(self) -> bool:
        """Whether the search tried every node for every copy that cannot move."""
        return self._vain < _VAIN_MAX

    def choose(self, copy: Copy) -> Place | None:
        """Return the least loaded node that accepts the copy, or None.

        Nodes whose version does not exceed `newest_for` are preferred.
        """
        for decide in ANYWHERE:
            if decide(self._state, copy) is not None:
                return None
        high, target = self.newest_for(copy), self._state.target_rank
        return self._up_to(high, copy) or (self._up_to(target, copy) if high < target else None)

    def newest_for(self, copy: Copy) -> int:
        """Return the rank of the newest version that is safe for the copy.

        With segment replication, replicas on older nodes may be unable to read what their primary writes. The engine
        does not enforce this, so a primary still moves to a newer node if no other node accepts it.
        """
        group, target = copy.group, self._state.target_rank
        if not group.index.segment or group.primary is not copy:
            return target
        return min(
            (one.place.rank for one in group.copies if one is not copy and one.started and one.place), default=target
        )

    def _up_to(self, high: int, copy: Copy) -> Place | None:
        state, index = self._state, copy.group.index
        deciders = self._deciders.get(index)
        if deciders is None:
            deciders = self._deciders[index] = deciders_for(state, index, located=self._by_location)
        best: Place | None = None
        for pool in self._pools(copy, high).values():
            if self._by_location and awareness(state, copy, pool.sample) is not None:
                continue
            best = self._least(pool, copy, deciders, best) or best
        return best

    def _least(self, pool: _Pool, copy: Copy, deciders: tuple[Decider, ...], best: Place | None) -> Place | None:
        """Return the least loaded node in the pool that accepts the copy, if its load is lower than that of `best`."""
        state, heap, common = self._state, pool.heap, copy.size_bytes <= self._state.common_bytes
        aside: list[_Entry] = []
        looks = len(heap) if self._vain < _VAIN_MAX else _LOOKS_MIN
        found: Place | None = None
        while looks:
            place = self._top(heap)
            if place is None or (best is not None and (best.load, best.number) <= (place.load, place.number)):
                break
            for decide in deciders:
                if decide(state, copy, place) is not None:
                    break
            else:
                found = place
                break
            looks -= 1
            if common and place.most_bytes is not None and _room(place) < copy.size_bytes:
                pool.park(heappop(heap))
            else:
                aside.append(heappop(heap))
        if found is None and best is None:
            self._vain += len(aside)
            if copy.size_bytes <= pool.room:
                found = self._parked(pool, copy, deciders)
        for entry in aside:
            heappush(heap, entry)
        return found

    def _top(self, heap: list[_Entry]) -> Place | None:
        """Return the least loaded node, after correcting outdated entries."""
        while heap:
            load, _, turn, place = heap[0]
            if not place.open or turn != place.turn or self._state.full(place):
                heappop(heap)  # the node is pushed again when it reopens
            elif load != place.load:
                heapreplace(heap, _entry(place))
            else:
                return place
        return None

    def _parked(self, pool: _Pool, copy: Copy, deciders: tuple[Decider, ...]) -> Place | None:
        """Return the first nearly full node that accepts the copy."""
        if self._vain >= _VAIN_MAX:
            return None
        pool.parked = [one for one in pool.parked if one[3].open and one[2] == one[3].turn]
        for _, _, _, place in pool.parked:
            if all(decide(self._state, copy, place) is None for decide in deciders):
                return place
        self._vain += len(pool.parked)
        pool.room = max((_room(one[3]) for one in pool.parked), default=0)
        return None

    def _pools(self, copy: Copy, high: int) -> dict[_Location, _Pool]:
        """Return the node pools by location, limited to versions that `node_version` allows, up to rank `high`."""
        index, primary = copy.group.index, copy.group.primary
        low = 0 if primary is None or primary.place is None else primary.place.rank
        candidates = self._candidates(index.constraints)
        found = candidates.pools.get((low, high))
        if found is None:
            parts: dict[_Location, list[Place]] = {}
            for place in candidates.members:
                if place.open and low <= place.rank <= high:
                    parts.setdefault(self._part(place), []).append(place)
            found = candidates.pools[low, high] = {part: _Pool(places) for part, places in parts.items()}
        return found

    def _part(self, place: Place) -> _Location:
        return place.location if self._by_location else None

    def _candidates(self, constraints: Constraints) -> _Candidates:
        found = self._by_constraints.get(constraints)
        if found is None:
            places = self._state.places.values()
            members = {one: None for one in places if one.present and suits(self._state, constraints, one)}
            # Different filters almost always match the same nodes, so the result is shared.
            shared = constraints if constraints.names_ids else frozenset(place.number for place in members)
            found = self._by_constraints[constraints] = self._shared.setdefault(shared, _Candidates(members))
        return found

    def close(self, place: Place) -> None:
        """Stop allocating copies to the node, which remains in the cluster."""
        place.open = False
        for candidates in self._shared.values():
            candidates.open = None

    def reopened(self, place: Place, *, joined: bool) -> None:
        """Make the node available again, with its new version, ID and load.

        Set `joined` if it is new to the cluster.
        """
        place.turn += 1
        if joined:
            self._by_constraints.clear()
            self._shared.clear()
            return
        for constraints, candidates in self._by_constraints.items():
            if constraints.names_ids:
                candidates.members.pop(place, None)
                if suits(self._state, constraints, place):
                    candidates.members[place] = None
        for candidates in self._shared.values():
            candidates.open = None
            if place in candidates.members:
                self._enter(candidates, place)

    def _enter(self, candidates: _Candidates, place: Place) -> None:
        part = self._part(place)
        for (low, high), pools in candidates.pools.items():
            if not low <= place.rank <= high:
                continue
            if part in pools:
                heappush(pools[part].heap, _entry(place))
            else:
                pools[part] = _Pool([place])

    def legal(self, copy: Copy, place: Place) -> bool:
        """Return whether all deciders allow the copy on the node."""
        return self._allowed(copy, place, PAIR_DECIDERS)

    def room_lacks(self, copy: Copy, place: Place) -> bool:
        """Return whether the node would accept the copy if moving another copy freed enough capacity."""
        return self._allowed(copy, place, _BESIDES_ROOM)

    def _allowed(self, copy: Copy, place: Place, deciders: tuple[Decider, ...]) -> bool:
        # Hot path: `all` with a generator would take longer than the deciders themselves.
        state = self._state
        if not place.open or place not in self._candidates(copy.group.index.constraints).members:
            return False
        for anywhere in ANYWHERE:
            if anywhere(state, copy) is not None:
                return False
        for decide in deciders:  # noqa: SIM110 - as above
            if decide(state, copy, place) is not None:
                return False
        return True

    def open_for(self, constraints: Constraints) -> int:
        """Return the number of open nodes that indices with these constraints may use."""
        candidates = self._candidates(constraints)
        if candidates.open is None:
            candidates.open = sum(place.open for place in candidates.members)
        return candidates.open
