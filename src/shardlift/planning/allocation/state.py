"""The cluster model in which the dry run moves shard copies. It is mutable, but deterministic and free of I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    ClusterSettings,
    Node,
    Observation,
    ObservedIndex,
    ObservedNode,
    ShardCopy,
    Version,
    get_forced_awareness_key,
)
from shardlift.planning.allocation.filters import (
    AllocationFilter,
    TierFilters,
    list_tier_settings,
    parse_allocation_filters,
    parse_tier_filters,
)
from shardlift.planning.allocation.limits import (
    compute_max_used_bytes,
    detect_zone_attribute,
    parse_limit_setting,
    parse_list_setting,
)
from shardlift.planning.roles import get_node_roles
from shardlift.planning.safety import is_last_copy_lost

Release = tuple[bool, Version]

_FIRST_WARM_ROLE = (True, Version(3, 0, 0))  # the role `search` then holds search replicas instead of mounted indices


@dataclass(slots=True, eq=False)
class AllocationNode:
    """A node in the allocation model.

    `accepts_copies`: whether it currently accepts copies.
    `present`: whether it is in the cluster.
    `rejoin_count`: the number of times it has rejoined.
    `joining`: whether it was missing from the cluster when observed.
    `rank`: the position of its version among all versions.
    `location`: its values for the awareness attributes.
    `max_bytes`: its maximum disk usage, or None if unlimited.
    `load`: a combined measure of copies and bytes, which is 2.0 for an average node.
    """

    number: int
    name: str
    id: str
    address: str
    roles: frozenset[str]
    attributes: Mapping[str, str]
    rank: int
    release: Release
    location: tuple[str | None, ...]
    total_bytes: int | None = None
    max_bytes: int | None = None
    used_bytes: int = 0
    peak_bytes: int = 0
    accepts_copies: bool = True
    present: bool = True
    joining: bool = False
    rejoin_count: int = 0
    holds_data: bool = field(init=False)
    is_dedicated_frozen: bool = field(init=False)
    mounts_snapshots: bool = field(init=False)
    load: float = 0.0
    copies: dict[AllocationCopy, None] = field(default_factory=dict)
    copies_by_index: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        data_roles = {role for role in self.roles if role == "data" or role.startswith("data_")}
        self.holds_data = bool(data_roles)
        self.is_dedicated_frozen = data_roles == {"data_frozen"}
        self.mounts_snapshots = "warm" in self.roles or ("search" in self.roles and self.release < _FIRST_WARM_ROLE)


@dataclass(frozen=True, slots=True, eq=False)
class Constraints:
    """The settings that restrict an index to certain nodes: filters, tiers and the snapshot mount type.

    Indices with equal settings share one instance, so instances compare by identity.
    """

    filters: tuple[AllocationFilter, ...]
    tiers: TierFilters
    mount_type: str

    @property
    def has_id_filter(self) -> bool:
        return any(allocation_filter.has_id_term for allocation_filter in self.filters)


@dataclass(slots=True, eq=False)
class AllocationIndex:
    """An index in the allocation model.

    `copies_per_node_max`: the maximum number of copies per node, or 0 for no limit.
    `enable`: which copies may be allocated.
    `auto_expand_bounds`: the bounds of `auto_expand_replicas`, if set. An upper bound of None means a copy on every
    node.
    """

    name: str
    constraints: Constraints
    copies_per_shard: int
    copies_per_node_max: int
    enable: str
    has_segment_replication: bool
    fixed: bool
    auto_expand_bounds: tuple[int, int | None] | None
    groups: list[ReplicationGroup] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class ReplicationGroup:
    """All copies of one shard."""

    index: AllocationIndex
    shard: int
    copies: list[AllocationCopy] = field(default_factory=list)
    primary: AllocationCopy | None = None


@dataclass(slots=True, eq=False)
class AllocationCopy:
    """A shard copy in the allocation model.

    `node` is None while it is unassigned. `started` means that it has all acknowledged writes.
    """

    group: ReplicationGroup
    size_bytes: int
    node: AllocationNode | None
    started: bool

    @property
    def is_primary(self) -> bool:
        return self.group.primary is self

    @property
    def is_last_copy(self) -> bool:
        """Whether the shard would have no started copy if all nodes that are closed to allocation stopped."""
        started_on = (copy.node for copy in self.group.copies if copy.started and copy.node is not None)
        return is_last_copy_lost(started_on, _is_stopping)


def _is_stopping(node: AllocationNode) -> bool:
    return not node.accepts_copies


@dataclass(slots=True, eq=False)
class AllocationState:
    """A cluster in the allocation model.

    `zones`: the number of values of each awareness attribute.
    `node_limit`: the maximum number of copies per node, or 0 for no limit.
    `target`: the version with which nodes rejoin.
    `unassigned`: the unassigned copies.
    `exchanges_left`: the remaining budget of attempts to swap two copies.
    `mean_copy_bytes`: the average size of a copy.
    `exempts_expanded`: whether awareness ignores indices that auto-expand to all nodes.
    """

    settings: ClusterSettings
    nodes: dict[str, AllocationNode]
    indices: dict[str, AllocationIndex]
    groups: dict[tuple[str, int], ReplicationGroup]
    attributes: tuple[str, ...]
    zone_attribute: str
    node_limit: int
    target: Release
    target_rank: int
    exempts_expanded: bool
    zones: tuple[int, ...] = ()
    per_copy: float = 0.0
    per_byte: float = 0.0
    mean_copy_bytes: int = 0
    unassigned: dict[AllocationCopy, None] = field(default_factory=dict)
    exchanges_left: int = 20_000

    def move_copy(self, copy: AllocationCopy, node: AllocationNode | None) -> None:
        """Move the copy to a node, or unassign it if `node` is None."""
        source = copy.node
        weight = self.per_copy + self.per_byte * copy.size_bytes
        if source is not None:
            del source.copies[copy]
            source.load -= weight
            source.used_bytes -= copy.size_bytes
            if copy.group.index.copies_per_node_max:
                source.copies_by_index[copy.group.index.name] -= 1
        elif node is not None:
            self.unassigned.pop(copy, None)
        copy.node = node
        if node is None:
            copy.started = False
            self.unassigned[copy] = None
            return
        node.copies[copy] = None
        node.load += weight
        node.used_bytes += copy.size_bytes
        if node.used_bytes > node.peak_bytes:  # noqa: PLR1730 - `max` would take a third of this function's time
            node.peak_bytes = node.used_bytes
        if copy.group.index.copies_per_node_max:
            node.copies_by_index[copy.group.index.name] = node.copies_by_index.get(copy.group.index.name, 0) + 1

    def is_node_full(self, node: AllocationNode) -> bool:
        """Return whether the node has no room for another copy of any size."""
        over = node.max_bytes is not None and node.used_bytes > node.max_bytes
        return over or 0 < self.node_limit <= len(node.copies)

    def promote_replica(self, group: ReplicationGroup) -> None:
        """Promote a started replica to primary, as the engine does when the primary's node stops.

        The copy on the newest version is chosen, or with segment replication, the copy on the oldest.
        """
        primary = group.primary
        others = [
            replica
            for replica in group.copies
            if replica is not primary and replica.started and replica.node is not None
        ]
        living = [
            (replica.node.rank, -at, replica)
            for at, replica in enumerate(others)
            if replica.node and replica.node.present
        ]
        if living:
            chosen = min if group.index.has_segment_replication else max
            group.primary = chosen(living, key=lambda item: item[:2])[2]

    def change_zone(self, node: AllocationNode, zone: str) -> None:
        """Assign a stopped node to the zone in which it will rejoin."""
        self.set_attributes(node, {**node.attributes, self.zone_attribute: zone})
        node.joining = True

    def set_attributes(self, node: AllocationNode, attributes: Mapping[str, str]) -> None:
        """Replace the attributes of a node that is not running."""
        node.attributes = attributes
        node.location = tuple(attributes.get(name) for name in self.attributes)

    def count_zones(self) -> None:
        """Count the values of each awareness attribute among the cluster's data nodes, including forced values."""
        data = [node for node in self.nodes.values() if node.present and (node.holds_data or node.mounts_snapshots)]
        self.zones = tuple(
            len(
                {node.attributes[name] for node in data if name in node.attributes}
                | set(parse_list_setting(self.settings.get_effective_value(get_forced_awareness_key(name))))
            )
            for name in self.attributes
        )


