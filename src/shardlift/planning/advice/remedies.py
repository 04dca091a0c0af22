"""Remedies for shard copies that cannot be relocated, by allocation decider, with a REST request where possible."""

from __future__ import annotations

from collections.abc import Callable

from shardlift.model import ALLOCATION_ENABLE, AWARE_OF, IndexSeen, Strategy, TaskKind
from shardlift.planning.advice.changes import change_indices, change_settings, delete_index, lift_settings
from shardlift.planning.allocation.filters import Filter, filters_of
from shardlift.planning.allocation.limits import whole
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.text.printed import request
from shardlift.text.remedy import advise, join_remedies

_NO_ROOM = frozenset({"data_role", "data_tier", "disk_threshold", "no_node"})
_INDEX_LIMIT = "index.routing.allocation.total_shards_per_node"
_CLUSTER_LIMIT = "cluster.routing.allocation.total_shards_per_node"
_FOR_NOW = "; note the current values, and restore them after the task"


def remedy(rule_input: RuleInput, name: str, decider: str) -> str:
    """Return a remedy that makes the decider accept copies of the index."""
    index = next((one for one in rule_input.seen.indices if one.name == name), None)
    if index is not None and index.searchable_snapshot and decider in _NO_ROOM:
        return _mounted(rule_input, name)
    if made := _REMEDIES.get(decider):
        return made(rule_input, name, index)
    aware_of, or_in_place = rule_input.seen.settings.effective(AWARE_OF), _or_in_place(rule_input)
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


def _mounted(rule_input: RuleInput, name: str) -> str:
    """Return the remedy for an index that is mounted from a snapshot.

    The engine pins such an index to its tier, and reloads it from the repository if its node stops.
    """
    add = f"add a node with the same roles and enough space for {name}, which is mounted from a snapshot"
    if rule_input.kind is not TaskKind.REBOOTING:
        return add
    return (
        f"{add}; or restart the other nodes with --node, and this one manually: no data is lost, but the cluster is "
        "red and searches on the index fail until the node rejoins"
    )


def _or_in_place(rule_input: RuleInput) -> str:
    """Suggest the `in_place` strategy, unless the plan moves only last copies, which that strategy rejects."""
    return "" if rule_input.moves_last_copies else rule_input.or_strategy(Strategy.IN_PLACE)


def _filter(rule_input: RuleInput, name: str, index: IndexSeen | None) -> str:
    """Suggest removing the allocation filters that exclude a data node, while keeping the task's own exclusions."""
    settings, own = rule_input.seen.settings, rule_input.own_tokens
    of_index = _closing(rule_input, filters_of(index.settings if index else {}, "index"))
    of_cluster = _closing(
        rule_input, filters_of({**settings.defaults, **settings.persistent, **settings.transient}, "cluster")
    )
    ours = {key: ",".join(word for word in found if word in own) for key, found in of_cluster.items()}
    kept, gone = {key: left for key, left in ours.items() if left}, [key for key, left in ours.items() if not left]
    requests = [
        *([change_indices([name], dict.fromkeys(of_index))] if of_index else []),
        *([lift_settings(settings, dict.fromkeys(gone, ""))] if gone else []),
        *([change_settings(settings, kept)] if kept else []),
    ]
    more = "relax the allocation filters to match more nodes"
    return advise("{}, or {}{}", more, join_remedies(" and ", requests), _FOR_NOW) if requests else more


def _closing(rule_input: RuleInput, filters: tuple[Filter, ...]) -> dict[str, tuple[str, ...]]:
    """Return the filter settings that keep shard copies off a data node, with their values."""
    nodes = [node for node in rule_input.seen.nodes if node.holds_data]
    found = {}
    for one in filters:
        for key, words in one.terms:
            foreign = tuple(word for word in words if word not in rule_input.own_tokens)
            # A node needs to match only one `include` term, so those terms are evaluated together.
            asked = one if one.kind == "include" else Filter(one.scope, one.kind, ((key, foreign),))
            if foreign and any(asked.objection(node) for node in nodes):
                found[f"{one.scope}.routing.allocation.{one.kind}.{key}"] = words
    return found


def _shards_limit(rule_input: RuleInput, name: str, index: IndexSeen | None) -> str:
    """Suggest adding a node or removing the per-node shard limits.

    Raising a limit may not be enough, because the engine does not rearrange other copies to make room.
    """
    settings = rule_input.seen.settings
    requests = []
    if index is not None and whole(index.settings.get(_INDEX_LIMIT)):
        requests.append(change_indices([name], {_INDEX_LIMIT: None}))
    if 0 < whole(settings.effective(_CLUSTER_LIMIT)) < len(rule_input.seen.shards):
        requests.append(lift_settings(settings, {_CLUSTER_LIMIT: -1}))
    more = "add a data node"
    return advise("{}, or {}{}", more, join_remedies(" and ", requests), _FOR_NOW) if requests else more


def _enable(rule_input: RuleInput, name: str, index: IndexSeen | None) -> str:
    key = "index.routing.allocation.enable"
    if index is not None and index.settings.get(key, "all").lower() != "all":
        return change_indices([name], {key: None})
    return lift_settings(rule_input.seen.settings, {ALLOCATION_ENABLE: "all"})


def _data_tier(_rule_input: RuleInput, name: str, index: IndexSeen | None) -> str:
    tiers = tuple(f"index.routing.allocation.{kind}._tier" for kind in ("require", "include", "exclude"))
    keys = [key for key, value in sorted(index.settings.items() if index else ()) if key.startswith(tiers) and value]
    add = "add a node to that tier"
    return advise("{}, or {}{}", add, change_indices([name], dict.fromkeys(keys)), _FOR_NOW) if keys else add


def _closed(rule_input: RuleInput, name: str, _index: IndexSeen | None) -> str:
    return advise(
        "{} and wait for green{}, or {}", request("POST {}/_open", name), _or_in_place(rule_input), delete_index(name)
    )


_REMEDIES: dict[str, Callable[[RuleInput, str, IndexSeen | None], str]] = {
    "enable": _enable,
    "closed_index": _closed,
    "filter": _filter,
    "shards_limit": _shards_limit,
    "data_tier": _data_tier,
}
