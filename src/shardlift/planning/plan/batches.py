"""Ordering of nodes, and their grouping into batches that stop together."""

from collections.abc import Collection, Iterable
from dataclasses import replace

from shardlift.model import Node, Observation, Severity
from shardlift.planning.plan.batch_quotas import BatchQuota, list_batch_quotas
from shardlift.planning.plan.canary_choice import move_canary_first
from shardlift.planning.plan.votes import count_stoppable_masters
from shardlift.planning.roles import get_expected_data_nodes, get_expected_masters, get_tier_rank, is_master_eligible
from shardlift.planning.rules.registry import check_batches
from shardlift.planning.rules.rule_input import RuleInput

Batches = tuple[tuple[Node, ...], ...]


def order_nodes(nodes: Iterable[Node], observation: Observation) -> tuple[Node, ...]:
    """Sort the nodes into the order in which a task processes them.

    1. Nodes that are missing from the cluster, because repairing them makes nothing worse.
    2. Nodes that are not master-eligible, by tier, because a newer master may reject an older node.
    3. Master-eligible nodes, by tier. The elected master comes last, so that the master changes only once.

    Within a tier, nodes are ordered by zone, with the elected master's zone last. One zone then soon has several
    upgraded nodes, which can take the replicas that older nodes cannot hold.
    """
    nodes = tuple(nodes)
    elected = next((node for node in nodes if node.name == observation.elected_master), None)
    zones = _order_zones(nodes, elected)

    def rank_node(node: Node) -> tuple[bool, bool, bool, int, int]:
        member = observation.find_node(node.name)
        return (
            member is not None,
            is_master_eligible(node, member),
            node is elected,
            get_tier_rank(node, member),
            zones.index(node.zone),
        )

    return tuple(sorted(nodes, key=rank_node))


def make_batches(rule_input: RuleInput) -> Batches:
    """Group the ordered nodes into the largest batches that the request allows and the rules prove safe.

    The nodes of a batch are in the same zone and tier, keep their data, and share no shard. A batch contains at most
    half of the data nodes, and one master-eligible node or as many as `count_stoppable_masters` allows. It is split
    where it would exceed a quota of `list_batch_quotas`. If a rule still blocks the result, nodes stop one at a time.
    """
    ordered = move_canary_first(order_nodes(rule_input.nodes_to_stop, rule_input.observation), rule_input)
    singles = tuple((node,) for node in ordered)
    limit = min(rule_input.batch_size, len(get_expected_data_nodes(rule_input)) // 2)
    if limit < 2 or not rule_input.strategy.keeps_data or rule_input.discards_data:  # noqa: PLR2004  (two make a batch)
        return singles
    batches = _group_into_batches(rule_input, limit, list_batch_quotas(rule_input))
    findings = check_batches(replace(rule_input, max_nodes_down=limit), batches)
    return singles if any(finding.severity is Severity.BLOCK for finding in findings) else batches


def explain_single_node_batches(rule_input: RuleInput) -> str:
    """Explain why nodes stop one at a time, even though the strategy would allow larger batches.

    Return an empty string if batches were possible, but were split to keep a role or a tier available.
    """
    data = len(get_expected_data_nodes(rule_input))
    limit = min(rule_input.batch_size, data // 2)
    if limit < 2:  # noqa: PLR2004  (as above)
        return f"at most half of the {data} data nodes may be down"
    batches = _group_into_batches(rule_input, limit, list_batch_quotas(rule_input))
    if len(_group_into_batches(rule_input, limit, ())) < len(batches) == len(rule_input.nodes_to_stop):
        return ""
    findings = check_batches(replace(rule_input, max_nodes_down=limit), batches)
    return next(
        (finding.reason for finding in findings if finding.severity is Severity.BLOCK),
        "they must be in the same zone and tier, share no shards, and not both be needed for the master quorum",
    )


def _group_into_batches(rule_input: RuleInput, limit: int, quotas: Collection[BatchQuota]) -> Batches:
    observation = rule_input.observation
    members = rule_input.observation.members
    # Ignore indices with a copy on every data node, which any two nodes share. A rule checks that one started copy
    # remains.
    everywhere = {index.name for index in observation.indices if index.is_auto_expanded_to_all}
    # Missing nodes are repaired first, so no master is missing when the first batch stops.
    masters = count_stoppable_masters(rule_input, get_expected_masters(rule_input))
    batches: list[list[Node]] = []
    batch_shards: set[tuple[str, int]] = set()
    alone = True
    for node in move_canary_first(_order_for_batching(rule_input), rule_input):
        shards = {copy.group for copy in observation.get_node_copies(node.name) if copy.index not in everywhere}
        last = batches[-1] if batches else []
        repair = node.name not in members
        fits = (
            not (alone or repair)
            and len(last) < limit
            and last[0].zone == node.zone
            and get_tier_rank(last[0], members[last[0].name]) == get_tier_rank(node, members[node.name])
            and not shards & batch_shards
            and sum(_is_master_eligible(rule_input, other) for other in (*last, node)) <= masters
            and all(quota.allows([other.name for other in (*last, node)]) for quota in quotas)
        )
        if fits:
            last.append(node)
            batch_shards |= shards
        else:
            batches.append([node])
            batch_shards = shards
        # The canary, which is the first node that needs no repair, stops alone. So does each repaired node.
        alone = repair or (
            rule_input.canary and all(other.name not in members for batch in batches[:-1] for other in batch)
        )
    return tuple(tuple(batch) for batch in batches)


def _order_for_batching(rule_input: RuleInput) -> list[Node]:
    """Sort the nodes by tier and then by zone, with master-eligible nodes last in each zone.

    The elected master is last overall. The master-eligible nodes of its zone and tier come right before it, so that
    they can share its batch, unless a warmer tier also has master-eligible nodes.
    """
    observation = rule_input.observation
    nodes = rule_input.nodes_to_stop
    elected = next((node for node in nodes if node.name == observation.elected_master), None)
    zones = _order_zones(nodes, elected)
    places = {node.name: _classify_node(rule_input, node) for node in nodes}
    warmest = max((tier for can_lead, tier, _ in places.values() if can_lead), default=0)
    last = None if elected is None else places[elected.name]

    def rank_node(node: Node) -> tuple[bool, bool, bool, int, int, bool]:
        can_lead, at, zone = position = places[node.name]
        return (
            observation.find_node(node.name) is not None,
            node is elected or (position == last and at == warmest),
            node is elected,
            at,
            zones.index(zone),
            can_lead,
        )

    return sorted(nodes, key=rank_node)


def _classify_node(rule_input: RuleInput, node: Node) -> tuple[bool, int, str]:
    """Return whether the node is master-eligible, its tier, and its zone."""
    return (
        _is_master_eligible(rule_input, node),
        get_tier_rank(node, rule_input.observation.find_node(node.name)),
        node.zone,
    )


def _order_zones(nodes: Iterable[Node], elected: Node | None) -> list[str]:
    """Return the zones in node order, with the elected master's zone last."""
    last = None if elected is None else elected.zone
    return sorted(dict.fromkeys(node.zone for node in nodes), key=lambda zone: zone == last)


def _is_master_eligible(rule_input: RuleInput, node: Node) -> bool:
    return is_master_eligible(node, rule_input.observation.find_node(node.name))
