"""Rules about disk watermarks and the space needed for relocated shard copies."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace

from shardlift.messages.formatting import format_size, pluralize
from shardlift.model import (
    WATERMARK_LOW,
    ClusterSettings,
    EngineKind,
    Finding,
    Observation,
    ObservedNode,
    Severity,
    ShardCopy,
    Strategy,
    Version,
    get_forced_awareness_key,
    get_low_watermark,
    get_low_watermark_headroom,
    is_disk_threshold_enabled,
)
from shardlift.model.disk import Watermark, get_flood_stage_headroom, get_high_watermark_headroom, is_above_watermark
from shardlift.model.observation import Disk
from shardlift.planning.allocation.eligibility import find_eligible_nodes
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.roles import get_expected_data_nodes, get_tier_rank
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule
from shardlift.planning.rules.zones import get_settings_during_move

# CSS requires 20% of the disk to stay free while the other nodes hold one node's data. This is also below the engines'
# low watermark of 85%.
_DISK_USED_MAX = 0.80
# From these releases on, a single data node above the high watermark gets no new index. Elasticsearch applies the
# watermarks to it, and OpenSearch sets cluster.blocks.create_index.
_FIRST_ENFORCED_ALONE = {EngineKind.ELASTICSEARCH: Version(8, 0, 0), EngineKind.OPENSEARCH: Version(2, 6, 0)}
_MAKE_ROOM = (
    "enlarge the disk; or, if it is large enough, raise the watermarks as persistent settings; or delete "
    "unneeded indices"
)


@dataclass(slots=True)
class _DiskPool:
    """The combined disk space, in bytes, of nodes that can exchange data.

    `most_free` lists the two nodes with the most free space on one disk.
    """

    total: int = 0
    used: int = 0
    most_free: tuple[tuple[int, str], ...] = ()
    names: set[str] = field(default_factory=set)

    def add(self, node: ObservedNode) -> None:
        self.names.add(node.name)
        self.total += node.disk_total_bytes or 0
        self.used += node.disk_used_bytes or 0
        free = node.roomiest_disk.available_bytes if node.roomiest_disk else 0
        self.most_free = tuple(sorted((*self.most_free, (free, node.name)), reverse=True)[:2])


@rule(
    RuleStage.PLAN,
    mode=RestartMode.ROLLING,
    verified_if=lambda rule_input: rule_input.discards_data or bool(rule_input.new_hosts),
)
def empty_disk_room(rule_input: RuleInput) -> Iterator[Finding]:
    """A node that rejoins with an empty data directory has enough disk space for its shard copies.

    With `--no-migrate-data`, its old data is kept until all shards have recovered, so both must fit. The rule does not
    apply if the disk size is unknown.
    """
    if not (rule_input.discards_data or rule_input.new_hosts):
        return
    members = rule_input.observation.members
    for node in rule_input.nodes_to_stop:
        host, member = rule_input.new_hosts.get(node.name), members.get(node.name)
        needed = sum(copy.size_bytes or 0 for copy in rule_input.observation.get_node_copies(node.name))
        free = host.free_bytes if host is not None else member.disk_available_bytes if member is not None else None
        if free is None or free >= needed:
            continue
        yield blocks(
            node.name,
            reason="there is not enough disk space for this node's shard copies"
            if host is not None
            else "there is not enough disk space for both this node's old data and its new shard copies",
            evidence=(
                f"{format_size(needed)} are needed, "
                f"and {format_size(free)} are free on {host.name if host else 'its disk'}"
            ),
            remedy="choose a host with a larger disk" if host else "evacuate it first: omit --no-migrate-data",
        )


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, verified_if=lambda rule_input: rule_input.discards_data)
def dead_node_is_down(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if a node that is replaced with `--no-migrate-data` is still in the cluster.

    The node rejoins empty, and its shards have one copy fewer until the engine has rebuilt them.
    """
    for node in rule_input.nodes_to_stop if rule_input.discards_data else ():
        if copies := sum(copy.is_serving for copy in rule_input.observation.get_node_copies(node.name)):
            yield warns(
                node.name,
                reason="the node is still in the cluster, and would rejoin without its data",
                evidence=f"it holds {pluralize(copies, 'shard copy', 'shard copies')}, which would be rebuilt from "
                "other nodes",
                remedy="evacuate it first: omit --no-migrate-data",
            )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.ROLLING)
