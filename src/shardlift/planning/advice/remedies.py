"""Remedies for shard copies that cannot be relocated, by allocation decider, with a REST request where possible."""

from collections.abc import Callable

from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import ALLOCATION_ENABLE, AWARENESS_ATTRIBUTES, ObservedIndex, Strategy, TaskKind
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.planning.advice.policies import advise_on_pin
from shardlift.planning.advice.remedy_requests import (
    format_index_deletion,
    format_index_update,
    format_settings_reset,
    format_settings_update,
)
from shardlift.planning.allocation.filters import AllocationFilter, list_tier_settings, parse_allocation_filters
from shardlift.planning.allocation.limits import parse_limit_setting
from shardlift.planning.lifecycle_work import find_pinned_indices, may_ism_set
from shardlift.planning.rules.rule_input import RuleInput

_CAPACITY_DECIDERS = frozenset({"data_role", "data_tier", "disk_threshold", "no_node"})
# The `allocate` and `migrate` actions of a policy write the index settings that these deciders read.
_POLICY_DECIDERS = frozenset({"filter", "shards_limit", "data_tier"})
_INDEX_LIMIT = "index.routing.allocation.total_shards_per_node"
_CLUSTER_LIMIT = "cluster.routing.allocation.total_shards_per_node"
_RESTORE_REMINDER = "; note the current values, and restore them after the task"


def suggest_allocation_remedy(rule_input: RuleInput, name: str, decider: str) -> str:
    """Return a remedy that makes the decider accept copies of the index."""
    index = next((candidate for candidate in rule_input.observation.indices if candidate.name == name), None)
    if index is not None and index.is_searchable_snapshot and decider in _CAPACITY_DECIDERS:
        return _suggest_mounted_index_remedy(rule_input, name)
    pin = find_pinned_indices(rule_input.observation).get(name)
    if index is not None and pin is not None and pin in index.settings:
        return advise_on_pin(name, pin)
    if index is not None and (policy := index.settings.get(ILM_POLICY)) and decider in _POLICY_DECIDERS:
        remedy = _REMEDIES[decider](rule_input, name, None)  # without the index's own settings
        return remedy + f"; the lifecycle policy {quote_name(policy)} manages the allocation settings of the index"
    if decider == "filter" and may_ism_set(rule_input.observation, name, "allocation"):
        verb = "sets" if name in (rule_input.observation.policies.ism_actions or {}) else "may set"
        remedy = _REMEDIES[decider](rule_input, name, None)
        return (
            remedy + f"; an ISM policy {verb} the allocation filters of the index, and of the next ones in its series"
        )
    if suggest := _REMEDIES.get(decider):
        return suggest(rule_input, name, index)
    aware_of = rule_input.observation.settings.get_effective_value(AWARENESS_ATTRIBUTES)
    or_in_place = _suggest_in_place_strategy(rule_input)
    return {
        # Reducing replicas does not help the next three: a last copy still could not move, and another copy would be
        # lost.
        "awareness": f"add a data node with the same {aware_of} as the node that holds the copy",
        "same_shard": "add a data node",
        "node_version": f"add a data node with the same version as the node that holds the copy{or_in_place}",
        "disk_threshold": "free up disk space on the other nodes or add a data node, until GET _cat/allocation?v shows "
        f"enough space for the copy{or_in_place}",
        "replica_after_primary_active": f"start the node that holds the primary of {name}, or restore a snapshot of it",
    }.get(decider, "add a data node that can hold the copy, then try again")


def _suggest_mounted_index_remedy(rule_input: RuleInput, name: str) -> str:
    """Return the remedy for an index that is mounted from a snapshot.

    The engine pins such an index to its tier, and reloads it from the repository if its node stops.
    """
    add = f"add a node with the same roles and enough space for {name}, which is mounted from a snapshot"
    if rule_input.kind is TaskKind.UPGRADING and rule_input.node is None:
        return f"{add}; or use --downtime, which moves no shards"
    if rule_input.kind is not TaskKind.REBOOTING:
        return add
    return (
        f"{add}; or restart the other nodes with --node, and this one manually: no data is lost, but the cluster is "
        "red and searches on the index fail until the node rejoins"
    )


def _suggest_in_place_strategy(rule_input: RuleInput) -> str:
    """Suggest the `in_place` strategy, unless the plan relocates only unreplicated shards.

    It would not help in that case, because `in_place` refuses to stop a node that holds such shards.
    """
    return "" if rule_input.moves_last_copies else rule_input.suggest_strategy(Strategy.IN_PLACE)