def build_allocation_state(observation: Observation, nodes: Sequence[Node], target: Release) -> AllocationState:
    """Build the allocation model from an observation. Known nodes that are down are marked as not present.

    A relocating copy is counted on its target. A copy of unknown size gets the size of another copy of its shard, or
    else the average size.
    """
    settings = observation.settings
    ranks = {release: at for at, release in enumerate(sorted({*(node.release for node in observation.nodes), target}))}
    attributes = parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES))
    zone = detect_zone_attribute(settings, observation.nodes, nodes)
    allocation_nodes: dict[str, AllocationNode] = {}
    for node in observation.nodes:
        allocation_nodes[node.name] = _build_present_node(
            len(allocation_nodes), node, ranks[node.release], attributes, settings
        )
        allocation_nodes[node.name].accepts_copies = node.name not in observation.shutdown_nodes
    for known in nodes:
        if known.name not in allocation_nodes:
            allocation_nodes[known.name] = _build_absent_node(
                len(allocation_nodes), known, ranks[target], target, attributes, zone=zone
            )
    state = AllocationState(
        settings=settings,
        nodes=allocation_nodes,
        indices={},
        groups={},
        attributes=attributes,
        zone_attribute=zone,
        node_limit=parse_limit_setting(
            settings.get_effective_value("cluster.routing.allocation.total_shards_per_node")
        ),
        target=target,
        target_rank=ranks[target],
        exempts_expanded=all(node.has_auto_expand_exemption for node in observation.nodes),
    )
    _add_indices(state, observation)
    _add_copies(state, observation.shards)
    state.count_zones()
    return state


