"""The nodes on which a restored index can start, and the allocation filters that would keep it off all of them.

A primary that no node accepts fails to restore permanently, even if such a node joins a moment later. Sources:
`FilterAllocationDecider`, `DataTierAllocationDecider`, `RestoreInProgressAllocationDecider`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from shardlift.model import ClusterSettings, InstanceType, Node, ObservedNode
from shardlift.model.observation import Members
from shardlift.model.restore import IndexSettings
from shardlift.planning.allocation.filters import is_filter_match, list_tier_settings, parse_allocation_filters
from shardlift.planning.allocation.limits import parse_limit_setting, parse_list_setting

_ALLOCATION = "routing.allocation."
_FILTER_PREFIXES = tuple(f"index.{_ALLOCATION}{kind}." for kind in ("require", "include", "exclude"))
_NAME_KEYS = frozenset({"_name", "name"})
_ANY_DATA = frozenset({"data"})


@dataclass(frozen=True, slots=True)
class Candidate:
    """A node of the target cluster. `observed` is None if it is absent: only its name and roles are known then."""

    name: str
    roles: frozenset[str]
    observed: ObservedNode | None = None
    host_name: str = ""
    id: str = ""
    address: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Placement:
    """Where an index can start.

    `unmet`: the filter settings that must be dropped, with their values.
    `awaited`: the absent nodes that may meet the other filters. It is empty if a node that is present meets them.
    `nodes`: how many nodes can hold the index without `unmet`, including the absent ones.
    `unplaced_copies`: the number of shard copies for which these nodes have no room.
    """

    unmet: IndexSettings = field(default_factory=dict)
    awaited: tuple[str, ...] = ()
    nodes: int = 0
    unplaced_copies: int = 0


@dataclass(frozen=True, slots=True)
class _Condition:
    """Filter settings that are kept or dropped together. `select` returns the nodes that meet them."""

    keys: tuple[str, ...]
    select: Callable[[Sequence[Candidate]], list[Candidate]]


def select_filters(settings: IndexSettings) -> dict[str, str]:
    """Return the allocation filters among an index's flat settings, including its tier preference."""
    return {key: value for key, value in settings.items() if key.startswith(_FILTER_PREFIXES) and value}


def needs_host_names(indices: Iterable[IndexSettings]) -> bool:
    return any(key.endswith("._host") for settings in indices for key in select_filters(settings))


def list_candidates(members: Members, stored: Iterable[Node], host_names: Mapping[str, str]) -> list[Candidate]:
    """Return the nodes that respond, and those that the master or Shardlift knows. `host_names` is keyed by node ID."""
    absent = {node.name: _ANY_DATA for node in members.unresponsive}
    for node in stored:
        has_data = node.instance_type in {InstanceType.ESS, InstanceType.COLD}
        absent[node.name] = frozenset(node.roles) or (_ANY_DATA if has_data else frozenset())
    present = [
        Candidate(
            node.reported_name or node.name,
            node.roles,
            node,
            host_names.get(node.id, ""),
            node.id,
            node.address,
            node.attributes,
        )
        for node in members.responding
    ]
    return present + [Candidate(name, roles) for name, roles in sorted(absent.items()) if name not in members.details]


def assess_placements(
    indices: Mapping[str, IndexSettings], nodes: Sequence[Candidate], cluster: ClusterSettings
) -> dict[str, Placement]:
    """Return the placement of each index, given its flat settings."""
    tier_keys = list_tier_settings(node.observed for node in nodes if node.observed)
    # The cluster's filters are the operator's current choice. They limit replicas, but never cause a drop.
    allowed = list(nodes)
    effective = {**cluster.defaults, **cluster.persistent, **cluster.transient}
    for condition in _list_conditions(effective, "cluster", tier_keys):
        allowed = condition.select(allowed)
    allowed_names = {node.name for node in allowed}
    placements = {}
    for name, settings in indices.items():
        holders, unmet = _apply_filters(settings, [node for node in nodes if _can_hold(node, settings)], tier_keys)
        is_waiting = select_filters(settings).keys() - unmet and not any(node.observed for node in holders)
        count = sum(node.name in allowed_names for node in holders)
        awaited = tuple(node.name for node in holders) if is_waiting else ()
        placements[name] = Placement(unmet, awaited, count, _count_unplaced_copies(settings, count))
    return placements


