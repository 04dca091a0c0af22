"""May this copy go to that node? The engines' allocation deciders as pure functions.

Each has the engine's name, and returns the reason of its objection or None. Sources: the classes of the same names in
OpenSearch and Elasticsearch (`org.*.cluster.routing.allocation.decider`). Throttling and snapshots are not modelled:
they pass by themselves.
"""

from __future__ import annotations

from collections.abc import Callable

from shardlift.model import Decision
from shardlift.planning.allocation.state import Constraints, Copy, Index, Place, State

Objection = str | None
Decider = Callable[[State, Copy, Place], Objection]
CopyDecider = Callable[[State, Copy], Objection]
PlaceDecider = Callable[[State, Constraints, Place], Objection]

_SNAPSHOT_ROLES = frozenset({"search", "warm"})


# About a node and all indices with the same constraints. The answer stays the same as long as the node does.


def data_role(_state: State, constraints: Constraints, place: Place) -> Objection:
    """Only data nodes take copies. Indices that are mounted from a snapshot need special roles.

    OpenSearch mounts them on nodes with the role `search` (3.x: `warm`). Elasticsearch mounts partial ones on
    `data_frozen` nodes.
    """
    if constraints.mounted == "remote_snapshot":
        fits, needed = not place.roles.isdisjoint(_SNAPSHOT_ROLES), "search or warm"
    elif constraints.mounted == "partial":
        fits, needed = "data_frozen" in place.roles, "data_frozen"
    else:
        fits, needed = place.holds_data, "data"
    return None if fits else f"the node lacks the role {needed}"


def filter(_state: State, constraints: Constraints, place: Place) -> Objection:  # noqa: A001 - the engine's word
    """`require`, `include` and `exclude` of the cluster, then of the index."""
    for one in constraints.filters:
        objection = one.objection(place)
        if objection is not None:
            return objection
    return None


def data_tier(state: State, constraints: Constraints, place: Place) -> Objection:
    """Elasticsearch's data tiers: the first preferred tier that any node has, or the required tiers.

    A node counts for its tier while it is evacuated. The role `data` means all tiers.
    """
    for key, tiers in constraints.tiers:
        if key == "include._tier_preference":
            roles = [one.roles for one in state.places.values() if one.present]
            there = next((tier for tier in tiers if any(_in_tier(tier, own) for own in roles)), None)
            fits = there is not None and _in_tier(there, place.roles)
        else:
            some = all if key.startswith("require") else any
            fits = some(_in_tier(tier, place.roles) for tier in tiers)
        if not fits:
            return f"node does not match [index.routing.allocation.{key}] [{','.join(tiers)}]"
    return None


def _in_tier(tier: str, roles: frozenset[str]) -> bool:
    return "data" in roles or tier in roles


# About a copy, whatever the node.


def enable(_state: State, copy: Copy) -> Objection:
    """`allocation.enable` also applies to relocations. The setting of the index wins over that of the cluster."""
    value = copy.group.index.enable
    if value in {"none", "new_primaries"} or (value == "primaries" and not copy.primary):
        return f"allocations are restricted by [enable={value}]"
    return None


def closed_index(_state: State, copy: Copy) -> Objection:
    """The engine moves a closed index only if it was closed on 7.2 or later."""
    return "the index was closed before version 7.2" if copy.group.index.fixed else None


def replica_after_primary_active(_state: State, copy: Copy) -> Objection:
    """A replica is copied from its primary, so the primary must be assigned."""
    primary = copy.group.primary
    if primary is copy or (primary is not None and primary.place is not None):
        return None
    return "the primary of this replica is not active"


# About a copy and a node.


def same_shard(_state: State, copy: Copy, place: Place) -> Objection:
    """Two copies of a shard are never on one node."""
    for other in copy.group.copies:
        if other.place is place:
            return "a copy of this shard is already allocated to this node"
    return None


def node_version(_state: State, copy: Copy, place: Place) -> Objection:
    """A primary never moves to an older node, and a replica never to a node older than that of its primary.

    OpenSearch means to keep a segment-replicated primary off nodes that are newer than its replicas, but never does: it
    looks for the type of replication in the node's settings, where no setting of an index may be (OpenSearch #19236).
    """
    primary = copy.group.primary
    if primary is not copy:
        holder = None if primary is None else primary.place
        if holder is not None and place.rank < holder.rank:
            return f"target node [{_release(place)}] is older than the node [{_release(holder)}] of the primary"
        return None
    source = copy.place
    if source is not None and place.rank < source.rank:
        return f"cannot relocate the primary from [{_release(source)}] to the older [{_release(place)}]"
    return None