def _build_present_node(
    number: int, node: ObservedNode, rank: int, attributes: tuple[str, ...], settings: ClusterSettings
) -> AllocationNode:
    used = node.disk_used_bytes
    return AllocationNode(
        number=number,
        name=node.name,
        id=node.id,
        address=node.address,
        roles=node.roles,
        attributes=node.attributes,
        rank=rank,
        release=node.release,
        location=tuple(node.attributes.get(name) for name in attributes),
        total_bytes=node.disk_total_bytes,
        # Without disk statistics the engine applies no limit. The disk_room rule reports that.
        max_bytes=None
        if used is None or node.is_dedicated_frozen_node or node.is_dedicated_search_node
        else compute_max_used_bytes(settings, node.disk_total_bytes),
        used_bytes=used or 0,
        peak_bytes=used or 0,
    )


def _build_absent_node(
    number: int, node: Node, rank: int, release: Release, attributes: tuple[str, ...], *, zone: str
) -> AllocationNode:
    known = {zone: node.zone} if node.zone else {}
    return AllocationNode(
        number=number,
        name=node.name,
        id="",
        address=node.address,
        roles=get_node_roles(node, None),
        attributes=known,
        rank=rank,
        release=release,
        location=tuple(known.get(name) for name in attributes),
        accepts_copies=False,
        present=False,
        joining=True,
    )


def _add_indices(state: AllocationState, observation: Observation) -> None:
    settings = state.settings
    keys = {*settings.persistent, *settings.transient, *settings.defaults}
    effective = {
        key: settings.get_effective_value(key) or "" for key in keys if key.startswith("cluster.routing.allocation.")
    }
    filters = parse_allocation_filters(effective, "cluster")
    enable = effective.get("cluster.routing.allocation.enable") or "all"
    tier_keys = list_tier_settings(observation.nodes)
    cluster_tiers = parse_tier_filters(effective, tier_keys)
    known: dict[_ConstraintsKey, Constraints] = {}
    for index in observation.indices:
        state.indices[index.name] = _build_index(
            index,
            _get_constraints(index, filters, known, cluster_tiers + parse_tier_filters(index.settings, tier_keys)),
            enable,
        )
    for copy in observation.shards:
        if copy.index not in state.indices:
            bare = ObservedIndex(
                copy.index, None, None, 1, len(observation.groups[copy.group]) - 1, closed=False, settings={}
            )
            state.indices[copy.index] = _build_index(
                bare, _get_constraints(bare, filters, known, cluster_tiers), enable
            )


