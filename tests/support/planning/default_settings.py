"""Rule inputs that use or override the defaults that an upgrade changes."""

from dataclasses import replace
from typing import Any

from shardlift.model import ObservedHost, Readiness
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import NAMES, NEW, make_observed_node, make_rule_input
from tests.support.removed_settings import parse_release


def make_hop_input(source: str, target: str, **changes: Any) -> RuleInput:
    """Return the rule input for three nodes that set nothing, unless `changes` overrides that."""
    engine, version = parse_release(source)
    target_engine, target_version = parse_release(target)
    fields: dict[str, Any] = {
        "nodes": tuple(make_observed_node(name, str(version), engine=engine) for name in NAMES),
        "image": replace(NEW, engine=target_engine, version=target_version),
        "readiness": Readiness(hosts=tuple(ObservedHost(name, {}, 21, has_custom_java=False) for name in NAMES)),
    }
    return make_rule_input(**fields | changes)


def keep_old_defaults(rule_input: RuleInput) -> RuleInput:
    """Return the input with explicit values for the defaults that OpenSearch 3 changes, for tests of other rules."""
    observation = rule_input.observation
    persistent = {**observation.settings.persistent, "search.concurrent_segment_search.mode": "none"}
    depth = {"index.query.max_nested_depth": "2147483647"}
    indices = tuple(replace(index, settings={**index.settings, **depth}) for index in observation.indices)
    settings = replace(observation.settings, persistent=persistent)
    return replace(rule_input, observation=replace(observation, settings=settings, indices=indices))