def _release(place: Place) -> str:
    return f"{'OpenSearch' if place.release[0] else 'Elasticsearch'} {place.release[1]}"


def awareness(state: State, copy: Copy, place: Place) -> Objection:
    """Nodes with the same value of an awareness attribute take at most ceil(copies / values) copies of a shard.

    All values of data nodes count, also of the evacuated one, and forced values. Newer releases exempt an index that
    expands to all nodes.
    """
    index = copy.group.index
    if state.exempts_expanded and index.expands is not None and index.expands[1] is None:
        return None
    for at, attribute in enumerate(state.attributes):
        value = place.location[at]
        if value is None:
            return f"node does not contain the awareness attribute [{attribute}]"
        most = -(-index.wanted // max(state.zones[at], 1))
        held = 1
        for other in copy.group.copies:
            if other is not copy and other.place is not None and other.place.location[at] == value:
                held += 1
        if held > most:
            return (
                f"there are [{index.wanted}] copies of this shard and [{state.zones[at]}] values of [{attribute}]: "
                f"at most [{most}] of them for [{value}]"
            )
    return None


def shards_limit(state: State, copy: Copy, place: Place) -> Objection:
    """`total_shards_per_node` of the index and of the cluster."""
    index = copy.group.index
    if index.limit and place.of_index.get(index.name, 0) >= index.limit:
        return (
            f"too many shards of this index on the node [index.routing.allocation.total_shards_per_node={index.limit}]"
        )
    if state.node_limit and len(place.copies) >= state.node_limit:
        return f"too many shards on the node [cluster.routing.allocation.total_shards_per_node={state.node_limit}]"
    return None


def disk_threshold(_state: State, copy: Copy, place: Place) -> Objection:
    """With the copy, the disk stays below the low watermark.

    The engine is less strict: it counts the low watermark without the copy. But then the node takes no further copy.
    """
    most = place.most_bytes
    if most is None or place.used_bytes + copy.size_bytes <= most:
        return None
    return (
        f"the disk would be above the low watermark: [{place.used_bytes}] bytes used and [{copy.size_bytes}] more, "
        f"[{most}] allowed"
    )


PLACE_DECIDERS: tuple[PlaceDecider, ...] = (data_role, filter, data_tier)
ANYWHERE: tuple[CopyDecider, ...] = (enable, closed_index, replica_after_primary_active)
PAIR_DECIDERS: tuple[Decider, ...] = (same_shard, node_version, awareness, shards_limit, disk_threshold)
# These objections end when other copies leave the node.
ROOM: tuple[Decider, ...] = (shards_limit, disk_threshold)


def suits(state: State, constraints: Constraints, place: Place) -> bool:
    """Whether indices with these constraints may ever use the node."""
    return all(decide(state, constraints, place) is None for decide in PLACE_DECIDERS)


def deciders_for(state: State, index: Index, *, located: bool) -> tuple[Decider, ...]:
    """Return the deciders about a copy and a node that can object to copies of this index, the cheapest first.

    `located`: the caller has already asked awareness about the whole location.
    """
    bounded = any(place.most_bytes is not None for place in state.places.values())
    return (
        same_shard,
        node_version,
        *((disk_threshold,) if bounded else ()),
        *((shards_limit,) if index.limit or state.node_limit else ()),
        *((awareness,) if state.attributes and not located else ()),
    )


def objections(state: State, copy: Copy, place: Place) -> tuple[Decision, ...]:
    """Return all objections to moving the copy to that node."""
    constraints = copy.group.index.constraints
    said = [(one.__name__, why) for one in PLACE_DECIDERS if (why := one(state, constraints, place)) is not None]
    said += [(one.__name__, why) for one in ANYWHERE if (why := one(state, copy)) is not None]
    said += [(one.__name__, why) for one in PAIR_DECIDERS if (why := one(state, copy, place)) is not None]
    return tuple(Decision(name, "NO", why, place.name) for name, why in said)
