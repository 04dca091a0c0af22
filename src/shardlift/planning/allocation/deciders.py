"""The engines' shard allocation deciders, as pure functions.

Each is named as in the engine, and returns the reason for its objection or None. Sources: the classes of the same names
in OpenSearch and Elasticsearch (`org.*.cluster.routing.allocation.decider`). Throttling and snapshots are not modeled,
because their objections are temporary.
"""

from collections.abc import Callable

from shardlift.model import Decision
from shardlift.planning.allocation.state import (
    AllocationCopy,
    AllocationIndex,
    AllocationNode,
    AllocationState,
    Constraints,
)

Objection = str | None
Decider = Callable[[AllocationState, AllocationCopy, AllocationNode], Objection]
CopyDecider = Callable[[AllocationState, AllocationCopy], Objection]
NodeDecider = Callable[[AllocationState, Constraints, AllocationNode], Objection]


# Deciders for a node and a set of index constraints. The result changes only if the node does.


def data_role(_state: AllocationState, constraints: Constraints, node: AllocationNode) -> Objection:
    """Require a data role, or the special role that an index mounted from a snapshot needs.

    OpenSearch mounts snapshots on nodes with the `search` role (3.x: `warm`). Elasticsearch mounts partial ones on
    `data_frozen` nodes, and a dedicated frozen node holds nothing else (DedicatedFrozenNodeAllocationDecider).
    """
    if constraints.mount_type == "remote_snapshot":
        fits, needed = node.mounts_snapshots, "search or warm"
    elif constraints.mount_type == "partial":
        fits, needed = "data_frozen" in node.roles, "data_frozen"
    elif node.is_dedicated_frozen:
        return "a dedicated frozen node holds only partially mounted indices"
    else:
        fits, needed = node.holds_data, "data"
    return None if fits else f"the node lacks the role {needed}"


def filter(_state: AllocationState, constraints: Constraints, node: AllocationNode) -> Objection:  # noqa: A001 - the engine's name
    """Apply the cluster's `require`, `include` and `exclude` filters, then the index's."""
    for allocation_filter in constraints.filters:
        objection = allocation_filter.find_mismatch_reason(node)
        if objection is not None:
            return objection
    return None


def data_tier(state: AllocationState, constraints: Constraints, node: AllocationNode) -> Objection:
    """Reject a node outside the index's Elasticsearch data tier.

    The node must be in the first preferred tier that exists in the cluster, and must pass the tier filters. A
    tier still exists while its node is being evacuated. The `data` role covers all tiers.
    """
    for key, tiers in constraints.tiers:
        if key.endswith("._tier_preference"):
            roles = [other.roles for other in state.nodes.values() if other.present]
            available_tier = next(
                (tier for tier in tiers if any(_is_in_tier(tier, node_roles) for node_roles in roles)), None
            )
            fits = available_tier is not None and _is_in_tier(available_tier, node.roles)
        elif ".exclude." in key:
            fits = not any(_is_in_tier(tier, node.roles) for tier in tiers)
        else:
            quantifier = all if ".require." in key else any
            fits = quantifier(_is_in_tier(tier, node.roles) for tier in tiers)
        if not fits:
            return f"node {'matches' if '.exclude.' in key else 'does not match'} [{key}] [{','.join(tiers)}]"
    return None


def _is_in_tier(tier: str, roles: frozenset[str]) -> bool:
    return "data" in roles or tier in roles


# Deciders that depend only on the copy.


def enable(_state: AllocationState, copy: AllocationCopy) -> Objection:
    """Apply `allocation.enable`, which also restricts relocations. The index setting overrides the cluster setting."""
    value = copy.group.index.enable
    if value in {"none", "new_primaries"} or (value == "primaries" and not copy.is_primary):
        return f"allocations are restricted by [enable={value}]"
    return None


def closed_index(_state: AllocationState, copy: AllocationCopy) -> Objection:
    """Reject a copy of an index that was closed before version 7.2, which the engine cannot move."""
    return "the index was closed before version 7.2" if copy.group.index.fixed else None


def replica_after_primary_active(_state: AllocationState, copy: AllocationCopy) -> Objection:
    """Reject a replica whose primary is unassigned, because a replica recovers from its primary."""
    primary = copy.group.primary
    if primary is copy or (primary is not None and primary.node is not None):
        return None
    return "the primary of this replica is not active"


# Deciders for a copy and a node.


