"""How a change of zones affects forced awareness, and the rule that every copy has a place afterwards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from shardlift.model import AWARE_OF, FORCED_ZONES, ClusterSettings, Finding, ForcedZones, IndexSeen, NodeSeen
from shardlift.planning.allocation.limits import words
from shardlift.planning.roles import expected_data
from shardlift.planning.rules.placement import replicas_needed
from shardlift.planning.rules.rule_input import RuleInput, blocks, put_index, put_settings, warns
from shardlift.readable import some


def forced_zones(rule_input: RuleInput) -> ForcedZones | None:
    """Return how the task changes the list of forced zones. None: it does not.

    All data nodes count, also those that do not move, and those that Shardlift does not know.
    """
    settings = rule_input.seen.settings
    forced = words(settings.effective(FORCED_ZONES))
    if not rule_input.to_zones or not forced or "zone" not in words(settings.effective(AWARE_OF)):
        return None
    before, after = _nodes_by_zone(rule_input, {}), _nodes_by_zone(rule_input, rule_input.to_zones)
    emptied = tuple(zone for zone in forced if zone in before and zone not in after)
    filled = tuple(zone for zone in sorted(after) if zone not in before and zone not in forced)
    set_by_request = FORCED_ZONES in settings.persistent or FORCED_ZONES in settings.transient
    if not emptied and not filled:
        return None
    return ForcedZones(emptied, filled, () if set_by_request else forced)


def held_settings(rule_input: RuleInput) -> ClusterSettings:
    """Return the settings as they are while nodes change zones."""
    settings = rule_input.seen.settings
    change = forced_zones(rule_input)
    if change is None:
        return settings
    held = ",".join(change.during(words(settings.effective(FORCED_ZONES))))
    layer = "transient" if FORCED_ZONES in settings.transient else "persistent"
    return replace(settings, **{layer: {**settings.layer(layer), FORCED_ZONES: held}})


def turns_aware(rule_input: RuleInput) -> bool:
    """Whether the task turns awareness of zones on at its end.

    It does if no awareness is set and every copy then has a place. Earlier, the first node of a second zone would take
    half of all copies.
    """
    return _may_turn(rule_input) and not_apart(_later(rule_input), rule_input.seen.indices) is None


def not_apart(nodes: Iterable[NodeSeen], indices: Iterable[IndexSeen]) -> str | None:
    """Why the engine cannot spread the copies over zones on these nodes. None: it can."""
    data = [node for node in nodes if node.holds_data]
    zones = Counter(node.zone for node in data if node.zone is not None)
    if len(zones) <= 1:
        return f"data nodes are in {some(sorted(zones)) or 'no zone'} only"
    without = [node.name for node in data if node.zone is None]
    if without:
        return f"{some(without)} would take no copies without a zone"
    for index in indices:
        copies = replicas_needed(index) + 1
        if index.primaries and _room(copies, zones, ()) < min(copies, len(data)):
            return f"only {_room(copies, zones, ())} of {copies} copies of each shard of {index.name} have a place"
    return None


def _may_turn(rule_input: RuleInput) -> bool:
    return rule_input.spreads and not words(rule_input.seen.settings.effective(AWARE_OF))


def _later(rule_input: RuleInput) -> Iterator[NodeSeen]:
    """Return the nodes as they are after the change of zones."""
    for node in rule_input.seen.nodes:
        zone = rule_input.to_zones.get(node.name)
        yield node if zone is None else replace(node, attributes={**node.attributes, "zone": zone})


def _awareness_finding(rule_input: RuleInput) -> Finding:
    problem = not_apart(_later(rule_input), rule_input.seen.indices)
    return warns(
        reason=f"the engine will not spread copies over the zones: {problem}"
        if problem
        else "after the move, the engine spreads copies over the zones, and moves some again",
        evidence=f"{AWARE_OF} is not set",
        remedy=f"if you want that, fix this, and after the move {put_settings('persistent', AWARE_OF, 'zone')}"
        if problem
        else f"if you do not want that, after the move {put_settings('persistent', AWARE_OF, None)}",
    )


def zone_ceiling(rule_input: RuleInput) -> Iterator[Finding]:
    """After a change of zones, every shard copy has a place.

    With awareness, a zone takes at most ceil(copies / zones) copies of a shard, and forced zones count even without
    nodes. The rule warns if the task changes the forced zones or turns awareness on. If another tool manages these
    settings, give it the new values.
    """
    settings = rule_input.seen.settings
    if _may_turn(rule_input):
        yield _awareness_finding(rule_input)
    if not rule_input.to_zones or "zone" not in words(settings.effective(AWARE_OF)):
        return
    forced = words(settings.effective(FORCED_ZONES))
    before, after = _nodes_by_zone(rule_input, {}), _nodes_by_zone(rule_input, rule_input.to_zones)
    change = forced_zones(rule_input)
    final = forced if change is None else change.after(forced, after)
    for index in rule_input.seen.indices:
        copies = replicas_needed(index) + 1
        room = _room(copies, after, final)
        if not index.primaries or room >= min(copies, _room(copies, before, forced)):
            continue
        zones = len(after.keys() | {*final})
        yield blocks(
            index.name,
            reason=f"after the move, only {room} of {copies} copies of each shard have a place",
            evidence=f"each of {zones} zones (forced ones count) takes {-(-copies // zones)} of {copies} copies; data "
            f"nodes will be in {some(sorted(after))}",
            remedy=f"{put_index(index.name, 'index.number_of_replicas', max(room - 1, 0))}, or move to a "
            "zone with enough nodes",
        )
    if change is not None:
        yield warns(
            reason=f"the forced zones will be {','.join(change.during(forced)) or 'none'} during the move and "
            f"{','.join(final)} after it",
            evidence=f"{FORCED_ZONES} is {','.join(forced)}; data nodes will be in {some(sorted(after))}",
            remedy="you need not do anything: if the task fails or ends early, Shardlift restores the list",
        )


def _nodes_by_zone(rule_input: RuleInput, to_zones: Mapping[str, str]) -> Counter[str]:
    """Count the data nodes in each zone. A node that is out of the cluster counts where it was."""
    zone = {node.name: node.zone for node in rule_input.cluster.nodes}
    zone |= {node.name: node.zone for node in rule_input.seen.nodes if node.zone}
    return Counter(to_zones.get(name, zone[name]) for name in expected_data(rule_input) if name in zone)


def _room(copies: int, nodes: Mapping[str, int], forced: Iterable[str]) -> int:
    """Return how many copies of one shard have a place."""
    ceiling = -(-copies // max(len(nodes.keys() | {*forced}), 1))
    return sum(min(count, ceiling) for count in nodes.values())
