"""Prediction of the shard copies that would stay unassigned after their node stops and rejoins.

A started copy can remain on a node where the engine would not allocate it, as long as no other node accepts it. When
the node stops, the engine promotes another copy. The local copy returns as a replica and must pass all deciders, even
though its files are present (ReplicaShardAllocator). Only a last copy returns as the primary, which the engine forces
onto its node (PrimaryShardAllocator).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from shardlift.model import ClusterSettings, Decision, Observation, Version
from shardlift.model.disk import get_high_watermark_headroom
from shardlift.planning.allocation.deciders import (
    Decider,
    awareness,
    data_tier,
    enable,
    filter,  # noqa: A004 - the engine's word
    is_eligible_node,
    node_version,
    same_shard,
    shards_limit,
)
from shardlift.planning.allocation.state import (
    AllocationCopy,
    AllocationNode,
    AllocationState,
    Constraints,
    Release,
    build_allocation_state,
)

# The first Elasticsearch version known to estimate a replica's size from its primary (ExpectedShardSizeEstimator).
_SIZE_OF_PRIMARY = Version(8, 19, 0)


@dataclass(frozen=True, slots=True)
class PlannedRejoin:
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
class UnassignableCopy:
    """A shard copy that no node accepts. `own_node_decision` is the reason why its own node rejects it."""

    index: str
    shard: int
    own_node_decision: Decision


def find_unassignable_copies(
    observation: Observation,
    settings: ClusterSettings,
    target: Release,
    rejoins: Iterable[PlannedRejoin],
    skipped: Collection[str] = (),
) -> Iterator[UnassignableCopy]:
    """Simulate restarting the nodes one at a time, and yield the copies that stay unassigned.

    `settings`: the cluster settings in effect after a stop.
    `target`: the version with which nodes rejoin.
    `skipped`: the names of deciders to skip.
    """
    present = [entry for entry in rejoins if entry.name in observation.members]
    bare = build_allocation_state(replace(observation, settings=settings, shards=()), (), target)
    deciders: dict[str, Decider] = {"enable": _check_allocation_enabled, "shards_limit": shards_limit}
    # While nodes change zones or versions, a replica may have to wait for a later node.
    if bare.attributes and not any(entry.zone for entry in present):
        deciders["awareness"] = awareness
    if len({node.release for node in observation.nodes}) > 1 and all(
        observation.members[entry.name].release >= target for entry in present
    ):
        deciders["node_version"] = node_version
    deciders = {name: decide for name, decide in deciders.items() if name not in skipped}
    if not _needs_simulation(bare, observation, present, deciders):
        return
    simulation = _RestartSimulation(
        build_allocation_state(replace(observation, settings=settings), (), target), deciders
    )
    for rejoin in present:
        yield from simulation.restart_node(rejoin)


def _needs_simulation(
    bare: AllocationState, observation: Observation, rejoins: list[PlannedRejoin], deciders: Collection[str]
) -> bool:
    """Return whether any node might reject one of its current shard copies when it rejoins.

    This quick check avoids the full simulation, which takes seconds on a large cluster. `bare` is an allocation state
    that contains no shard copies.
    """
    if (
        observation.health.relocating
        or "node_version" in deciders
        or ("awareness" in deciders and _has_awareness_violation(bare, observation))
    ):
        return True
    for rejoin in rejoins:
        node = bare.nodes[rejoin.name]
        copies = observation.get_node_copies(rejoin.name)
        _apply_node_changes(bare, node, rejoin)
        counts = Counter(copy.index for copy in copies)
        if 0 < bare.node_limit < len(copies) or not counts.keys() <= bare.indices.keys():
            return True
        indices = [bare.indices[name] for name in counts]
        if any(
            0 < index.copies_per_node_max < counts[index.name] or (index.enable != "all" and "enable" in deciders)
            for index in indices
        ):
            return True
        if any(_check_constraints(bare, constraints, node) for constraints in {index.constraints for index in indices}):
            return True
        free = None if node.total_bytes is None else get_high_watermark_headroom(bare.settings, node.total_bytes)
        largest = max((copy.size_bytes or 0 for copy in copies), default=0)
        if free is not None and node.used_bytes + largest + free > (node.total_bytes or 0):
            return True
    return False


def _has_awareness_violation(bare: AllocationState, observation: Observation) -> bool:
    """Return whether a copy is on a node without an awareness attribute, or a zone holds too many copies of a shard."""
    where = {name: node.location for name, node in bare.nodes.items()}
    spreads = {tuple([where.get(copy.node or "") for copy in group]) for group in observation.groups.values()}
    for spread in spreads:
        for at, zones in enumerate(bare.zones):
            zone_counts = Counter(location[at] for location in spread if location is not None)
            if None in zone_counts or max(zone_counts.values(), default=0) > -(-len(spread) // max(zones, 1)):
                return True
    return False


def _apply_node_changes(state: AllocationState, node: AllocationNode, rejoin: PlannedRejoin) -> None:
    if rejoin.zone:
        state.change_zone(node, rejoin.zone)
    if rejoin.address:
        node.address = f"{rejoin.address}:{node.address.rpartition(':')[2]}"
    if rejoin.wiped:
        node.id = ""


def _check_allocation_enabled(state: AllocationState, copy: AllocationCopy, _place: AllocationNode) -> str | None:
    return enable(state, copy)


class _RestartSimulation:
    def __init__(self, state: AllocationState, deciders: Mapping[str, Decider]) -> None:
        self._state = state
        self._deciders = deciders
        self._eligible: dict[Constraints, list[AllocationNode]] = {}

    def restart_node(self, rejoin: PlannedRejoin) -> Iterator[UnassignableCopy]:
        state = self._state
        node = self._state.nodes[rejoin.name]
        # The copy's files already count as used space, but the engine adds its size again. A node above the low
        # watermark is reported by the disk_watermarks rule.
        above = node.max_bytes is not None and node.used_bytes > node.max_bytes
        used_bytes = None if rejoin.emptied or rejoin.wiped or above else node.used_bytes
        last, replicas = self._stop_node(node)
        _apply_node_changes(state, node, rejoin)
        if rejoin.zone or rejoin.address or rejoin.wiped:
            self._eligible.clear()
        unsuited = {
            constraints: _check_constraints(state, constraints, node)
            for constraints in {copy.group.index.constraints for copy in replicas}
        }
        for copy in replicas:
            objection = unsuited[copy.group.index.constraints] or self._find_negative_decision(copy, node, used_bytes)
            target = node if objection is None else self._find_other_node(copy, node)
            if target is not None:
                _start_copy(state, copy, target)
            elif objection is not None:
                yield UnassignableCopy(copy.group.index.name, copy.group.shard, replace(objection, node=node.name))
        for copy in last:
            _start_copy(state, copy, node)

    def _stop_node(self, node: AllocationNode) -> tuple[list[AllocationCopy], list[AllocationCopy]]:
        """Unassign the node's shard copies, and return them as `(last started copies, replicas)`.

        The last started copy of a shard is returned separately, because it is either relocated before the node stops or
        forced back onto the node afterward.
        """
        was_open, node.accepts_copies = node.accepts_copies, False
        last: list[AllocationCopy] = []
        replicas: list[AllocationCopy] = []
        for copy in [
            candidate for candidate in node.copies if candidate.started and not _is_optional_replica(candidate)
        ]:
            is_last_copy = copy.is_last_copy
            (last if is_last_copy else replicas).append(copy)
            if copy.is_primary and not is_last_copy:
                self._state.promote_replica(copy.group)
            self._state.move_copy(copy, None)
        node.accepts_copies = was_open
        return last, replicas

    def _find_other_node(self, copy: AllocationCopy, own: AllocationNode) -> AllocationNode | None:
        state = self._state
        constraints = copy.group.index.constraints
        if constraints not in self._eligible:
            self._eligible[constraints] = [
                node
                for node in state.nodes.values()
                if node.accepts_copies and is_eligible_node(state, constraints, node)
            ]
        free = (
            node for node in self._eligible[constraints] if node is not own and same_shard(state, copy, node) is None
        )
        return next((node for node in free if self._find_negative_decision(copy, node, node.used_bytes) is None), None)

    def _find_negative_decision(
        self, copy: AllocationCopy, node: AllocationNode, used_bytes: int | None
    ) -> Decision | None:
        for name, decide in self._deciders.items():
            if (reason := decide(self._state, copy, node)) is not None:
                return Decision(name, "NO", reason)
        reason = None if used_bytes is None else _check_watermarks(self._state, copy, node, used_bytes)
        return None if reason is None else Decision("disk_threshold", "NO", reason)


def _check_constraints(state: AllocationState, constraints: Constraints, node: AllocationNode) -> Decision | None:
    results = ((decide.__name__, decide(state, constraints, node)) for decide in (filter, data_tier))
    return next((Decision(name, "NO", reason) for name, reason in results if reason is not None), None)


def _is_optional_replica(copy: AllocationCopy) -> bool:
    """Return whether `auto_expand_replicas` allows the engine to drop the copy."""
    bounds = copy.group.index.auto_expand_bounds
    return bounds is not None and copy.group.index.copies_per_shard - 1 > bounds[0]


def _start_copy(state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> None:
    state.move_copy(copy, node)
    copy.started = True


def _check_watermarks(
    state: AllocationState, copy: AllocationCopy, node: AllocationNode, used_bytes: int
) -> str | None:
    """Return the reason why the node lacks disk space for the shard copy, or None.

    Like the engine, this compares the current usage with the low watermark, and the usage after adding the copy with
    the high watermark.
    """
    if node.max_bytes is None or node.total_bytes is None or copy.group.index.constraints.mount_type:
        return None
    if used_bytes > node.max_bytes:
        return "the disk is above the low watermark"
    if not _is_size_known(copy, node):
        return None
    free = get_high_watermark_headroom(state.settings, node.total_bytes)
    if free is None or used_bytes + copy.size_bytes <= node.total_bytes - free:
        return None
    return (
        f"the disk would be above the high watermark: [{used_bytes}] bytes used and [{copy.size_bytes}] more, "
        f"[{node.total_bytes - free}] allowed"
    )


def _is_size_known(copy: AllocationCopy, node: AllocationNode) -> bool:
    """Return whether the engine knows the size of the unassigned replica. If not, the engine assumes zero."""
    opensearch, version = node.release
    other_replica = any(other.started and not other.is_primary for other in copy.group.copies)
    return other_replica or (not opensearch and version >= _SIZE_OF_PRIMARY)