def disk_room(rule_input: RuleInput) -> Iterator[Finding]:
    """The other nodes of the tier stay below 80% disk usage with the data of an evacuated node.

    For each index, only the nodes that match its tier and allocation filters count. The largest shard must fit on one
    of them. With forced awareness, only the node's zone counts. CSS has the same limit; at 85%, the evacuation would
    stall. The rule blocks `drain`, warns for `in_place` and `auto`, and does not apply to `surge`.
    """
    if rule_input.strategy is Strategy.SURGE:
        return
    report = blocks if rule_input.strategy is Strategy.DRAIN else warns
    data = [node for node in rule_input.observation.nodes if node.is_data_node and not node.is_dedicated_frozen_node]
    unknown = next((node for node in data if node.disk_used_bytes is None), None)
    if unknown is not None:
        yield report(
            unknown.name,
            reason="the node's disk usage is unknown",
            evidence="GET _nodes/stats/fs reports no values for it",
            remedy="check its log and make its data path readable, so that GET _cat/allocation shows its disk",
        )
        return
    pools = _DiskPools(rule_input, data)
    stopping = {node.name for node in rule_input.nodes_to_stop}
    for node in data:
        if node.name not in stopping:
            continue
        problems = (_find_space_problem(node, sizes, pool) for pool, sizes in pools.iter_destinations(node))
        problem = next(filter(None, problems), None)
        if problem is not None:
            yield report(
                node.name,
                reason="the other nodes do not have enough disk space for this node's data",
                evidence=problem,
                remedy=f"add a data node{rule_input.suggest_strategy(Strategy.IN_PLACE)}, or delete unneeded indices",
            )


class _DiskPools:
    """The groups of nodes that can receive a node's shard copies."""

    def __init__(self, rule_input: RuleInput, data: Iterable[ObservedNode]) -> None:
        self._observation = rule_input.observation
        self._data = {node.name: node for node in data}
        self._all = frozenset(self._data)
        self._eligible = find_eligible_nodes(self._observation)
        self._cached = _list_cached_indices(self._observation)
        self._attribute = rule_input.zone_attribute
        key = get_forced_awareness_key(self._attribute)
        self._forced = parse_list_setting(get_settings_during_move(rule_input).get_effective_value(key))
        self._pools: dict[tuple[frozenset[str], str | None], _DiskPool] = {}

    def iter_destinations(self, node: ObservedNode) -> Iterator[tuple[_DiskPool, list[int | None]]]:
        """Yield each pool with the sizes of the node's copies that must move into it, and then all of them together."""
        sizes: dict[frozenset[str], list[int | None]] = {}
        copies = self._observation.get_node_copies(node.name)
        largest = max((copy.size_bytes for copy in copies if copy.size_bytes is not None), default=None)
        for copy in copies:
            names = self._eligible.get(copy.index, self._all)
            if copy.index not in self._cached and self._has_free_node(copy, names):
                sizes.setdefault(names, []).append(_estimate_copy_bytes(self._observation, copy, largest))
        for names, own in sizes.items():
            yield self._get_pool(names, node), own
        if len(sizes) > 1:
            yield self._get_pool(frozenset().union(*sizes), node), [size for own in sizes.values() for size in own]

    def _has_free_node(self, copy: ShardCopy, names: frozenset[str]) -> bool:
        group = self._observation.groups[copy.group]
        return len(names) > len(group) or not names <= {other.node for other in group}

    def _get_pool(self, names: frozenset[str], source: ObservedNode) -> _DiskPool:
        zone = source.attributes.get(self._attribute)
        key = names, zone if zone in self._forced else None
        if key not in self._pools:
            pool = self._pools[key] = _DiskPool()
            for node in (self._data[name] for name in names & self._all):
                if key[1] in {None, node.attributes.get(self._attribute)}:
                    pool.add(node)
        return self._pools[key]


def _list_cached_indices(observation: Observation) -> frozenset[str]:
    """Return the mounted indices that use only a node's cache, whatever size they report."""
    return frozenset(
        index.name
        for index in observation.indices
        if index.settings.get("index.store.type") == "remote_snapshot"
        or index.settings.get("index.store.snapshot.partial") == "true"
    )