def _apply_filters(
    settings: IndexSettings, nodes: list[Candidate], tier_keys: Sequence[str]
) -> tuple[list[Candidate], dict[str, str]]:
    """Return the nodes that remain, and the filters that would have left none.

    Of two filters that only contradict each other, the one that comes first is kept.
    """
    if _is_partial_mount(settings):  # the engine requires its tier preference
        tier_keys = ()
    unmet: dict[str, str] = {}
    for condition in _list_conditions(settings, "index", tier_keys) if nodes else ():
        if selected := condition.select(nodes):
            nodes = selected
        else:
            unmet |= {key: settings[key] for key in condition.keys}
    return nodes, unmet


def _list_conditions(settings: IndexSettings, scope: str, tier_keys: Sequence[str]) -> Iterator[_Condition]:
    """Yield the tiers, then the attributes, and then the filters on single nodes, such as the pin of a shrink."""
    for key in tier_keys:
        if key.startswith(scope) and (tiers := parse_list_setting(settings.get(key))):
            yield _Condition((key,), partial(_select_tier, key, tiers))
    conditions = []
    for found in parse_allocation_filters(settings, scope):
        # A node needs only one of the `include` terms, but must pass each of the others.
        for terms in [found.terms] if found.kind == "include" else [(term,) for term in found.terms]:
            keys = tuple(f"{scope}.{_ALLOCATION}{found.kind}.{key}" for key, _ in terms)
            conditions.append(_Condition(keys, partial(_select_matching, found.kind, terms)))
    yield from sorted(conditions, key=lambda condition: "._" in condition.keys[0])


def _select_matching(
    kind: str, terms: Sequence[tuple[str, tuple[str, ...]]], nodes: Sequence[Candidate]
) -> list[Candidate]:
    return [node for node in nodes if any(_may_pass(node, kind, key, values) for key, values in terms)]


def _may_pass(node: Candidate, kind: str, key: str, values: tuple[str, ...]) -> bool:
    if node.observed is None and key not in _NAME_KEYS:
        return True
    if key == "_host" and node.host_name:
        host = replace(node, name=node.host_name)
        hits = [
            is_filter_match(host, "_name", (value,), kind) or is_filter_match(node, "_ip", (value,), kind)
            for value in values
        ]
        is_match = all(hits) if kind == "require" else any(hits)
    else:
        is_match = is_filter_match(node, key, values, kind)
    return is_match is not (kind == "exclude")


def _select_tier(key: str, tiers: Sequence[str], nodes: Sequence[Candidate]) -> list[Candidate]:
    def is_in(node: Candidate, tier: str) -> bool:
        return "data" in node.roles or tier in node.roles

    if ".exclude." in key:
        return [node for node in nodes if not any(is_in(node, tier) for tier in tiers)]
    if key.endswith("._tier_preference"):  # the engine uses the first tier that has a node at the moment
        used = next((at for at, tier in enumerate(tiers) if any(n.observed and is_in(n, tier) for n in nodes)), None)
        tiers = tiers if used is None else tiers[used : used + 1]
    quantifier = all if ".require." in key else any
    return [node for node in nodes if quantifier(is_in(node, tier) for tier in tiers)]


def _is_partial_mount(settings: IndexSettings) -> bool:
    return settings.get("index.store.snapshot.partial") == "true"


def _can_hold(node: Candidate, settings: IndexSettings) -> bool:
    if settings.get("index.store.type") == "remote_snapshot":
        return not node.roles.isdisjoint({"search", "warm"})
    if _is_partial_mount(settings):
        return not node.roles.isdisjoint({"data", "data_frozen"})
    return any(role == "data" or role.startswith("data_") for role in node.roles - {"data_frozen"})


def _count_unplaced_copies(settings: IndexSettings, nodes: int) -> int:
    shards = parse_limit_setting(settings.get("index.number_of_shards"))
    replicas = settings.get("index.number_of_replicas")
    if (expansion := settings.get("index.auto_expand_replicas", "false")) != "false":
        replicas = expansion.partition("-")[0]
    copies = parse_limit_setting(replicas) + 1
    room = nodes * min(parse_limit_setting(settings.get(f"index.{_ALLOCATION}total_shards_per_node")) or shards, shards)
    return max(shards * copies - room, 0)