def same_shard(_state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> Objection:
    """Reject a node that already holds a copy of the shard."""
    for other in copy.group.copies:
        if other.node is node:
            return "a copy of this shard is already allocated to this node"
    return None


def node_version(_state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> Objection:
    """Reject a node that runs an older version than the node that holds the primary.

    OpenSearch intends to keep a segment-replicated primary off nodes that are newer than its replicas, but never does:
    it reads the replication type from the node settings, which cannot contain index settings (OpenSearch #19236).
    """
    primary = copy.group.primary
    if primary is not copy:
        holder = None if primary is None else primary.node
        if holder is not None and node.rank < holder.rank:
            return (
                f"target node [{_format_release(node)}] is older than the node "
                f"[{_format_release(holder)}] of the primary"
            )
        return None
    source = copy.node
    if source is not None and node.rank < source.rank:
        return f"cannot relocate the primary from [{_format_release(source)}] to the older [{_format_release(node)}]"
    return None


def _format_release(node: AllocationNode) -> str:
    return f"{'OpenSearch' if node.release[0] else 'Elasticsearch'} {node.release[1]}"


def awareness(state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> Objection:
    """Allow at most ceil(copies / values) copies of a shard per value of an awareness attribute.

    The values of all data nodes count, including the evacuated node, as do forced values. Newer releases exempt an
    index that auto-expands to all nodes.
    """
    index = copy.group.index
    if state.exempts_expanded and index.auto_expand_bounds is not None and index.auto_expand_bounds[1] is None:
        return None
    for at, attribute in enumerate(state.attributes):
        value = node.location[at]
        if value is None:
            return f"node does not contain the awareness attribute [{attribute}]"
        most = -(-index.copies_per_shard // max(state.zones[at], 1))
        zone_copies = 1
        for other in copy.group.copies:
            if other is not copy and other.node is not None and other.node.location[at] == value:
                zone_copies += 1
        if zone_copies > most:
            return (
                f"there are [{index.copies_per_shard}] copies of this shard and [{state.zones[at]}] "
                f"values of [{attribute}]: at most [{most}] of them for [{value}]"
            )
    return None


def shards_limit(state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> Objection:
    """Enforce the index-level and cluster-level `total_shards_per_node` limits."""
    index = copy.group.index
    limit = index.copies_per_node_max
    if limit and node.copies_by_index.get(index.name, 0) >= limit:
        return f"too many shards of this index on the node [index.routing.allocation.total_shards_per_node={limit}]"
    if state.node_limit and len(node.copies) >= state.node_limit:
        return f"too many shards on the node [cluster.routing.allocation.total_shards_per_node={state.node_limit}]"
    return None


def disk_threshold(_state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> Objection:
    """Reject a node whose disk would exceed the low watermark after receiving the copy.

    This is stricter than the engine, which checks the low watermark before adding the copy. The engine can therefore
    push a node over the watermark, after which the node accepts no more copies.
    """
    most = node.max_bytes
    if most is None or node.used_bytes + copy.size_bytes <= most:
        return None
    return (
        f"the disk would be above the low watermark: [{node.used_bytes}] bytes used and [{copy.size_bytes}] more, "
        f"[{most}] allowed"
    )


NODE_DECIDERS: tuple[NodeDecider, ...] = (data_role, filter, data_tier)
COPY_DECIDERS: tuple[CopyDecider, ...] = (enable, closed_index, replica_after_primary_active)
PAIR_DECIDERS: tuple[Decider, ...] = (same_shard, node_version, awareness, shards_limit, disk_threshold)
# These objections end when other copies leave the node.
CAPACITY_DECIDERS: tuple[Decider, ...] = (shards_limit, disk_threshold)


def is_eligible_node(state: AllocationState, constraints: Constraints, node: AllocationNode) -> bool:
    """Return whether the node satisfies an index's role, filter and tier constraints."""
    return all(decide(state, constraints, node) is None for decide in NODE_DECIDERS)


def select_deciders(state: AllocationState, index: AllocationIndex, *, located: bool) -> tuple[Decider, ...]:
    """Return the deciders to run for each pair of a node and a copy of this index, cheapest first.

    Set `located` to omit the awareness decider if the caller has already checked the node's location (its awareness
    attribute values).
    """
    bounded = any(node.max_bytes is not None for node in state.nodes.values())
    return (
        same_shard,
        node_version,
        *((disk_threshold,) if bounded else ()),
        *((shards_limit,) if index.copies_per_node_max or state.node_limit else ()),
        *((awareness,) if state.attributes and not located else ()),
    )


def list_objections(state: AllocationState, copy: AllocationCopy, node: AllocationNode) -> tuple[Decision, ...]:
    """Return a decision for each decider that rejects moving the shard copy to the node."""
    constraints = copy.group.index.constraints
    objections = [
        (decider.__name__, reason)
        for decider in NODE_DECIDERS
        if (reason := decider(state, constraints, node)) is not None
    ]
    objections += [
        (decider.__name__, reason) for decider in COPY_DECIDERS if (reason := decider(state, copy)) is not None
    ]
    objections += [
        (decider.__name__, reason) for decider in PAIR_DECIDERS if (reason := decider(state, copy, node)) is not None
    ]
    return tuple(Decision(name, "NO", reason, node.name) for name, reason in objections)