def _find_space_problem(node: ObservedNode, sizes: list[int | None], pool: _DiskPool) -> str | None:
    known = [size for size in sizes if size is not None]
    # A size is unknown only if the node reports none. Its disk usage is then the only upper bound.
    need = sum(known) if len(known) == len(sizes) else max(node.disk_used_bytes or 0, sum(known))
    total, used = pool.total, pool.used + need
    if node.name in pool.names:
        total, used = total - (node.disk_total_bytes or 0), used - (node.disk_used_bytes or 0)
    if not total:
        return None  # the dry run finds out whether the only node of a tier can be evacuated
    if used / total > _DISK_USED_MAX:
        return f"{used / total:.0%} of {format_size(total)} would be used, the limit is {_DISK_USED_MAX:.0%}"
    largest = max(known, default=0)
    room = next((free for free, name in pool.most_free if name != node.name), 0)
    if largest <= room:
        return None
    return f"its largest shard is {format_size(largest)}, and no other node has more than {format_size(room)} free"


def _estimate_copy_bytes(observation: Observation, copy: ShardCopy, default: int | None) -> int | None:
    """Return the copy's size in bytes. One that is new or has just moved reports none, so use its shard's largest."""
    if copy.size_bytes is not None:
        return copy.size_bytes
    return max(
        (other.size_bytes for other in observation.groups[copy.group] if other.size_bytes is not None), default=default
    )


@rule(RuleStage.PLAN | RuleStage.NODE)
def disk_watermarks(rule_input: RuleInput) -> Iterator[Finding]:
    """No data node is above the low watermark.

    Such a node accepts no replicas, not even those that it held before its restart. After an evacuation, the other
    nodes may be that full for a while. Before a stop, they therefore only cause a warning, and the node itself blocks
    only if it keeps its data. With `--downtime`, transient watermarks are ignored, because the restart clears them. The
    rule then blocks if a replica could not be reassigned, or if the node would exceed the flood stage. On a single data
    node, it blocks above the high watermark if the target version starts to enforce that watermark there. It
    warns if the disk already prevents writes or new indices, because Kibana and Dashboards then cannot start after an
    upgrade. A node in a tier that the task does not touch only causes a warning. Of several data paths, the fullest
    decides about writes, and the one with the most free space about replicas.
    """
    settings = rule_input.observation.settings
    settings = replace(settings, transient={}) if rule_input.downtime else settings
    if not is_disk_threshold_enabled(settings):
        return
    for node in rule_input.observation.nodes:
        if not node.is_data_node or node.is_dedicated_frozen_node:
            continue
        existing = _find_existing_disk_problem(rule_input, node, settings)
        if existing is not None:
            yield existing
        disk = node.roomiest_disk
        needed = None if disk is None else get_low_watermark_headroom(settings, disk.total_bytes)
        if disk is not None and needed is not None and disk.available_bytes > needed:
            continue
        if rule_input.downtime:
            after = _check_disk_after_restart(rule_input, node, settings)
            yield from (finding for finding in after if existing is None or finding.severity is Severity.BLOCK)
            continue
        yield (blocks if _must_accept_replicas(rule_input, node.name) else warns)(
            node.name,
            reason="the disk is above the low watermark, so the node accepts no replicas"
            if needed is not None
            else "the disk usage is unknown, so the node may not accept replicas",
            evidence=f"{_format_free_space(disk)}, {WATERMARK_LOW} is {get_low_watermark(settings)}",
            remedy=f"add a data node; or, if the disk is large enough, raise {WATERMARK_LOW} and the higher "
            "watermarks; or delete unneeded indices",
        )


def _must_accept_replicas(rule_input: RuleInput, name: str) -> bool:
    """Return whether the task depends on this node's disk. It does not if it stops only nodes of other tiers."""
    if rule_input.node is not None:
        return rule_input.node.name == name and rule_input.strategy.keeps_data
    find_member = rule_input.observation.find_node
    tiers = {node.name: get_tier_rank(node, find_member(node.name)) for node in rule_input.cluster.nodes}
    return name not in tiers or any(tiers[node.name] == tiers[name] for node in rule_input.nodes_to_stop)


