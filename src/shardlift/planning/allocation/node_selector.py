"""Selection of the least loaded node that accepts a shard copy, without scanning all nodes."""

from heapq import heapify, heappop, heappush, heapreplace

from shardlift.planning.allocation.deciders import (
    CAPACITY_DECIDERS,
    COPY_DECIDERS,
    PAIR_DECIDERS,
    Decider,
    awareness,
    is_eligible_node,
    select_deciders,
)
from shardlift.planning.allocation.state import (
    AllocationCopy,
    AllocationIndex,
    AllocationNode,
    AllocationState,
    Constraints,
)

# With allocation awareness, each location is searched separately, unless there are more locations than this.
_LOCATIONS_MAX = 8
# The budget of unsuccessful node checks, and the number of nodes tried per copy once it is used up.
_MISSES_MAX = 1_000_000
_ATTEMPTS_MIN = 16
_NON_CAPACITY_DECIDERS = tuple(decide for decide in PAIR_DECIDERS if decide not in CAPACITY_DECIDERS)


_Entry = tuple[float, int, int, AllocationNode]
"""A heap entry: the node's `load`, `number` and `rejoin_count` when it was pushed, and the node itself.

Open nodes only gain copies, so the load is a lower bound. A node that has restarted since has a different
`rejoin_count`.
"""


def _make_heap_entry(node: AllocationNode) -> _Entry:
    return node.load, node.number, node.rejoin_count, node


class _Pool:
    """The nodes in one location that satisfy the allocation filters and version constraints.

    `heap` is ordered by load. `parked` holds nodes without space for an average copy. They are tried last, and only for
    copies no larger than `room`, the most free space on any of them.
    """

    __slots__ = ("heap", "parked", "room", "sample")

    def __init__(self, nodes: list[AllocationNode]) -> None:
        self.heap = [_make_heap_entry(node) for node in nodes]
        heapify(self.heap)
        self.parked: list[_Entry] = []
        self.room = 0
        self.sample = nodes[0]

    def mark_nearly_full(self, entry: _Entry) -> None:
        self.parked.append(entry)
        self.room = max(self.room, _get_free_bytes(entry[3]))


def _get_free_bytes(node: AllocationNode) -> int:
    return 0 if node.max_bytes is None else node.max_bytes - node.used_bytes


_Location = tuple[str | None, ...] | None
_Ranks = tuple[int, int]


class _Candidates:
    """The nodes that satisfy a set of index constraints, including nodes that are closed to allocation.

    `pools` caches the node pools for each version range.
    """

    __slots__ = ("members", "open", "pools")

    def __init__(self, members: dict[AllocationNode, None]) -> None:
        self.members = members
        self.pools: dict[_Ranks, dict[_Location, _Pool]] = {}
        self.open: int | None = None


