"""Estimation of the shard relocations that the engine performs after the last node is done."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from shardlift.model import REBALANCE, ClusterSettings, FinalBalancing
from shardlift.planning.allocation.chooser import Chooser
from shardlift.planning.allocation.deciders import awareness
from shardlift.planning.allocation.state import Copy, Place, State

_AT_ONCE, _AT_ONCE_DEFAULT = "cluster.routing.allocation.cluster_concurrent_rebalance", 2

# The engines' balancers accept a difference of one copy.
_UNEVEN = 2
# The limit on simulated moves. It affects only the ETA, and with 1,000 nodes each move costs several milliseconds.
_BALANCED_MAX = 2_000
# The estimate may be up to twice the actual duration.
_ERROR_MAX = 2


@dataclass(frozen=True, slots=True)
class _Moved:
    """The source node, target node and size of one shard transfer."""

    source: Place
    target: Place
    size_bytes: int


def final_balancing(state: State, settings: ClusterSettings, *, aware: bool) -> FinalBalancing:
    """Estimate what the engine moves once Shardlift has restored the cluster settings.

    If the plan enables zone awareness (`aware`), copies that share a zone are separated first. The engine then balances
    the number of copies, `cluster_concurrent_rebalance` at a time.

    `state` is the state after the last node, and is modified in place. `settings` are the restored settings.
    """
    if aware:
        state.attributes = (state.zone_attribute,)
        for place in state.places.values():
            place.location = (place.attributes.get(state.zone_attribute),)
        state.count_zones()
    chooser = Chooser(state)
    parted = list(_part(state, chooser)) if aware else []
    evened = list(_even_out(state, chooser)) if settings.effective(REBALANCE) != "none" else []
    count, at_once = len(parted) + len(evened), int(settings.effective(_AT_ONCE) or _AT_ONCE_DEFAULT)
    # -1 is no limit.
    rounds = math.ceil(count / at_once) if at_once > 0 else min(count, 1)
    return FinalBalancing(_busiest(parted) + _busiest(evened), rounds)


def worth_waiting(takes_s: float, limit_s: float) -> bool:
    """Return whether rebalancing can plausibly finish within the timeout.

    If not, the task would wait and still end with shards relocating.
    """
    return takes_s <= _ERROR_MAX * limit_s


def _busiest(moves: Iterable[_Moved]) -> int:
    """Return the bytes that the busiest node sends or receives. A peer recovery always reads from the primary."""
    sent: Counter[str] = Counter()
    received: Counter[str] = Counter()
    for moved in moves:
        sent[moved.source.name] += moved.size_bytes
        received[moved.target.name] += moved.size_bytes
    return max((*sent.values(), *received.values()), default=0)


def _part(state: State, chooser: Chooser) -> Iterator[_Moved]:
    """Move each copy that violates zone awareness to the least loaded node that accepts it."""
    for group in state.groups.values():
        for copy in group.copies:
            if copy.place is None or awareness(state, copy, copy.place) is None:
                continue
            target = chooser.choose(copy)
            if target is not None:
                yield _moved(state, copy, target)


def _even_out(state: State, chooser: Chooser) -> Iterator[_Moved]:
    """Move copies from the fullest node to the emptiest, as long as the deciders allow it."""
    light = [place for place in state.places.values() if place.present and place.holds_data]
    counts = {place: len(place.copies) for place in light}
    for _ in range(_BALANCED_MAX):
        if not light:
            return
        target = min(light, key=counts.__getitem__)
        copy = _spare_copy(chooser, counts, target)
        if copy is None:
            light.remove(target)
        else:
            assert copy.place is not None, "it was found on a node"
            counts[copy.place] -= 1
            counts[target] += 1
            yield _moved(state, copy, target)


def _spare_copy(chooser: Chooser, counts: dict[Place, int], target: Place) -> Copy | None:
    for place in sorted(counts, key=counts.__getitem__, reverse=True):
        if counts[place] - counts[target] < _UNEVEN:
            return None
        found = next((copy for copy in place.copies if chooser.legal(copy, target)), None)
        if found is not None:
            return found
    return None


def _moved(state: State, copy: Copy, target: Place) -> _Moved:
    primary = copy.group.primary
    source = (primary.place if primary is not None else None) or copy.place
    assert source is not None, "it has a place"
    state.put(copy, target)
    return _Moved(source, target, copy.size_bytes)