def _is_above_watermark(node: ObservedNode, watermark: Watermark, settings: ClusterSettings) -> bool:
    """Return whether the watermark has its effect. One full disk blocks writes, but any other can take a new shard."""
    above = [is_above_watermark(disk, watermark, settings) for disk in node.disks]
    return any(above) and (watermark is get_flood_stage_headroom or all(above))


def _find_existing_disk_problem(rule_input: RuleInput, node: ObservedNode, after: ClusterSettings) -> Finding | None:
    """Return a warning if the node's disk usage already prevents writes or index creation.

    The problem must exist under both the current settings and those in effect after the task (`after`).
    """

    def is_above_watermark_before_and_after(data_node: ObservedNode, watermark: Watermark) -> bool:
        return _is_above_watermark(data_node, watermark, rule_input.observation.settings) and _is_above_watermark(
            data_node, watermark, after
        )

    def is_index_creation_blocked() -> bool:
        data = [
            data_node
            for data_node in rule_input.observation.nodes
            if data_node.is_data_node and not data_node.is_dedicated_frozen_node
        ]
        enforced = len(data) > 1 or node.version >= _FIRST_ENFORCED_ALONE[node.engine]
        return enforced and all(
            is_above_watermark_before_and_after(data_node, get_high_watermark_headroom) for data_node in data
        )

    if rule_input.node is not None:
        return None
    if is_above_watermark_before_and_after(node, get_flood_stage_headroom):
        reason = "the disk is above the flood stage, so the indices on this node reject writes"
    elif is_above_watermark_before_and_after(node, get_high_watermark_headroom) and is_index_creation_blocked():
        reason = "all data nodes are above the high watermark, so no index can be created"
    else:
        return None
    return warns(
        node.name,
        reason=f"{reason}; applications such as Kibana and Dashboards may fail to start",
        evidence=_format_free_space(node.fullest_disk),
        remedy=_MAKE_ROOM,
    )


def _check_disk_after_restart(
    rule_input: RuleInput, node: ObservedNode, settings: ClusterSettings
) -> Iterator[Finding]:
    """Yield findings about a full-cluster restart of a node whose disk usage is unknown or above the low watermark."""
    observation = rule_input.observation
    disk = node.fullest_disk
    is_only_data_node = len(get_expected_data_nodes(rule_input)) == 1

    def is_node_above_watermark(watermark: Watermark, in_force: ClusterSettings = settings) -> bool:
        return _is_above_watermark(node, watermark, in_force)

    replicated = any(
        sum(other.is_serving for other in observation.groups[copy.group]) > 1
        for copy in observation.get_node_copies(node.name)
    )
    report: Callable[..., Finding]
    if is_node_above_watermark(get_flood_stage_headroom) and not is_node_above_watermark(
        get_flood_stage_headroom, observation.settings
    ):
        report = blocks
        reason = "after the restart, the disk would be above the flood stage, which blocks all writes"
    elif is_node_above_watermark(get_low_watermark_headroom) and replicated:
        report, reason = blocks, "the disk is above the low watermark, so the node's replicas would stay unassigned"
    elif is_only_data_node and disk is not None:
        target = rule_input.image
        already = node.version >= _FIRST_ENFORCED_ALONE[node.engine] and is_node_above_watermark(
            get_high_watermark_headroom, observation.settings
        )
        if (
            already
            or target.version < _FIRST_ENFORCED_ALONE[target.engine]
            or not is_node_above_watermark(get_high_watermark_headroom)
        ):
            return
        report = blocks
        reason = "the disk is above the high watermark, so after the restart no index can be created"
    else:
        refused = "writes" if is_only_data_node else "replicas"
        report, reason = (
            warns,
            f"the disk usage is above the low watermark or unknown, so the node may not accept {refused}",
        )
    transient = any(key.startswith(WATERMARK_LOW.partition("watermark")[0]) for key in observation.settings.transient)
    yield report(
        node.name,
        reason=reason,
        evidence=f"{_format_free_space(disk)}, {WATERMARK_LOW} is {get_low_watermark(settings)}"
        + (" without the transient settings, which the restart clears" if transient else ""),
        remedy=_MAKE_ROOM,
    )


def _format_free_space(disk: Disk | None) -> str:
    if disk is None:
        return "the node reports no disk usage"
    return f"{format_size(disk.available_bytes)} of {format_size(disk.total_bytes)} are free"
