"""The rule about the cluster's shard limit, which falls with each node that is down."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Strategy, Version
from shardlift.planning.advice.remedy_requests import format_settings_update
from shardlift.planning.allocation.limits import parse_limit_setting
from shardlift.planning.roles import get_expected_data_nodes
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule

_SHARDS_MAX = "cluster.max_shards_per_node"
_SHARDS_MAX_DEFAULT = 1000
_CLUSTER_SHARDS_MAX = "cluster.routing.allocation.total_shards_limit"  # OpenSearch only
_INDEX_SHARDS = 2  # one primary and its replica
_MIGRATION_SHARDS = 10  # a migration of saved objects creates several indices
_NEW_SHARDS_MIN = 100  # headroom for one night's rollovers
_LIMIT_GROUP = "index.shard_limit.group"
_FIRST_SHARDS_MAX = Version(7, 0, 0)  # 6.8 only logs a message when the limit is exceeded
_FIRST_REMOTE_LIMIT = (True, Version(3, 4, 0))  # OpenSearch's mounted indices then have a limit of their own
_FIRST_WITHOUT_WARM_NODES = Version(3, 10, 0)  # 3.9 still counts them, but later source code does not


@rule(RuleStage.PLAN)
def shard_limit_room(rule_input: RuleInput) -> Iterator[Finding]:
    """The cluster stays within `cluster.max_shards_per_node` while one node is down.

    Above that limit, no index can be created, so rollovers fail and clients lose writes. Elasticsearch 6.8 only logs a
    message, so there the rule warns, unless the limit would still be exceeded after the upgrade. With `--downtime`, all
    nodes count, but a transient limit does not. The rule also warns if the limit leaves no room for a new index after
    the task, or fewer than 10 shards for the migration of Kibana or Dashboards.

    Dedicated frozen nodes do not raise the limit, but OpenSearch's search nodes do. A batch that would exceed the limit
    is split.
    """
    settings = (
        replace(rule_input.observation.settings, transient={})
        if rule_input.downtime
        else rule_input.observation.settings
    )
    target = rule_input.image
    counted = find_counted_nodes(rule_input)
    all_nodes = len(counted)
    stops = not counted.isdisjoint(node.name for node in rule_input.nodes_to_stop)
    nodes = all_nodes - (stops and not rule_input.downtime and rule_input.strategy is not Strategy.SURGE)
    if nodes < 1:
        return  # reported by data_nodes_minimum
    value = settings.get_effective_value(_SHARDS_MAX) or str(_SHARDS_MAX_DEFAULT)
    shards = _count_shards(rule_input)
    if value.startswith("-") or (value.isdecimal() and int(value) * nodes >= shards):
        yield from _find_exhausted_limit(rule_input, shards)
        return
    enforced = all(
        node.engine is EngineKind.OPENSEARCH or node.version >= _FIRST_SHARDS_MAX
        for node in rule_input.observation.nodes
    )
    lasting = not value.isdecimal() or int(value) * all_nodes < shards
    enforced |= lasting and (target.engine is EngineKind.OPENSEARCH or target.version >= _FIRST_SHARDS_MAX)
    report = blocks if enforced else warns
    cleared = " without the transient value" * (
        rule_input.downtime and _SHARDS_MAX in rule_input.observation.settings.transient
    )
    enough = format_settings_update(settings, {_SHARDS_MAX: _suggest_limit(shards, nodes)})
    yield report(
        reason=f"{'after the restart' if rule_input.downtime else 'while a node is down'}, the cluster exceeds its "
        "shard limit, and no index can be created",
        evidence=f"{shards} shards of open indices on {nodes} data nodes, {_SHARDS_MAX} is {value}{cleared}",
        remedy=advise("{}, which leaves room for new indices; or add a data node; or delete unneeded indices", enough),
    )


def _suggest_limit(shards: int, nodes: int) -> int:
    return -(-(shards + max(shards // 10, _NEW_SHARDS_MIN)) // nodes)


def _find_exhausted_limit(rule_input: RuleInput, shards: int) -> Iterator[Finding]:
    """Warn if the shard limit leaves too little headroom after the task.

    Transient limits are ignored for a full-cluster restart, which clears them.
    """
    observation = rule_input.observation
    target = rule_input.image
    if target.engine is EngineKind.ELASTICSEARCH and target.version < _FIRST_SHARDS_MAX:
        return
    after = replace(observation.settings, transient={}) if rule_input.downtime else observation.settings
    values = {
        _SHARDS_MAX: after.get_effective_value(_SHARDS_MAX) or str(_SHARDS_MAX_DEFAULT),
        _CLUSTER_SHARDS_MAX: after.get_effective_value(_CLUSTER_SHARDS_MAX) or "-1",
    }
    nodes = {_SHARDS_MAX: len(find_counted_nodes(rule_input)), _CLUSTER_SHARDS_MAX: 1}
    totals = {key: int(value) * nodes[key] for key, value in values.items() if value.isdecimal()}
    needed = (
        _MIGRATION_SHARDS if any(index.name.startswith(".kibana") for index in observation.indices) else _INDEX_SHARDS
    )
    if not totals or min(totals.values()) >= shards + needed:
        return
    key = min(totals, key=totals.__getitem__)
    cleared = " without the transient value" if rule_input.downtime and key in observation.settings.transient else ""
    # One request raises both limits, because OpenSearch rejects a node limit above the cluster limit.
    raised = {
        setting: limit for setting in totals if (limit := _suggest_limit(shards, nodes[setting])) > int(values[setting])
    }
    yield warns(
        reason="the shard limit leaves too little room for new indices; applications such as Kibana and Dashboards "
        "may fail to start",
        evidence=f"{shards} of {totals[key]} shards are in use, {key} is {values[key]}{cleared}",
        remedy=advise("{}; or delete unneeded indices", format_settings_update(after, raised)),
    )


def find_counted_nodes(rule_input: RuleInput) -> frozenset[str]:
    """Return the nodes by which the engine multiplies `cluster.max_shards_per_node` (ShardLimitValidator)."""
    nodes = rule_input.observation.nodes
    frozen = {node.name for node in nodes if node.is_dedicated_frozen_node}
    searching = {
        node.name
        for node in nodes
        if node.is_dedicated_search_node and ("warm" not in node.roles or node.version < _FIRST_WITHOUT_WARM_NODES)
    }
    return (get_expected_data_nodes(rule_input) - frozen - rule_input.spare_names) | searching


def count_required_nodes(rule_input: RuleInput) -> int:
    """Return how many of the counted nodes must be running, so that an index can still be created."""
    limit = parse_limit_setting(
        rule_input.observation.settings.get_effective_value(_SHARDS_MAX) or str(_SHARDS_MAX_DEFAULT)
    )
    return -(-(_count_shards(rule_input) + _INDEX_SHARDS) // limit) if limit else 0


def _count_shards(rule_input: RuleInput) -> int:
    """Count the shard copies of open indices, except those that have a limit of their own."""
    observation = rule_input.observation
    has_remote_limit = all(node.release >= _FIRST_REMOTE_LIMIT for node in observation.nodes)
    return sum(
        index.primaries * (index.replicas + 1)
        for index in observation.indices
        if not index.closed
        and index.settings.get(_LIMIT_GROUP) != "frozen"
        and not (has_remote_limit and index.is_searchable_snapshot)
    )
