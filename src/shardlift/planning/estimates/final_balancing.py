"""Estimation of the shard relocations that the engine performs after the last node is done."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from shardlift.model import REBALANCE, ClusterSettings, FinalBalancing
from shardlift.planning.allocation.deciders import awareness
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import AllocationCopy, AllocationNode, AllocationState

_CONCURRENCY_SETTING = "cluster.routing.allocation.cluster_concurrent_rebalance"
_DEFAULT_CONCURRENCY = 2

# The engines' balancers accept a difference of one copy.
_IMBALANCE_MIN = 2
# The limit on simulated moves. It affects only the ETA, and with 1,000 nodes each move costs several milliseconds.
_MOVES_MAX = 2_000
# The estimate may be up to twice the actual duration.
_ERROR_MAX = 2


@dataclass(frozen=True, slots=True)
class _Transfer:
    """The source node, target node and size of one shard transfer."""

    source: AllocationNode
    target: AllocationNode
    size_bytes: int


def estimate_final_rebalancing(state: AllocationState, settings: ClusterSettings, *, aware: bool) -> FinalBalancing:
    """Estimate the shard relocations that start once Shardlift has restored the cluster settings.

    If the plan enables zone awareness (`aware`), the engine first separates copies of a shard that share a zone. It
    then balances the number of copies per node, running up to `cluster_concurrent_rebalance` relocations at a time.

    `state` is the allocation state after the last node, and is modified in place. `settings` are the restored settings.
    """
    if aware:
        state.attributes = (state.zone_attribute,)
        for node in state.nodes.values():
            node.location = (node.attributes.get(state.zone_attribute),)
        state.count_zones()
    selector = NodeSelector(state)
    separated = list(_spread_across_zones(state, selector)) if aware else []
    balanced = list(_balance_copy_counts(state, selector)) if settings.get_effective_value(REBALANCE) != "none" else []
    count = len(separated) + len(balanced)
    concurrency = int(settings.get_effective_value(_CONCURRENCY_SETTING) or _DEFAULT_CONCURRENCY)
    # -1 is no limit.
    rounds = math.ceil(count / concurrency) if concurrency > 0 else min(count, 1)
    return FinalBalancing(_get_busiest_node_bytes(separated) + _get_busiest_node_bytes(balanced), rounds)


def should_wait_for_rebalancing(duration_s: float, limit_s: float) -> bool:
    """Return whether rebalancing can plausibly finish within the timeout.

    Otherwise waiting is pointless, because shards would still be relocating when the task ends.
    """
    return duration_s <= _ERROR_MAX * limit_s


def _get_busiest_node_bytes(moves: Iterable[_Transfer]) -> int:
    """Return the bytes that the busiest node sends or receives. A peer recovery always reads from the primary."""
    sent: Counter[str] = Counter()
    received: Counter[str] = Counter()
    for moved in moves:
        sent[moved.source.name] += moved.size_bytes
        received[moved.target.name] += moved.size_bytes
    return max((*sent.values(), *received.values()), default=0)


def _spread_across_zones(state: AllocationState, selector: NodeSelector) -> Iterator[_Transfer]:
    """Move each copy that violates zone awareness to the least loaded node that accepts it."""
    for group in state.groups.values():
        for copy in group.copies:
            if copy.node is None or awareness(state, copy, copy.node) is None:
                continue
            target = selector.select_node(copy)
            if target is not None:
                yield _transfer_copy(state, copy, target)


def _balance_copy_counts(state: AllocationState, selector: NodeSelector) -> Iterator[_Transfer]:
    """Move copies from the node with the most copies to the one with the fewest, as long as the deciders allow it."""
    light = [node for node in state.nodes.values() if node.present and node.holds_data]
    counts = {node: len(node.copies) for node in light}
    for _ in range(_MOVES_MAX):
        if not light:
            return
        target = min(light, key=counts.__getitem__)
        copy = _find_movable_copy(selector, counts, target)
        if copy is None:
            light.remove(target)
        else:
            assert copy.node is not None, "it was found on a node"
            counts[copy.node] -= 1
            counts[target] += 1
            yield _transfer_copy(state, copy, target)


def _find_movable_copy(
    selector: NodeSelector, counts: dict[AllocationNode, int], target: AllocationNode
) -> AllocationCopy | None:
    for node in sorted(counts, key=counts.__getitem__, reverse=True):
        if counts[node] - counts[target] < _IMBALANCE_MIN:
            return None
        movable = next((copy for copy in node.copies if selector.can_allocate(copy, target)), None)
        if movable is not None:
            return movable
    return None


def _transfer_copy(state: AllocationState, copy: AllocationCopy, target: AllocationNode) -> _Transfer:
    primary = copy.group.primary
    source = (primary.node if primary is not None else None) or copy.node
    assert source is not None, "the copy is assigned to a node"
    state.move_copy(copy, target)
    return _Transfer(source, target, copy.size_bytes)
