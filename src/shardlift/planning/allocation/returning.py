"""Prediction of the shard copies that would stay unassigned after their node stops and rejoins.

A started copy can remain on a node where the engine would not allocate it, as long as no other node accepts it. When
the node stops, the engine promotes another copy. The local copy returns as a replica and must pass all deciders, even
though its files are present (ReplicaShardAllocator). Only a last copy returns as the primary, which the engine forces
onto its node (PrimaryShardAllocator).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from shardlift.model import ClusterSettings, Decision, Observation, Version
from shardlift.model.disk import free_at_high
from shardlift.planning.allocation.deciders import (
    Decider,
    awareness,
    data_tier,
    enable,
    filter,  # noqa: A004 - the engine's word
    node_version,
    same_shard,
    shards_limit,
    suits,
)
from shardlift.planning.allocation.state import Constraints, Copy, Place, Release, State, build_state

# The first Elasticsearch version known to estimate a replica's size from its primary (ExpectedShardSizeEstimator).
_SIZE_OF_PRIMARY = Version(8, 19, 0)


@dataclass(frozen=True, slots=True)
class Rejoin:
    """The changes to a node between its stop and its rejoin.

    `emptied`: the node is evacuated first.
    `wiped`: the node gets an empty disk, and therefore a new ID.
    `zone`, `address`: the new values; empty if unchanged or unknown.
    """

    name: str
    emptied: bool = False
    wiped: bool = False
    zone: str = ""
    address: str = ""


@dataclass(frozen=True, slots=True)
class Unassignable:
    """A shard copy that no node accepts. `objection` is the reason why its own node rejects it."""

    index: str
    shard: int
    objection: Decision


def unassignable(
    seen: Observation,
    settings: ClusterSettings,
    target: Release,
    rejoins: Iterable[Rejoin],
    unasked: Collection[str] = (),
) -> Iterator[Unassignable]:
    """Simulate restarting the nodes one at a time, and yield the copies that stay unassigned.

    `settings`: the cluster settings in effect after a stop.
    `target`: the version with which nodes rejoin.
    `unasked`: the names of deciders to skip.
    """
    present = [one for one in rejoins if one.name in seen.members]
    bare = build_state(replace(seen, settings=settings, shards=()), (), target)
    deciders: dict[str, Decider] = {"enable": _enable, "shards_limit": shards_limit}
    # While nodes change zones or versions, a replica may have to wait for a later node.
    if bare.attributes and not any(one.zone for one in present):
        deciders["awareness"] = awareness
    if len({node.release for node in seen.nodes}) > 1 and all(
        seen.members[one.name].release >= target for one in present
    ):
        deciders["node_version"] = node_version
    deciders = {name: decide for name, decide in deciders.items() if name not in unasked}
    if not _in_doubt(bare, seen, present, deciders):
        return
    walk = _Walk(build_state(replace(seen, settings=settings), (), target), deciders)
    for rejoin in present:
        yield from walk.stop_and_return(rejoin)


def _in_doubt(bare: State, seen: Observation, rejoins: list[Rejoin], asked: Collection[str]) -> bool:
    """Return whether any copy might be rejected by its own node.

    This quick check avoids the full simulation, which takes seconds on a large cluster. `bare` is the state without
    copies.
    """
    if seen.health.relocating or "node_version" in asked or ("awareness" in asked and _crowded(bare, seen)):
        return True
    for rejoin in rejoins:
        place, copies = bare.places[rejoin.name], seen.copies_on(rejoin.name)
        _change(bare, place, rejoin)
        counts = Counter(copy.index for copy in copies)
        if 0 < bare.node_limit < len(copies) or not counts.keys() <= bare.indices.keys():
            return True
        indices = [bare.indices[name] for name in counts]
        if any(0 < one.limit < counts[one.name] or (one.enable != "all" and "enable" in asked) for one in indices):
            return True
        if any(_unsuited(bare, constraints, place) for constraints in {one.constraints for one in indices}):
            return True
        free = None if place.total_bytes is None else free_at_high(bare.settings, place.total_bytes)
        largest = max((copy.size_bytes or 0 for copy in copies), default=0)
        if free is not None and place.used_bytes + largest + free > (place.total_bytes or 0):
            return True
    return False


def _crowded(bare: State, seen: Observation) -> bool:
    """Return whether a copy is on a node without an awareness attribute, or a zone holds too many copies of a shard."""
    where = {name: place.location for name, place in bare.places.items()}
    spreads = {tuple([where.get(copy.node or "") for copy in group]) for group in seen.groups.values()}
    for spread in spreads:
        for at, zones in enumerate(bare.zones):
            held = Counter(location[at] for location in spread if location is not None)
            if None in held or max(held.values(), default=0) > -(-len(spread) // max(zones, 1)):
                return True
    return False


def _change(state: State, place: Place, rejoin: Rejoin) -> None:
    if rejoin.zone:
        state.relocate(place, rejoin.zone)
    if rejoin.address:
        place.address = f"{rejoin.address}:{place.address.rpartition(':')[2]}"
    if rejoin.wiped:
        place.id = ""


def _enable(state: State, copy: Copy, _place: Place) -> str | None:
    return enable(state, copy)


class _Walk:
    def __init__(self, state: State, deciders: Mapping[str, Decider]) -> None:
        self._state, self._deciders = state, deciders
        self._suited: dict[Constraints, list[Place]] = {}

    def stop_and_return(self, rejoin: Rejoin) -> Iterator[Unassignable]:
        state, place = self._state, self._state.places[rejoin.name]
        # The copy's files already count as used space, but the engine adds its size again. A node above the low
        # watermark is reported by the disk_watermarks rule.
        above = place.most_bytes is not None and place.used_bytes > place.most_bytes
        used_bytes = None if rejoin.emptied or rejoin.wiped or above else place.used_bytes
        last, replicas = self._stop(place)
        _change(state, place, rejoin)
        if rejoin.zone or rejoin.address or rejoin.wiped:
            self._suited.clear()
        unsuited = {
            constraints: _unsuited(state, constraints, place)
            for constraints in {copy.group.index.constraints for copy in replicas}
        }
        for copy in replicas:
            objection = unsuited[copy.group.index.constraints] or self._objection(copy, place, used_bytes)
            target = place if objection is None else self._elsewhere(copy, place)
            if target is not None:
                _start(state, copy, target)
            elif objection is not None:
                yield Unassignable(copy.group.index.name, copy.group.shard, replace(objection, node=place.name))
        for copy in last:
            _start(state, copy, place)

    def _stop(self, place: Place) -> tuple[list[Copy], list[Copy]]:
        """Unassign the node's copies, and return them as (last copies, replicas).

        A last copy is either relocated first or forced back onto the node.
        """
        was_open, place.open = place.open, False
        last: list[Copy] = []
        replicas: list[Copy] = []
        for copy in [one for one in place.copies if one.started and not _optional(one)]:
            alone = copy.last
            (last if alone else replicas).append(copy)
            if copy.primary and not alone:
                self._state.promote(copy.group)
            self._state.put(copy, None)
        place.open = was_open
        return last, replicas

    def _elsewhere(self, copy: Copy, own: Place) -> Place | None:
        state, constraints = self._state, copy.group.index.constraints
        if constraints not in self._suited:
            self._suited[constraints] = [
                one for one in state.places.values() if one.open and suits(state, constraints, one)
            ]
        free = (one for one in self._suited[constraints] if one is not own and same_shard(state, copy, one) is None)
        return next((one for one in free if self._objection(copy, one, one.used_bytes) is None), None)

    def _objection(self, copy: Copy, place: Place, used_bytes: int | None) -> Decision | None:
        for name, decide in self._deciders.items():
            if (why := decide(self._state, copy, place)) is not None:
                return Decision(name, "NO", why)
        why = None if used_bytes is None else _watermarks(self._state, copy, place, used_bytes)
        return None if why is None else Decision("disk_threshold", "NO", why)


def _unsuited(state: State, constraints: Constraints, place: Place) -> Decision | None:
    said = ((decide.__name__, decide(state, constraints, place)) for decide in (filter, data_tier))
    return next((Decision(name, "NO", why) for name, why in said if why is not None), None)


def _optional(copy: Copy) -> bool:
    """Return whether `auto_expand_replicas` allows the engine to drop the copy."""
    bounds = copy.group.index.expands
    return bounds is not None and copy.group.index.wanted - 1 > bounds[0]


def _start(state: State, copy: Copy, place: Place) -> None:
    state.put(copy, place)
    copy.started = True


def _watermarks(state: State, copy: Copy, place: Place, used_bytes: int) -> str | None:
    """Check disk space as the engine does: the low watermark without the copy, and the high watermark with it."""
    if place.most_bytes is None or place.total_bytes is None or copy.group.index.constraints.mounted:
        return None
    if used_bytes > place.most_bytes:
        return "the disk is above the low watermark"
    if not _size_is_known(copy, place):
        return None
    free = free_at_high(state.settings, place.total_bytes)
    if free is None or used_bytes + copy.size_bytes <= place.total_bytes - free:
        return None
    return (
        f"the disk would be above the high watermark: [{used_bytes}] bytes used and [{copy.size_bytes}] more, "
        f"[{place.total_bytes - free}] allowed"
    )


def _size_is_known(copy: Copy, place: Place) -> bool:
    """Return whether the engine knows the size of the unassigned replica. If not, the engine assumes zero."""
    opensearch, version = place.release
    other_replica = any(one.started and not one.primary for one in copy.group.copies)
    return other_replica or (not opensearch and version >= _SIZE_OF_PRIMARY)
