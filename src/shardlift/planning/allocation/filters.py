"""Cluster and index allocation filters, modeled on the engines' DiscoveryNodeFilters and FilterAllocationDecider."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from shardlift.model import EngineKind, ObservedNode, Version
from shardlift.model.values.names import is_wildcard_match
from shardlift.planning.allocation.limits import parse_list_setting

_KINDS = ("require", "include", "exclude")
_FIRST_TIER_FILTERS, _END_OF_TIER_FILTERS = Version(7, 10, 0), Version(8, 0, 0)

TierFilters = tuple[tuple[str, tuple[str, ...]], ...]
"""Each data tier setting, with its tiers."""


class FilterableNode(Protocol):
    """The node properties that allocation filters match on. `id` is empty if the node will get a new one."""

    @property
    def name(self) -> str: ...
    @property
    def id(self) -> str: ...
    @property
    def address(self) -> str: ...
    @property
    def attributes(self) -> Mapping[str, str]: ...


@dataclass(frozen=True, slots=True)
class AllocationFilter:
    """An allocation filter. A node must match every `require` term, one `include` term, and no `exclude` term.

    `scope` is `cluster` or `index`. Each term is a key, such as `_name` or `zone`, and its values.
    """

    scope: str
    kind: str
    terms: tuple[tuple[str, tuple[str, ...]], ...]

    def find_mismatch_reason(self, node: FilterableNode) -> str | None:
        hits = [is_filter_match(node, key, values, self.kind) for key, values in self.terms]
        allowed = all(hits) if self.kind == "require" else any(hits) is (self.kind == "include")
        if allowed:
            return None
        verb = "matches" if self.kind == "exclude" else "does not match"
        filters = " and ".join(f'{key}:"{",".join(values)}"' for key, values in self.terms)
        return f"node {verb} {self.scope} setting [{self.scope}.routing.allocation.{self.kind}] filters [{filters}]"

    @property
    def has_id_term(self) -> bool:
        """Whether the filter's result can change when a node gets a new ID."""
        return any(key == "_id" for key, _ in self.terms)


def parse_allocation_filters(settings: Mapping[str, str], scope: str) -> tuple[AllocationFilter, ...]:
    """Parse the allocation filters in flat settings, ignoring empty values. Tier filters have their own decider."""
    filters = []
    for kind in _KINDS:
        prefix = f"{scope}.routing.allocation.{kind}."
        terms = tuple(
            (key.removeprefix(prefix), values)
            for key, value in sorted(settings.items())
            if key.startswith(prefix) and not key.startswith(f"{prefix}_tier") and (values := parse_list_setting(value))
        )
        if terms:
            filters.append(AllocationFilter(scope, kind, terms))
    return tuple(filters)


def list_tier_settings(nodes: Iterable[ObservedNode]) -> list[str]:
    """Return the settings that the nodes' `DataTierAllocationDecider` applies. Elasticsearch 8 has only one."""
    elasticsearch = [node for node in nodes if node.engine is EngineKind.ELASTICSEARCH and node.flavor != "oss"]
    keys = ["index.routing.allocation.include._tier_preference"] if elasticsearch else []
    if any(_FIRST_TIER_FILTERS <= node.version < _END_OF_TIER_FILTERS for node in elasticsearch):
        keys += [f"{scope}.routing.allocation.{kind}._tier" for scope in ("cluster", "index") for kind in _KINDS]
    return keys


def parse_tier_filters(settings: Mapping[str, str], keys: Iterable[str]) -> TierFilters:
    return tuple((key, parse_list_setting(value)) for key in keys if (value := settings.get(key)))


def is_filter_match(node: FilterableNode, key: str, values: tuple[str, ...], kind: str) -> bool:
    """Return whether the node matches one term of a `require`, `include` or `exclude` filter."""
    if key == "_id":
        hits = [value == node.id for value in values]
    elif key in {"_ip", "_host_ip", "_publish_ip", "_host"}:
        host = node.address.rpartition(":")[0].strip("[]")
        hit = any(is_wildcard_match(address, value) for value in values for address in (node.address, host))
        # Host names are unknown here, so a filter on one never rejects a node. The engine also checks the moves.
        return hit or (key == "_host" and kind != "exclude" and any(re.search("[^0-9.:*]", value) for value in values))
    else:
        node_value = node.name if key in {"_name", "name"} else node.attributes.get(key)
        hits = [node_value is not None and is_wildcard_match(node_value, value) for value in values]
    return all(hits) if kind == "require" else any(hits)