def _build_index(observed: ObservedIndex, constraints: Constraints, enable: str) -> AllocationIndex:
    allocation = "index.routing.allocation."
    return AllocationIndex(
        name=observed.name,
        constraints=constraints,
        copies_per_shard=observed.replicas + 1,
        copies_per_node_max=parse_limit_setting(observed.settings.get(f"{allocation}total_shards_per_node")),
        enable=(observed.settings.get(f"{allocation}enable") or enable).lower(),
        has_segment_replication=observed.has_segment_replication,
        fixed=observed.closed and observed.settings.get("index.verified_before_close") != "true",
        auto_expand_bounds=_parse_auto_expand(observed),
    )


_ConstraintsKey = tuple[tuple[AllocationFilter, ...], TierFilters, str]


def _get_constraints(
    index: ObservedIndex,
    cluster: tuple[AllocationFilter, ...],
    known: dict[_ConstraintsKey, Constraints],
    tiers: TierFilters,
) -> Constraints:
    mounted = index.settings.get("index.store.type", "") if index.is_searchable_snapshot else ""
    if mounted == "snapshot":
        mounted = "partial" if index.settings.get("index.store.snapshot.partial") == "true" else ""
    index_filters = parse_allocation_filters(index.settings, "index") if index.settings else ()
    sort = (cluster + index_filters, tiers, mounted)
    return known.setdefault(sort, Constraints(*sort))


def _parse_auto_expand(index: ObservedIndex) -> tuple[int, int | None] | None:
    low, dash, high = index.settings.get("index.auto_expand_replicas", "false").partition("-")
    if not index.has_auto_expand_replicas or not dash or not low.isdecimal():
        return None
    return int(low), int(high) if high.isdecimal() else None


def _add_copies(state: AllocationState, shards: tuple[ShardCopy, ...]) -> None:
    known = [copy.size_bytes for copy in shards if copy.size_bytes is not None]
    mean = sum(known) // len(known) if known else 0
    largest = _get_largest_copy_sizes(shards) if len(known) < len(shards) else {}
    data = sum(node.holds_data for node in state.nodes.values()) or 1
    total = sum(known) + mean * (len(shards) - len(known))
    state.mean_copy_bytes = mean
    state.per_copy = data / len(shards) if shards else 0.0
    state.per_byte = data / total if total else 0.0
    for observed in shards:
        key = observed.group
        group = state.groups.get(key)
        if group is None:
            group = state.groups[key] = ReplicationGroup(state.indices[observed.index], observed.shard)
            group.index.groups.append(group)
        size = largest.get(key, mean) if observed.size_bytes is None else observed.size_bytes
        copy = AllocationCopy(group, size, None, started=False)
        group.copies.append(copy)
        if observed.primary:
            group.primary = copy
        _place_copy(state, copy, observed)


def _get_largest_copy_sizes(shards: tuple[ShardCopy, ...]) -> dict[tuple[str, int], int]:
    """Return the largest known copy size for each shard."""
    largest: dict[tuple[str, int], int] = {}
    for observed in shards:
        if observed.size_bytes is not None:
            largest[observed.group] = max(largest.get(observed.group, 0), observed.size_bytes)
    return largest


def _place_copy(state: AllocationState, copy: AllocationCopy, observed: ShardCopy) -> None:
    """Assign the shard copy to its observed node, or to its target node if it is relocating.

    Only a relocating copy adds to the node's disk usage, because the observed usage already includes all other copies.
    """
    node = state.nodes.get(observed.relocating_to or observed.node or "")
    if node is None:
        state.unassigned[copy] = None
        return
    arrived = observed.relocating_to is None
    used = node.used_bytes
    peak = node.peak_bytes
    state.move_copy(copy, node)
    copy.started = observed.is_serving
    if arrived:
        node.used_bytes = used
        node.peak_bytes = peak
