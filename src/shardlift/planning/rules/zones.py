"""The effect of zone changes on forced awareness, and the rule that all shard copies can be allocated afterward."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    ClusterSettings,
    Finding,
    ForcedZones,
    Observation,
    get_forced_awareness_key,
)
from shardlift.planning.advice.remedy_requests import format_replica_removal
from shardlift.planning.allocation.eligibility import count_allocatable_copies, find_eligible_nodes
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.lifecycle_work import find_managed_indices
from shardlift.planning.roles import get_expected_data_nodes
from shardlift.planning.rules.placement import get_min_replicas
from shardlift.planning.rules.replica_balance import check_replica_balance
from shardlift.planning.rules.rule_input import RuleInput, blocks, format_cluster_setting_request, informs, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule


def plan_forced_zones(rule_input: RuleInput) -> ForcedZones | None:
    """Return the task's change to the list of forced zones, or None if there is none.

    All data nodes count, including those that do not move and those that Shardlift does not manage.
    """
    settings = rule_input.observation.settings
    attribute = rule_input.zone_attribute
    key = get_forced_awareness_key(attribute)
    forced = parse_list_setting(settings.get_effective_value(key))
    if (
        not rule_input.to_zones
        or not forced
        or attribute not in parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES))
    ):
        return None
    before = _count_nodes_by_zone(rule_input, {})
    after = _count_nodes_by_zone(rule_input, rule_input.to_zones)
    emptied = tuple(zone for zone in forced if zone in before and zone not in after)
    filled = tuple(zone for zone in sorted(after) if zone not in before and zone not in forced)
    set_by_request = key in settings.persistent or key in settings.transient
    if not emptied and not filled:
        return None
    return ForcedZones(emptied, filled, () if set_by_request else forced, attribute)


def get_settings_during_move(rule_input: RuleInput) -> ClusterSettings:
    """Return the cluster settings that apply while nodes change zones."""
    settings = rule_input.observation.settings
    change = plan_forced_zones(rule_input)
    if change is None:
        return settings
    interim_zones = ",".join(change.get_interim_zones(parse_list_setting(settings.get_effective_value(change.setting))))
    layer = "transient" if change.setting in settings.transient else "persistent"
    return replace(settings, **{layer: {**settings.get_layer(layer), change.setting: interim_zones}})


def should_enable_awareness(rule_input: RuleInput) -> bool:
    """Return whether the task enables zone awareness when it finishes.

    It does so if no awareness is configured and every copy can then be allocated. If it were enabled earlier, the first
    node in a second zone would receive half of all copies.
    """
    return _can_enable_awareness(rule_input) and _find_awareness_problem(rule_input) is None


def find_zone_spread_problem(observation: Observation, attribute: str) -> str | None:
    """Return the reason why the engine cannot spread shard copies over the nodes' zones, or None."""
    data = [node for node in observation.nodes if node.is_data_node]
    zones = Counter(node.attributes[attribute] for node in data if attribute in node.attributes)
    if len(zones) <= 1:
        return f"data nodes are only in {format_names(sorted(zones)) or 'no zone'}"
    without = [node.name for node in data if attribute not in node.attributes]
    if without:
        return f"{format_names(without)} would receive no shards without a zone"
    eligible = find_eligible_nodes(observation)
    by_zone = {
        names: Counter(observation.members[name].attributes.get(attribute, "") for name in names)
        for names in set(eligible.values())
    }
    for index in observation.indices:
        copies = get_min_replicas(index) + 1
        names = eligible[index.name]
        room = count_allocatable_copies(copies, by_zone[names], zones)
        if index.primaries and room < min(copies, len(names)):
            return f"only {room} of {copies} copies of each shard of {index.name} can be allocated"
    return None


def _can_enable_awareness(rule_input: RuleInput) -> bool:
    return rule_input.spreads_over_zones and not parse_list_setting(
        rule_input.observation.settings.get_effective_value(AWARENESS_ATTRIBUTES)
    )


def _find_awareness_problem(rule_input: RuleInput) -> str | None:
    """Return the reason why shard copies could not be spread over the nodes' new zones, or None."""
    attribute = rule_input.zone_attribute
    zones = rule_input.to_zones
    later = tuple(
        replace(node, attributes={**node.attributes, attribute: zones[node.name]}) if node.name in zones else node
        for node in rule_input.observation.nodes
    )
    return find_zone_spread_problem(replace(rule_input.observation, nodes=later), attribute)