def _suggest_filter_remedy(rule_input: RuleInput, name: str, index: ObservedIndex | None) -> str:
    """Suggest removing the allocation filters that exclude a data node, while keeping the task's own exclusions."""
    settings = rule_input.observation.settings
    own_exclusions = rule_input.own_exclusions
    index_filters = _find_excluding_filters(
        rule_input, parse_allocation_filters(index.settings if index else {}, "index")
    )
    cluster_filters = _find_excluding_filters(
        rule_input,
        parse_allocation_filters({**settings.defaults, **settings.persistent, **settings.transient}, "cluster"),
    )
    own_filters = {
        key: ",".join(token for token in tokens if token in own_exclusions) for key, tokens in cluster_filters.items()
    }
    kept = {key: remaining for key, remaining in own_filters.items() if remaining}
    gone = [key for key, remaining in own_filters.items() if not remaining]
    requests = [
        *([format_index_update([name], dict.fromkeys(index_filters))] if index_filters else []),
        *([format_settings_reset(settings, dict.fromkeys(gone, ""))] if gone else []),
        *([format_settings_update(settings, kept)] if kept else []),
    ]
    suggestion = "relax the allocation filters to match more nodes" if index else "add a node that meets the filters"
    return (
        advise("{}, or {}{}", suggestion, join_remedies(" and ", requests), _RESTORE_REMINDER)
        if requests
        else suggestion
    )


def _find_excluding_filters(rule_input: RuleInput, filters: tuple[AllocationFilter, ...]) -> dict[str, tuple[str, ...]]:
    """Return the filter settings that keep shard copies off a data node, with their values."""
    nodes = [node for node in rule_input.observation.nodes if node.is_data_node]
    excluding = {}
    for allocation_filter in filters:
        for key, values in allocation_filter.terms:
            foreign = tuple(token for token in values if token not in rule_input.own_exclusions)
            # A node needs to match only one `include` term, so those terms are evaluated together.
            tested = (
                allocation_filter
                if allocation_filter.kind == "include"
                else AllocationFilter(allocation_filter.scope, allocation_filter.kind, ((key, foreign),))
            )
            if foreign and any(tested.find_mismatch_reason(node) for node in nodes):
                excluding[f"{allocation_filter.scope}.routing.allocation.{allocation_filter.kind}.{key}"] = values
    return excluding


def _suggest_shard_limit_remedy(rule_input: RuleInput, name: str, index: ObservedIndex | None) -> str:
    """Suggest adding a node or removing the per-node shard limits.

    Raising a limit may not be enough, because the engine does not rearrange other copies to make room.
    """
    settings = rule_input.observation.settings
    requests = []
    if index is not None and parse_limit_setting(index.settings.get(_INDEX_LIMIT)):
        requests.append(format_index_update([name], {_INDEX_LIMIT: None}))
    if 0 < parse_limit_setting(settings.get_effective_value(_CLUSTER_LIMIT)) < len(rule_input.observation.shards):
        requests.append(format_settings_reset(settings, {_CLUSTER_LIMIT: -1}))
    suggestion = "add a data node"
    return (
        advise("{}, or {}{}", suggestion, join_remedies(" and ", requests), _RESTORE_REMINDER)
        if requests
        else suggestion
    )


def _suggest_enabling_allocation(rule_input: RuleInput, name: str, index: ObservedIndex | None) -> str:
    key = "index.routing.allocation.enable"
    if index is not None and index.settings.get(key, "all").lower() != "all":
        return format_index_update([name], {key: None})
    return format_settings_reset(rule_input.observation.settings, {ALLOCATION_ENABLE: "all"})


def _suggest_data_tier_remedy(rule_input: RuleInput, name: str, index: ObservedIndex | None) -> str:
    tiers = tuple(f"index.routing.allocation.{kind}._tier" for kind in ("require", "include", "exclude"))
    keys = [key for key, value in sorted(index.settings.items() if index else ()) if key.startswith(tiers) and value]
    settings = rule_input.observation.settings
    cluster_keys = [
        key for key in list_tier_settings(rule_input.observation.nodes) if settings.get_effective_value(key)
    ]
    requests = [format_index_update([name], dict.fromkeys(keys))] if keys else []
    requests += [format_settings_reset(settings, dict.fromkeys(cluster_keys, ""))] if cluster_keys else []
    add = "add a node to an allowed tier"
    return advise("{}, or {}{}", add, join_remedies(" and ", requests), _RESTORE_REMINDER) if requests else add


def _suggest_closed_index_remedy(rule_input: RuleInput, name: str, _index: ObservedIndex | None) -> str:
    return advise(
        "{} and wait for green{}, or {}",
        request("POST {}/_open", name),
        _suggest_in_place_strategy(rule_input),
        format_index_deletion(name),
    )


_REMEDIES: dict[str, Callable[[RuleInput, str, ObservedIndex | None], str]] = {
    "enable": _suggest_enabling_allocation,
    "closed_index": _suggest_closed_index_remedy,
    "filter": _suggest_filter_remedy,
    "shards_limit": _suggest_shard_limit_remedy,
    "data_tier": _suggest_data_tier_remedy,
}