class NodeSelector:
    """Selects a target node for each shard copy. Call `close` and `reopen` whenever a node closes or reopens."""

    def __init__(self, state: AllocationState) -> None:
        self._state = state
        self._by_constraints: dict[Constraints, _Candidates] = {}
        self._shared: dict[frozenset[int] | Constraints, _Candidates] = {}
        self._deciders: dict[AllocationIndex, tuple[Decider, ...]] = {}
        locations = {node.location for node in state.nodes.values()}
        self._by_location = bool(state.attributes) and len(locations) <= _LOCATIONS_MAX
        self._misses = 0

    @property
    def is_exhaustive(self) -> bool:
        """Whether every node was tried before any shard copy was reported as unable to move."""
        return self._misses < _MISSES_MAX

    def select_node(self, copy: AllocationCopy) -> AllocationNode | None:
        """Return the least loaded node that accepts the copy, or None.

        Nodes whose version does not exceed `get_max_version_rank` are preferred.
        """
        for decide in COPY_DECIDERS:
            if decide(self._state, copy) is not None:
                return None
        high = self.get_max_version_rank(copy)
        target = self._state.target_rank
        return self._select_node_up_to_version_rank(high, copy) or (
            self._select_node_up_to_version_rank(target, copy) if high < target else None
        )

    def get_max_version_rank(self, copy: AllocationCopy) -> int:
        """Return the rank of the newest version that is safe for the copy.

        With segment replication, replicas on older nodes may be unable to read what their primary writes. The engine
        does not enforce this, so a primary still moves to a newer node if no other node accepts it.
        """
        group = copy.group
        target = self._state.target_rank
        if not group.index.has_segment_replication or group.primary is not copy:
            return target
        return min(
            (other.node.rank for other in group.copies if other is not copy and other.started and other.node),
            default=target,
        )

    def _select_node_up_to_version_rank(self, high: int, copy: AllocationCopy) -> AllocationNode | None:
        state = self._state
        index = copy.group.index
        deciders = self._deciders.get(index)
        if deciders is None:
            deciders = self._deciders[index] = select_deciders(state, index, located=self._by_location)
        best: AllocationNode | None = None
        for pool in self._get_pools(copy, high).values():
            if self._by_location and awareness(state, copy, pool.sample) is not None:
                continue
            best = self._find_least_loaded(pool, copy, deciders, best) or best
        return best

    def _find_least_loaded(
        self, pool: _Pool, copy: AllocationCopy, deciders: tuple[Decider, ...], best: AllocationNode | None
    ) -> AllocationNode | None:
        """Return the least loaded node in the pool that accepts the copy, if its load is lower than that of `best`."""
        state = self._state
        heap = pool.heap
        common = copy.size_bytes <= self._state.mean_copy_bytes
        rejected: list[_Entry] = []
        attempts = len(heap) if self._misses < _MISSES_MAX else _ATTEMPTS_MIN
        selected: AllocationNode | None = None
        while attempts:
            node = self._peek_heap(heap)
            if node is None or (best is not None and (best.load, best.number) <= (node.load, node.number)):
                break
            for decide in deciders:
                if decide(state, copy, node) is not None:
                    break
            else:
                selected = node
                break
            attempts -= 1
            if common and node.max_bytes is not None and _get_free_bytes(node) < copy.size_bytes:
                pool.mark_nearly_full(heappop(heap))
            else:
                rejected.append(heappop(heap))
        if selected is None and best is None:
            self._misses += len(rejected)
            if copy.size_bytes <= pool.room:
                selected = self._find_nearly_full_node(pool, copy, deciders)
        for entry in rejected:
            heappush(heap, entry)
        return selected

    def _peek_heap(self, heap: list[_Entry]) -> AllocationNode | None:
        """Return the least loaded node, after correcting outdated entries."""
        while heap:
            load, _, turn, node = heap[0]
            if not node.accepts_copies or turn != node.rejoin_count or self._state.is_node_full(node):
                heappop(heap)  # the node is pushed again when it reopens
            elif load != node.load:
                heapreplace(heap, _make_heap_entry(node))
            else:
                return node
        return None

    def _find_nearly_full_node(
        self, pool: _Pool, copy: AllocationCopy, deciders: tuple[Decider, ...]
    ) -> AllocationNode | None:
        """Return the first nearly full node that accepts the copy."""
        if self._misses >= _MISSES_MAX:
            return None
        pool.parked = [entry for entry in pool.parked if entry[3].accepts_copies and entry[2] == entry[3].rejoin_count]
        for _, _, _, node in pool.parked:
            if all(decide(self._state, copy, node) is None for decide in deciders):
                return node
        self._misses += len(pool.parked)
        pool.room = max((_get_free_bytes(entry[3]) for entry in pool.parked), default=0)
        return None

    def _get_pools(self, copy: AllocationCopy, high: int) -> dict[_Location, _Pool]:
        """Return the pools of candidate nodes for the shard copy, keyed by location.

        A node is included only if the `node_version` decider allows it and its version rank is at most `high`.
        """
        index = copy.group.index
        primary = copy.group.primary
        low = 0 if primary is None or primary.node is None else primary.node.rank
        candidates = self._get_candidates(index.constraints)
        pools = candidates.pools.get((low, high))
        if pools is None:
            parts: dict[_Location, list[AllocationNode]] = {}
            for node in candidates.members:
                if node.accepts_copies and low <= node.rank <= high:
                    parts.setdefault(self._get_pool_key(node), []).append(node)
            pools = candidates.pools[low, high] = {part: _Pool(nodes) for part, nodes in parts.items()}
        return pools

    def _get_pool_key(self, node: AllocationNode) -> _Location:
        return node.location if self._by_location else None

    def _get_candidates(self, constraints: Constraints) -> _Candidates:
        candidates = self._by_constraints.get(constraints)
        if candidates is None:
            nodes = self._state.nodes.values()
            members = {
                node: None for node in nodes if node.present and is_eligible_node(self._state, constraints, node)
            }
            # Different filters almost always match the same nodes, so the result is shared.
            shared = constraints if constraints.has_id_filter else frozenset(node.number for node in members)
            candidates = self._by_constraints[constraints] = self._shared.setdefault(shared, _Candidates(members))
        return candidates

    def close(self, node: AllocationNode) -> None:
        """Stop allocating copies to the node, which remains in the cluster."""
        node.accepts_copies = False
        for candidates in self._shared.values():
            candidates.open = None

    def reopen(self, node: AllocationNode, *, joined: bool) -> None:
        """Make the node available again, with its new version, ID and load.

        Set `joined` if it is new to the cluster.
        """
        node.rejoin_count += 1
        if joined:
            self._by_constraints.clear()
            self._shared.clear()
            return
        for constraints, candidates in self._by_constraints.items():
            if constraints.has_id_filter:
                candidates.members.pop(node, None)
                if is_eligible_node(self._state, constraints, node):
                    candidates.members[node] = None
        for candidates in self._shared.values():
            candidates.open = None
            if node in candidates.members:
                self._add_to_pools(candidates, node)

    def _add_to_pools(self, candidates: _Candidates, node: AllocationNode) -> None:
        part = self._get_pool_key(node)
        for (low, high), pools in candidates.pools.items():
            if not low <= node.rank <= high:
                continue
            if part in pools:
                heappush(pools[part].heap, _make_heap_entry(node))
            else:
                pools[part] = _Pool([node])

    def can_allocate(self, copy: AllocationCopy, node: AllocationNode) -> bool:
        """Return whether all deciders allow the copy on the node."""
        return self._is_allowed(copy, node, PAIR_DECIDERS)

    def can_allocate_ignoring_capacity(self, copy: AllocationCopy, node: AllocationNode) -> bool:
        """Return whether the node would accept the copy if moving another copy freed enough capacity."""
        return self._is_allowed(copy, node, _NON_CAPACITY_DECIDERS)

    def _is_allowed(self, copy: AllocationCopy, node: AllocationNode, deciders: tuple[Decider, ...]) -> bool:
        # Hot path: `all` with a generator would take longer than the deciders themselves.
        state = self._state
        if not node.accepts_copies or node not in self._get_candidates(copy.group.index.constraints).members:
            return False
        for anywhere in COPY_DECIDERS:
            if anywhere(state, copy) is not None:
                return False
        for decide in deciders:  # noqa: SIM110 - as above
            if decide(state, copy, node) is not None:
                return False
        return True

    def count_nodes_accepting_shards(self, constraints: Constraints) -> int:
        """Return the number of nodes that satisfy the index constraints and are open to allocation."""
        candidates = self._get_candidates(constraints)
        if candidates.open is None:
            candidates.open = sum(node.accepts_copies for node in candidates.members)
        return candidates.open
