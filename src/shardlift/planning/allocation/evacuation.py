"""Simulates how the engine moves shard copies while a node is evacuated, stops and rejoins."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from heapq import nsmallest
from itertools import islice
from operator import attrgetter

from shardlift.planning.allocation.chooser import Chooser
from shardlift.planning.allocation.state import Copy, Place, State

# How many nodes, and on each how many copies that have just come to it, are tried to make room for one without a place.
_REPAIR_NODES_MAX = 32
_REPAIR_COPIES_MAX = 16
_PASSES_MAX = 8
# How many nodes of a tier are tried for a copy.
_TIER_MAX = 32
# Copies without a node that are tried each time a node comes back.
_UNPLACED_MAX = 500
_BY_LOAD = attrgetter("load", "number")


@dataclass(slots=True)
class Drained:
    """The result of one simulated evacuation.

    `moved`: copies, each with its new node. `stuck`: copies that cannot move. `eased`: nodes that got room again.

    `dropped`: copies that the engine deletes, since the index expands over fewer nodes now.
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
    """Find a new node for each copy that `leaves` the node, by default for all. The node must be closed already.

    Copies with few possible nodes come first, then large ones. If no node has room for a copy, another copy that just
    moved may go to a third node instead. `tiers`: groups of nodes to fill first, in this order, each from its least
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
        # An exchange may leave room for a copy that had none before.
        left = [copy for copy in drained.stuck if not _placed(state, chooser, drained, copy)]
        if len(left) == len(drained.stuck):
            break
        drained.stuck = left
    return drained


def _of(tiers: Sequence[Collection[Place]], chooser: Chooser, copy: Copy) -> Place | None:
    """The least loaded node of the first tier that may take the copy; with many nodes, of the first few."""
    newest = chooser.newest_for(copy) if copy.group.index.segment else None
    for tier in tiers:
        for place in tier if len(tier) == 1 else nsmallest(_TIER_MAX, tier, key=_BY_LOAD):
            if (newest is None or place.rank <= newest) and chooser.legal(copy, place):
                return place
    return None


def _placed(state: State, chooser: Chooser, drained: Drained, copy: Copy) -> bool:
    """Whether there is a place for the copy now, by an exchange if need be."""
    target = chooser.choose(copy)
    if target is None:
        # The chooser assumes that nodes only fill up, but an exchange may have left room.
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
    """Whether the engine wants fewer copies than there are, with the node excluded (AutoExpandReplicas)."""
    bounds = copy.group.index.expands
    if bounds is None:
        return False
    low, high = bounds
    nodes = chooser.open_for(copy.group.index.constraints)
    replicas = max(low, nodes - 1 if high is None else min(high, nodes - 1))
    return sum(one.place is not None for one in copy.group.copies) > replicas + 1


def _exchanged(state: State, chooser: Chooser, drained: Drained, copy: Copy) -> bool:
    """Whether the copy has a place after all, with a copy that came to it from the same node sent elsewhere."""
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
    """Remove the copy. Another one of its shard is started, and the engine will rebuild this one."""
    if copy.primary:
        state.promote(copy.group)
    state.put(copy, None)


def take_down(state: State, place: Place) -> tuple[int, int]:
    """Stop the node, with its copies on its disk. Return their number, and how many are the last started ones."""
    place.open = place.present = False
    alone = 0
    for copy in place.copies:
        if copy.last:
            alone += 1
        elif copy.primary:
            state.promote(copy.group)
    return len(place.copies), alone


def wipe(state: State, place: Place) -> None:
    """Empty the disk of the node. The engine rebuilds the copies that are started elsewhere."""
    for copy in [one for one in place.copies if not one.last]:
        _lose(state, copy)
    place.id = ""  # it lived in the data path


def bring_back(state: State, chooser: Chooser, place: Place) -> list[Copy]:
    """Return the node to the cluster with the target release. Return the copies that the engine then rebuilds.

    Rebalancing is off, so only unassigned copies move.
    """
    place.rank, place.release, place.open, place.present = state.target_rank, state.target, True, True
    joined, place.joining = place.joining, False
    if joined:
        state.count_zones()
    chooser.reopened(place, joined=joined)
    made = []
    for copy in list(islice(state.unplaced, _UNPLACED_MAX)):
        # Nothing rebuilds an unassigned primary: its data is on the node that is away.
        target = None if copy.primary else chooser.choose(copy)
        if target is not None:
            state.put(copy, target)
            copy.started = True
            made.append(copy)
        else:  # to the end of the line
            del state.unplaced[copy]
            state.unplaced[copy] = None
    return made