def _warn_about_awareness(rule_input: RuleInput) -> Finding:
    problem = _find_awareness_problem(rule_input)
    turn_on = format_cluster_setting_request("persistent", AWARENESS_ATTRIBUTES, rule_input.zone_attribute)
    return warns(
        reason=f"the engine will not spread shard copies across the zones: {problem}"
        if problem
        else "after the move, the engine will spread shard copies across the zones, which relocates some again",
        evidence=f"{AWARENESS_ATTRIBUTES} is not set",
        remedy=advise("to enable it, fix the cause, and after the move send {}", turn_on)
        if problem
        else advise(
            "to disable it, after the move send {}",
            format_cluster_setting_request("persistent", AWARENESS_ATTRIBUTES, None),
        ),
    )


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, verified_if=lambda rule_input: bool(rule_input.to_zones))
def zone_ceiling(rule_input: RuleInput) -> Iterator[Finding]:
    """After a zone change, every shard copy can be allocated.

    With awareness, a zone holds at most ceil(copies / zones) copies of a shard, and forced zones count even without
    nodes. Only the nodes that match an index's tier and filters can hold it. The rule warns if the task changes the
    forced zones or enables awareness. If another tool manages these settings, update it with the new values. It also
    warns that a node keeps its other awareness attributes.

    With the OpenSearch setting `awareness.balance`, a new index's number of copies must be a multiple of the number of
    forced zones. The rule blocks if an index like the current ones could not be created after the task.
    """
    settings = rule_input.observation.settings
    attribute = rule_input.zone_attribute
    if not rule_input.to_zones:
        return
    if _can_enable_awareness(rule_input):
        yield _warn_about_awareness(rule_input)
    yield from _check_other_awareness_attributes(rule_input)
    if attribute not in parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES)):
        return
    forced = parse_list_setting(settings.get_effective_value(get_forced_awareness_key(attribute)))
    before = _count_nodes_by_zone(rule_input, {})
    after = _count_nodes_by_zone(rule_input, rule_input.to_zones)
    change = plan_forced_zones(rule_input)
    final = forced if change is None else change.get_final_zones(forced, after)
    eligible = find_eligible_nodes(rule_input.observation)
    managed = find_managed_indices(rule_input.observation)  # their policies may set the number of replicas
    missing = get_expected_data_nodes(rule_input) - rule_input.observation.members.keys()
    by_zone = {
        names: [_count_nodes_by_zone(rule_input, moves, names | missing) for moves in ({}, rule_input.to_zones)]
        for names in set(eligible.values())
    }
    for index in rule_input.observation.indices:
        copies = get_min_replicas(index) + 1
        own_before, own_after = by_zone[eligible[index.name]]
        room = count_allocatable_copies(copies, own_after, (*after, *final))
        if not index.primaries or room >= min(copies, count_allocatable_copies(copies, own_before, (*before, *forced))):
            continue
        zones = len(after.keys() | {*final})
        remedy = "move to a zone with enough nodes"
        yield blocks(
            index.name,
            reason=f"after the move, only {room} of {copies} copies of each shard can be allocated",
            evidence=f"each of {zones} zones (including forced ones) holds {-(-copies // zones)} of {copies} copies; "
            f"{'data nodes' if own_after == after else 'the nodes that can hold it'} will be in "
            f"{format_names(sorted(own_after))}",
            remedy=remedy
            if index.name in managed
            else advise("{}, or {}", remedy, format_replica_removal(index, max(room - 1, 0))),
        )
    yield from _check_auto_expanded_indices(rule_input, after, final)
    if change is not None:
        in_files = " in the node configuration, which a persistent setting will override" if change.configured else ""
        yield informs(
            reason=f"the forced zones will be {','.join(change.get_interim_zones(forced)) or 'none'} "
            f"during the move and {','.join(final)} after it",
            evidence=(
                f"{change.setting} is {','.join(forced)}{in_files}; data nodes will be in {format_names(sorted(after))}"
            ),
            remedy="if another tool manages this list, update it after the move; if the task fails or is aborted, "
            "Shardlift restores the old list",
        )
        yield from check_replica_balance(rule_input.observation, change, final)


def _check_auto_expanded_indices(
    rule_input: RuleInput, nodes: Counter[str], forced: Iterable[str]
) -> Iterator[Finding]:
    """Warn if indices with a copy on every node would stay yellow.

    `nodes` counts data nodes per zone after the move.
    """
    names = [index.name for index in rule_input.observation.indices if index.is_auto_expanded_to_all]
    room = count_allocatable_copies(nodes.total(), nodes, forced)
    if (
        names
        and room < nodes.total()
        and not all(node.has_auto_expand_exemption for node in rule_input.observation.nodes)
    ):
        yield warns(
            format_names(names),
            reason=f"the cluster will stay yellow: only {room} of {nodes.total()} copies can be allocated",
            evidence="auto_expand_replicas requests a copy per data node, and this version applies awareness to them",
            remedy="give each zone the same number of data nodes, or accept that number of copies",
        )


def _check_other_awareness_attributes(rule_input: RuleInput) -> Iterator[Finding]:
    attribute = rule_input.zone_attribute
    aware = parse_list_setting(rule_input.observation.settings.get_effective_value(AWARENESS_ATTRIBUTES))
    for other in aware:
        if other != attribute:
            yield warns(
                format_names(sorted(rule_input.to_zones)),
                reason=f"these nodes get a new {attribute} but keep their {other}, another awareness attribute",
                evidence=f"{AWARENESS_ATTRIBUTES} is {','.join(aware)}",
                remedy=f"if that is incorrect in the new location, change node.attr.{other} and restart them",
            )


def _count_nodes_by_zone(
    rule_input: RuleInput, to_zones: Mapping[str, str], names: Iterable[str] | None = None
) -> Counter[str]:
    """Count these nodes, or all data nodes, in each zone. A missing node is counted in its last known zone."""
    zone = {node.name: node.zone for node in rule_input.cluster.nodes}
    attribute = rule_input.zone_attribute
    zone |= {
        node.name: node.attributes[attribute] for node in rule_input.observation.nodes if node.attributes.get(attribute)
    }
    counted = get_expected_data_nodes(rule_input) if names is None else names
    return Counter(to_zones.get(name, zone[name]) for name in counted if name in zone)
