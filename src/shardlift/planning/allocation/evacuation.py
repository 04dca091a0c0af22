"""Simulates how the engine moves shard copies while a node is evacuated, stops and rejoins."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from heapq import nsmallest
from itertools import islice
from operator import attrgetter

from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import AllocationCopy, AllocationNode, AllocationState

# To make room for a stuck copy: the number of nodes to try, and of newly arrived copies to try on each.
_REPAIR_NODES_MAX = 32
_REPAIR_COPIES_MAX = 16
_PASSES_MAX = 8
# The number of nodes to try per tier for each copy.
_TIER_MAX = 32
# The number of unassigned copies to retry whenever a node rejoins.
_UNPLACED_MAX = 500
_BY_LOAD = attrgetter("load", "number")


@dataclass(slots=True)
class EvacuationResult:
    """The result of one simulated evacuation.

    `moved`: the new node of each relocated copy.
    `stuck`: copies that cannot move.
    `dropped`: copies that the engine deletes, because their index now auto-expands to fewer nodes.
    `freed_nodes`: nodes on which a swap freed capacity.
    """

    moved: dict[AllocationCopy, AllocationNode] = field(default_factory=dict)
    stuck: list[AllocationCopy] = field(default_factory=list)
    dropped: list[AllocationCopy] = field(default_factory=list)
    freed_nodes: dict[AllocationNode, None] = field(default_factory=dict)


def simulate_evacuation(
    state: AllocationState,
    selector: NodeSelector,
    node: AllocationNode,
    leaves: Callable[[AllocationCopy], bool] | None = None,
    *,
    tiers: Sequence[Collection[AllocationNode]] = (),
) -> EvacuationResult:
    """Simulate moving shard copies off a node that is closed to allocation.

    The most constrained copies move first, then the largest. If no node has room for a copy, a copy that has just moved
    may be redirected to another node to make room.

    `leaves`: a predicate that selects the copies to move. By default, all copies move.
    `tiers`: groups of preferred target nodes, tried in order. Within a group, the least loaded node is tried first.
    """
    result = EvacuationResult()
    for copy in sorted(filter(leaves, node.copies), key=_get_move_priority):
        if _has_surplus_replicas(selector, copy) and not copy.is_last_copy:
            _drop_copy(state, copy)
            result.dropped.append(copy)
            continue
        target = _find_preferred_node(tiers, selector, copy) or selector.select_node(copy)
        if target is None:
            result.stuck.append(copy)
        else:
            state.move_copy(copy, target)
            result.moved[copy] = target
    # The last started copy of a shard must leave, so it comes first. Others may stay.
    result.stuck.sort(key=lambda copy: not copy.is_last_copy)
    for _ in range(_PASSES_MAX):
        # A swap may free capacity for a copy that did not fit before.
        remaining = [copy for copy in result.stuck if not _retry_allocation(state, selector, result, copy)]
        if len(remaining) == len(result.stuck):
            break
        result.stuck = remaining
    return result


def _find_preferred_node(
    tiers: Sequence[Collection[AllocationNode]], selector: NodeSelector, copy: AllocationCopy
) -> AllocationNode | None:
    """Return a preferred node that accepts the shard copy, or None.

    The node groups in `tiers` are searched in order. In each group, at most `_TIER_MAX` nodes are tried, starting with
    the least loaded.
    """
    newest = selector.get_max_version_rank(copy) if copy.group.index.has_segment_replication else None
    for tier in tiers:
        for node in tier if len(tier) == 1 else nsmallest(_TIER_MAX, tier, key=_BY_LOAD):
            if (newest is None or node.rank <= newest) and selector.can_allocate(copy, node):
                return node
    return None


def _retry_allocation(
    state: AllocationState, selector: NodeSelector, result: EvacuationResult, copy: AllocationCopy
) -> bool:
    """Try again to allocate a stuck copy, swapping it with another if necessary. Return True on success."""
    target = selector.select_node(copy)
    if target is None:
        # Node selection assumes that nodes only gain copies, but a swap may have freed capacity.
        target = next((node for node in result.freed_nodes if selector.can_allocate(copy, node)), None)
    if target is None:
        return _try_swap(state, selector, result, copy)
    state.move_copy(copy, target)
    result.moved[copy] = target
    return True


def _get_move_priority(copy: AllocationCopy) -> tuple[bool, bool, int, str, int]:
    group = copy.group
    index = group.index
    free = not (
        index.copies_per_node_max
        or index.constraints.filters
        or index.constraints.tiers
        or index.constraints.mount_type
    )
    return free, group.primary is not copy, -copy.size_bytes, index.name, group.shard


def _has_surplus_replicas(selector: NodeSelector, copy: AllocationCopy) -> bool:
    """Return whether an auto-expanding index has more copies than it needs without this node (AutoExpandReplicas)."""
    bounds = copy.group.index.auto_expand_bounds
    if bounds is None:
        return False
    low, high = bounds
    nodes = selector.count_nodes_accepting_shards(copy.group.index.constraints)
    replicas = max(low, nodes - 1 if high is None else min(high, nodes - 1))
    return sum(other.node is not None for other in copy.group.copies) > replicas + 1


def _try_swap(state: AllocationState, selector: NodeSelector, result: EvacuationResult, copy: AllocationCopy) -> bool:
    """Try to make room for the copy by redirecting another one that left the same node. Return True on success."""
    source = copy.node
    assert source is not None, "it is on the node being drained"
    if state.exchanges_left <= 0:
        return False
    arrivals: dict[AllocationNode, list[AllocationCopy]] = {}
    for other, target in result.moved.items():
        arrivals.setdefault(target, []).append(other)
    for target in list(arrivals)[:_REPAIR_NODES_MAX]:
        if not selector.can_allocate_ignoring_capacity(copy, target):
            continue
        for other in arrivals[target][:_REPAIR_COPIES_MAX]:
            if state.exchanges_left <= 0:
                return False
            state.exchanges_left -= 1
            state.move_copy(other, source)
            if selector.can_allocate(copy, target):
                state.move_copy(copy, target)
                instead = selector.select_node(other)
                if instead is not None:
                    state.move_copy(other, instead)
                    result.moved[copy], result.moved[other] = target, instead
                    result.freed_nodes[target] = None
                    return True
                state.move_copy(copy, source)
            state.move_copy(other, target)
    return False


def _drop_copy(state: AllocationState, copy: AllocationCopy) -> None:
    """Unassign a copy that the engine will rebuild from another started copy of the shard."""
    if copy.is_primary:
        state.promote_replica(copy.group)
    state.move_copy(copy, None)


def simulate_node_stop(state: AllocationState, node: AllocationNode) -> tuple[int, int]:
    """Simulate stopping the node, leaving its shard copies on disk.

    Return the number of copies on the node, and the number of those that are the last started copy of their shard.
    """
    node.accepts_copies = node.present = False
    last_copies = 0
    for copy in node.copies:
        if copy.is_last_copy:
            last_copies += 1
        elif copy.is_primary:
            state.promote_replica(copy.group)
    return len(node.copies), last_copies


def simulate_disk_wipe(state: AllocationState, node: AllocationNode) -> None:
    """Erase the node's disk. The engine rebuilds the shards that have a started copy elsewhere."""
    for copy in [candidate for candidate in node.copies if not candidate.is_last_copy]:
        _drop_copy(state, copy)
    node.id = ""  # the node ID is stored in the data path


def simulate_node_rejoin(state: AllocationState, selector: NodeSelector, node: AllocationNode) -> list[AllocationCopy]:
    """Simulate the node rejoining with the target version, and return the shard copies that are then rebuilt.

    Rebalancing is disabled, so only unassigned copies are allocated.
    """
    node.rank, node.release, node.accepts_copies, node.present = state.target_rank, state.target, True, True
    joined, node.joining = node.joining, False
    if joined:
        state.count_zones()
    selector.reopen(node, joined=joined)
    rebuilt = []
    for copy in list(islice(state.unassigned, _UNPLACED_MAX)):
        # An unassigned primary cannot be rebuilt, because its data is on a node that is down.
        target = None if copy.is_primary else selector.select_node(copy)
        if target is not None:
            state.move_copy(copy, target)
            copy.started = True
            rebuilt.append(copy)
        else:  # move it to the end of the queue
            del state.unassigned[copy]
            state.unassigned[copy] = None
    return rebuilt
