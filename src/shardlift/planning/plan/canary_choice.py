"""The choice of the canary, which holds no shard copies while it waits for an approval."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from shardlift.model import AWARENESS_ATTRIBUTES, Node, Observation, get_forced_awareness_key
from shardlift.planning.allocation.eligibility import count_allocatable_copies, find_eligible_nodes
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.plan.canary import can_run_ml_jobs
from shardlift.planning.roles import get_tier_rank, is_master_eligible
from shardlift.planning.rules.rule_input import RuleInput


def move_canary_first(ordered: Sequence[Node], rule_input: RuleInput) -> Sequence[Node]:
    """Move the best canary of the first tier ahead of all nodes that need no repair.

    In order of importance, it is not the elected master, is not master-eligible, cannot run the cluster's machine
    learning jobs, leaves the fewest shards without a replica, and leaves the most copies.
    """
    observation = rule_input.observation
    members = observation.members
    present = [node for node in ordered if node.name in members]
    if not rule_input.canary or not present:
        return ordered
    tier = get_tier_rank(present[0], members[present[0].name])
    peers = [node for node in present if get_tier_rank(node, members[node.name]) == tier]
    unreplicated, lost = _count_lost_copies(observation, {node.name for node in peers})

    def rank_node(node: Node) -> tuple[bool, bool, bool, int, int]:
        return (
            node.name == observation.elected_master,
            is_master_eligible(node, members[node.name]),
            can_run_ml_jobs(node, rule_input),
            unreplicated[node.name],
            lost[node.name],
        )

    canary = min(peers, key=rank_node)
    return sorted(ordered, key=lambda node: (node.name in members, node is not canary))


def _count_lost_copies(observation: Observation, candidates: Collection[str]) -> tuple[Counter[str], Counter[str]]:
    """Count for each candidate the shards that it would leave with at most one copy, and all copies that they lose.

    This considers roles, filters, tiers and awareness. Only the dry run also considers disks and shard limits, because
    simulating every candidate would take too long on a large cluster.
    """
    eligible = find_eligible_nodes(observation)
    exempts = all(node.has_auto_expand_exemption for node in observation.nodes)
    shards: Counter[tuple[frozenset[str], int, bool]] = Counter()
    for index in observation.indices:
        is_aware = not (exempts and index.is_auto_expanded_to_all)
        shards[eligible[index.name], index.replicas + 1, is_aware] += index.primaries
    awareness = _list_awareness_values(observation)
    unreplicated: Counter[str] = Counter()
    lost: Counter[str] = Counter()
    for (names, copies, is_aware), count in shards.items():
        # A node that lacks an awareness attribute receives no copies.
        usable = {name for name in names if awareness.keys() <= observation.members[name].attributes.keys()}
        zones = {
            attribute: Counter(observation.members[name].attributes[attribute] for name in usable)
            for attribute in (awareness if is_aware else ())
        }
        before = min(copies, len(usable), *(count_allocatable_copies(copies, zones[at], awareness[at]) for at in zones))
        for name in usable.intersection(candidates):
            own = observation.members[name].attributes
            rooms = (count_allocatable_copies(copies, zones[at] - Counter([own[at]]), awareness[at]) for at in zones)
            after = min(before, len(usable) - 1, *rooms)
            lost[name] += count * (before - after)
            unreplicated[name] += count * (after < before and after <= 1)
    return unreplicated, lost


def _list_awareness_values(observation: Observation) -> Mapping[str, frozenset[str]]:
    """Return the values of each awareness attribute. The canary's value still counts while it is excluded."""
    settings = observation.settings
    holders = [node for node in observation.nodes if node.is_data_node or node.is_dedicated_search_node]
    return {
        attribute: frozenset(node.attributes[attribute] for node in holders if attribute in node.attributes).union(
            parse_list_setting(settings.get_effective_value(get_forced_awareness_key(attribute)))
        )
        for attribute in parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES))
    }
