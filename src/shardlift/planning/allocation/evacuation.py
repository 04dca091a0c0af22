"""Simulates how the engine moves shard copies while a node is evacuated, stops and rejoins."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from heapq import nsmallest
from itertools import islice
from operator import attrgetter

from shardlift.planning.allocation.chooser import Chooser
from shardlift.planning.allocation.state import Copy, Place, State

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
class Drained:
    """The result of one simulated evacuation.

    `moved`: the new node of each relocated copy.
    `stuck`: copies that cannot move.
    `dropped`: copies that the engine deletes, because their index now auto-expands to fewer nodes.
    `eased`: nodes on which a swap freed capacity.
    """

    moved: dict[Copy, Place] = field(default_factory=dict)
    stuck: list[Copy] = field(default_factory=list)
    dropped: list[Copy] = field(default_factory=list)
    eased: dict[Place, None] = field(default_factory=dict)


def drain(
    state: State,
    chooser: Chooser,
    place: Place,
    leaves: Callable[[Copy], bool] | None = None,
    *,
    tiers: Sequence[Collection[Place]] = (),
) -> Drained:
    """Move copies off a closed node: those selected by `leaves`, or all by default.

    The most constrained copies move first, then the largest. If no node has room for a copy, one that just moved may be
    sent to a third node instead. `tiers` lists groups of nodes to fill first, in order, each starting with its least
    loaded node.
    """
    drained = Drained()
    for copy in sorted(filter(leaves, place.copies), key=_urgency):
        if _expands_over_fewer(chooser, copy) and not copy.last:
            _lose(state, copy)
            drained.dropped.append(copy)
            continue
        target = _of(tiers, chooser, copy) or chooser.choose(copy)
        if target is None:
            drained.stuck.append(copy)
        else:
            state.put(copy, target)
            drained.moved[copy] = target
    # The last started copy of a shard must leave, so it comes first. Others may stay.
    drained.stuck.sort(key=lambda copy: not copy.last)
    for _ in range(_PASSES_MAX):
        # A swap may free capacity for a copy that did not fit before.
        left = [copy for copy in drained.stuck if not _placed(state, chooser, drained, copy)]
        if len(left) == len(drained.stuck):
            break
        drained.stuck = left
    return drained


def _of(tiers: Sequence[Collection[Place]], chooser: Chooser, copy: Copy) -> Place | None:
    """Return the least loaded node of the first tier that accepts the copy, trying at most `_TIER_MAX` per tier."""
    newest = chooser.newest_for(copy) if copy.group.index.segment else None
    for tier in tiers:
        for place in tier if len(tier) == 1 else nsmallest(_TIER_MAX, tier, key=_BY_LOAD):
            if (newest is None or place.rank <= newest) and chooser.legal(copy, place):
                return place
    return None


def _placed(state: State, chooser: Chooser, drained: Drained, copy: Copy) -> bool:
    """Try again to allocate a stuck copy, swapping it with another if necessary. Return True on success."""
    target = chooser.choose(copy)
    if target is None:
        # Node selection assumes that nodes only gain copies, but a swap may have freed capacity.
        target = next((place for place in drained.eased if chooser.legal(copy, place)), None)
    if target is None:
        return _exchanged(state, chooser, drained, copy)
    state.put(copy, target)
    drained.moved[copy] = target
    return True


def _urgency(copy: Copy) -> tuple[bool, bool, int, str, int]:
    group = copy.group
    index = group.index
    free = not (index.limit or index.constraints.filters or index.constraints.tiers or index.constraints.mounted)
    return free, group.primary is not copy, -copy.size_bytes, index.name, group.shard


def _expands_over_fewer(chooser: Chooser, copy: Copy) -> bool:
    """Return whether an auto-expanding index has more copies than it needs without this node (AutoExpandReplicas)."""
    bounds = copy.group.index.expands
    if bounds is None:
        return False
    low, high = bounds
    nodes = chooser.open_for(copy.group.index.constraints)
    replicas = max(low, nodes - 1 if high is None else min(high, nodes - 1))
    return sum(one.place is not None for one in copy.group.copies) > replicas + 1


def _exchanged(state: State, chooser: Chooser, drained: Drained, copy: Copy) -> bool:
    """Try to make room for the copy by redirecting another one that left the same node. Return True on success."""
    source = copy.place
    assert source is not None, "it is on the node being drained"
    if state.exchanges_left <= 0:
        return False
    came: dict[Place, list[Copy]] = {}
    for other, target in drained.moved.items():
        came.setdefault(target, []).append(other)
    for target in list(came)[:_REPAIR_NODES_MAX]:
        if not chooser.room_lacks(copy, target):
            continue
        for other in came[target][:_REPAIR_COPIES_MAX]:
            if state.exchanges_left <= 0:
                return False
            state.exchanges_left -= 1
            state.put(other, source)
            if chooser.legal(copy, target):
                state.put(copy, target)
                instead = chooser.choose(other)
                if instead is not None:
                    state.put(other, instead)
                    drained.moved[copy], drained.moved[other] = target, instead
                    drained.eased[target] = None
                    return True
                state.put(copy, source)
            state.put(other, target)
    return False


def _lose(state: State, copy: Copy) -> None:
    """Unassign a copy that the engine will rebuild from another started copy of the shard."""
    if copy.primary:
        state.promote(copy.group)
    state.put(copy, None)


def take_down(state: State, place: Place) -> tuple[int, int]:
    """Stop the node, leaving its copies on disk.

    Return their number, and how many are their shard's last started copy.
    """
    place.open = place.present = False
    alone = 0
    for copy in place.copies:
        if copy.last:
            alone += 1
        elif copy.primary:
            state.promote(copy.group)
    return len(place.copies), alone


def wipe(state: State, place: Place) -> None:
    """Erase the node's disk. The engine rebuilds the shards that have a started copy elsewhere."""
    for copy in [one for one in place.copies if not one.last]:
        _lose(state, copy)
    place.id = ""  # the node ID is stored in the data path


def bring_back(state: State, chooser: Chooser, place: Place) -> list[Copy]:
    """Rejoin the node with the target version, and return the copies that the engine then rebuilds.

    Rebalancing is disabled, so only unassigned copies are allocated.
    """
    place.rank, place.release, place.open, place.present = state.target_rank, state.target, True, True
    joined, place.joining = place.joining, False
    if joined:
        state.count_zones()
    chooser.reopened(place, joined=joined)
    made = []
    for copy in list(islice(state.unplaced, _UNPLACED_MAX)):
        # An unassigned primary cannot be rebuilt, because its data is on a node that is down.
        target = None if copy.primary else chooser.choose(copy)
        if target is not None:
            state.put(copy, target)
            copy.started = True
            made.append(copy)
        else:  # move it to the end of the queue
            del state.unplaced[copy]
            state.unplaced[copy] = None
    return made
