"""Simulated allocation deciders, limited to those that affect upgrades.

Sources: the classes of the same names in OpenSearch (`org.opensearch.cluster.routing.allocation.decider`) and both
engines' documentation on shard allocation. This module deliberately shares no code with
`shardlift.planning.allocation`, so that it exposes bugs there.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase

from shardlift.model import CopyState, Decision, EngineKind, Version
from shardlift.simulator.entities import INITIAL_RECOVERY, SimIndex, SimNode, SimShardCopy
from shardlift.simulator.settings import Filters, get_index_filters, split_list
from shardlift.simulator.state import SimClusterState

# Starting with these releases, allocation awareness ignores indices that auto-expand to all nodes.
_AUTO_EXPAND_EXEMPT_SINCE = {EngineKind.ELASTICSEARCH: Version(7, 13, 0), EngineKind.OPENSEARCH: Version(3, 7, 0)}

Objection = tuple[str, str, str]
"""The decider name, its decision (NO or THROTTLE) and an explanation."""


def find_allocation_blockers(cluster: SimClusterState, copy: SimShardCopy, node: SimNode) -> list[Decision]:
    """Return the NO and THROTTLE decisions for allocating or moving a shard copy to a node.

    An empty list means that the allocation is allowed.
    """
    index = cluster.indices[copy.index]
    return [
        Decision(decider, verdict, explanation, node.name)
        for rule in _DECIDERS
        for decider, verdict, explanation in rule(cluster, index, copy, node)
    ]


def can_allocate(cluster: SimClusterState, copy: SimShardCopy, node: SimNode) -> bool:
    """Return whether a shard copy can be allocated to the node.

    This is faster than `find_allocation_blockers`, because it starts with the deciders that refuse most often.
    """
    index = cluster.indices[copy.index]
    return not any(True for rule in _FAIL_FAST_ORDER for _ in rule(cluster, index, copy, node))


def is_copy_blocked(cluster: SimClusterState, copy: SimShardCopy) -> bool:
    """Return whether a decider blocks the shard copy regardless of the target node."""
    index = cluster.indices[copy.index]
    return any(True for rule in _COPY_DECIDERS for _ in rule(cluster, index, copy))


def is_node_blocked(cluster: SimClusterState, node: SimNode) -> bool:
    """Return whether a decider blocks the allocation of every shard copy to the node."""
    return any(True for rule in _NODE_DECIDERS for _ in rule(cluster, node))


def iter_nodes_to_evacuate(cluster: SimClusterState) -> Iterator[SimNode]:
    """Yield the nodes on which no shard copy can remain, because of cluster filters or the high watermark."""
    rules = cluster.effective_settings
    filters = rules.filters
    high = rules.high_percent
    for node in cluster.nodes.values():
        if _compute_disk_percent(cluster, node, 0) > high or (
            filters and any(True for _ in _check_filters(cluster, "cluster", filters, node))
        ):
            yield node


def find_reasons_to_move(cluster: SimClusterState, copy: SimShardCopy) -> list[Decision]:
    """Return the decisions that force a shard copy off its node: filters, awareness and the high watermark."""
    node = cluster.nodes[copy.node or ""]
    index = cluster.indices[copy.index]
    objections = [*_filter(cluster, index, copy, node), *_awareness(cluster, index, copy, node)]
    if _compute_disk_percent(cluster, node, 0) > cluster.effective_settings.high_percent:
        objections.append(("disk_threshold", "NO", "the node is above the high watermark"))
    return [Decision(decider, verdict, explanation, node.name) for decider, verdict, explanation in objections]


def _data_role(cluster: SimClusterState, node: SimNode) -> Iterator[Objection]:
    del cluster
    if not node.is_data_node:
        yield "data_tier", "NO", "the node holds no data"


def _same_shard(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode) -> Iterator[Objection]:
    del index
    for other in cluster.get_shard_copies(copy.group):
        if node.name in (other.node, other.target) and (other is not copy or other.node == node.name):
            yield "same_shard", "NO", f"a copy of this shard is already allocated to {node.name}"
            return


def _node_version(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode) -> Iterator[Objection]:
    del index  # Also applies with segment replication, as on OpenSearch 2.19.
    primary = cluster.find_primary(copy.group)
    if copy.primary:
        if copy.node is None:
            return
        source = cluster.nodes[copy.node]
        if node.release < source.release:
            yield "node_version", "NO", f"cannot relocate primary to {node.version} from a newer {source.version}"
    elif primary is not None and primary.node is not None and node.release < cluster.nodes[primary.node].release:
        newer = cluster.nodes[primary.node].version
        yield "node_version", "NO", f"cannot allocate replica to {node.version}: its primary is on a newer {newer}"


def _filter(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode) -> Iterator[Objection]:
    node_ids = index.settings.get(INITIAL_RECOVERY)
    if (
        node_ids
        and copy.primary
        and not cluster.shards[copy.group].in_sync
        and node.node_id not in split_list(node_ids)
    ):
        yield "filter", "NO", f"the shrunk index must start on a node with a copy of each shard [{node_ids}]"
    yield from _check_filters(cluster, "cluster", cluster.effective_settings.filters, node)
    yield from _check_filters(cluster, "index", get_index_filters(index), node)


def _check_filters(cluster: SimClusterState, scope: str, filters: Filters, node: SimNode) -> Iterator[Objection]:
    for kind, wanted in filters:
        keys = [key for key in wanted if not key.endswith("_tier_preference")]
        hits = [key for key in keys if _is_filter_match(cluster, node, key, wanted[key])]
        if kind == "exclude" and hits:
            yield "filter", "NO", f"node matches {_format_filters(scope, kind, wanted)}"
        if (kind == "include" and keys and not hits) or (kind == "require" and len(hits) < len(keys)):
            yield "filter", "NO", f"node does not match {_format_filters(scope, kind, wanted)}"


def _format_filters(scope: str, kind: str, wanted: Mapping[str, str]) -> str:
    terms = ",".join(f'{key.split(".", 1)[1]}:"{value.replace(",", " OR ")}"' for key, value in wanted.items())
    return f"{scope} setting [{scope}.routing.allocation.{kind}] filters [{terms}]"


def _is_filter_match(cluster: SimClusterState, node: SimNode, key: str, value: str) -> bool:
    attribute = key.split(".", 1)[1]
    built_in = {"_id": node.node_id, "_name": node.name, "_ip": node.address, "_host": node.address}
    actual = built_in.get(attribute) or cluster.get_node_attribute(node, attribute) or ""
    patterns = split_list(value)
    if attribute == "_id":
        return actual in patterns
    return any(fnmatchcase(actual, pattern) for pattern in patterns)


def _awareness(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode) -> Iterator[Objection]:
    if (
        index.settings.get("index.auto_expand_replicas", "").endswith("-all")
        and node.version >= _AUTO_EXPAND_EXEMPT_SINCE[node.engine]
    ):
        return
    for name, forced in cluster.effective_settings.awareness.items():
        node_value = cluster.get_node_attribute(node, name)
        if node_value is None:
            yield "awareness", "NO", f"node does not contain the awareness attribute [{name}]"
            return
        observed_values = {
            cluster.get_node_attribute(member, name)
            for member in cluster.nodes.values()
            if member.up and member.is_data_node
        }
        values = len({*forced, *observed_values} - {None})
        copies = index.replicas + 1
        limit = math.ceil(copies / max(values, 1))
        count = sum(
            cluster.get_node_attribute(cluster.nodes[node_name], name) == node_value
            for other in cluster.get_shard_copies(copy.group)
            if other is not copy
            for node_name in [other.target or other.node]
            if node_name is not None
        )
        if count + 1 > limit:
            yield (
                "awareness",
                "NO",
                f"there are [{copies}] copies and [{values}] values of [{name}], at most {limit} each",
            )
            return


def _shards_limit(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode) -> Iterator[Objection]:
    limit = int(index.settings.get("index.routing.allocation.total_shards_per_node", "-1"))
    if limit > 0:
        count = sum(
            other.index == copy.index and other is not copy for other in cluster.get_allocated_copies(node.name)
        )
        if count >= limit:
            setting = f"index setting [index.routing.allocation.total_shards_per_node={limit}]"
            yield "shards_limit", "NO", f"too many shards [{count}] of index [{copy.index}], {setting}"
    cluster_limit = int(cluster.get_setting("cluster.routing.allocation.total_shards_per_node") or "-1")
    if 0 < cluster_limit <= len(cluster.get_allocated_copies(node.name)):
        setting = f"cluster setting [cluster.routing.allocation.total_shards_per_node={cluster_limit}]"
        yield "shards_limit", "NO", f"too many shards on the node, {setting}"


def _disk_threshold(
    cluster: SimClusterState, index: SimIndex, copy: SimShardCopy, node: SimNode
) -> Iterator[Objection]:
    del copy
    low = cluster.effective_settings.low_percent
    used = _compute_disk_percent(cluster, node, index.copy_bytes)
    if used > low:
        yield "disk_threshold", "NO", f"the node would be {used:.1f}% full, above the low watermark of {low:g}%"


def _compute_disk_percent(cluster: SimClusterState, node: SimNode, more_bytes: int) -> float:
    return 100 * (cluster.get_used_bytes(node) + more_bytes) / node.disk_bytes


def _enable(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy) -> Iterator[Objection]:
    value = index.settings.get("index.routing.allocation.enable") or cluster.get_setting(
        "cluster.routing.allocation.enable"
    )
    if value == "none" or (value in {"primaries", "new_primaries"} and not copy.primary):
        yield "enable", "NO", f"allocations are restricted by [enable={value}]"


def _replica_after_primary(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy) -> Iterator[Objection]:
    del index
    primary = cluster.find_primary(copy.group)
    if not copy.primary and (primary is None or not primary.is_active):
        yield "replica_after_primary_active", "NO", "primary shard for this replica is not yet active"


def _snapshot(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy) -> Iterator[Objection]:
    del index
    if copy.primary and copy.node is not None and copy.group in cluster.snapshotting:
        yield "snapshot_in_progress", "THROTTLE", "waiting for snapshotting of this shard to complete"


def _incoming(cluster: SimClusterState, node: SimNode) -> Iterator[Objection]:
    limit, _ = cluster.effective_settings.recovery_limits
    if sum(move.target == node.name for move in cluster.moves) >= limit:
        yield "throttling", "THROTTLE", f"reached the limit of incoming shard recoveries [{limit}]"


def _outgoing(cluster: SimClusterState, index: SimIndex, copy: SimShardCopy) -> Iterator[Objection]:
    del index
    _, limit = cluster.effective_settings.recovery_limits
    primary = cluster.find_primary(copy.group)
    if primary is not None and primary.node is not None and not (copy.primary and copy.node is None):
        busy = sum(move.source == primary.node for move in cluster.moves)
        if busy >= limit:
            yield "throttling", "THROTTLE", f"reached the limit of outgoing shard recoveries [{limit}]"
    if any(move.copy.group == copy.group for move in cluster.moves) and copy.state is CopyState.STARTED:
        yield "throttling", "THROTTLE", "another copy of this shard is being recovered"


def _cluster_filter(cluster: SimClusterState, node: SimNode) -> Iterator[Objection]:
    return _check_filters(cluster, "cluster", cluster.effective_settings.filters, node)


_Rule = Callable[[SimClusterState, SimIndex, SimShardCopy, SimNode], Iterator[Objection]]
_CopyRule = Callable[[SimClusterState, SimIndex, SimShardCopy], Iterator[Objection]]
_NodeRule = Callable[[SimClusterState, SimNode], Iterator[Objection]]


def _adapt_copy_decider(rule: _CopyRule) -> _Rule:
    return lambda cluster, index, copy, _node: rule(cluster, index, copy)


def _adapt_node_decider(rule: _NodeRule) -> _Rule:
    return lambda cluster, _index, _copy, node: rule(cluster, node)


_COPY_DECIDERS: tuple[_CopyRule, ...] = (_outgoing, _enable, _replica_after_primary, _snapshot)
_NODE_DECIDERS: tuple[_NodeRule, ...] = (_incoming, _data_role, _cluster_filter)
_DECIDERS: tuple[_Rule, ...] = (
    _adapt_node_decider(_data_role),
    _same_shard,
    _node_version,
    _filter,
    _awareness,
    _shards_limit,
    _disk_threshold,
    _adapt_copy_decider(_enable),
    _adapt_copy_decider(_replica_after_primary),
    _adapt_copy_decider(_snapshot),
    _adapt_node_decider(_incoming),
    _adapt_copy_decider(_outgoing),
)
_FAIL_FAST_ORDER = tuple(reversed(_DECIDERS))
