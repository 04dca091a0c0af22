"""Limits on how many nodes of a role or a tier may stop together."""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass

from shardlift.planning.allocation.eligibility import find_eligible_nodes
from shardlift.planning.role_holders import COORDINATING, find_client_nodes, find_service_holders, find_tier_holders
from shardlift.planning.roles import get_tier_rank, is_data_node
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.shard_limits import count_required_nodes, find_counted_nodes


@dataclass(frozen=True, slots=True)
class BatchQuota:
    """A batch of several nodes may contain at most `stoppable` of the nodes in `names`."""

    names: frozenset[str]
    stoppable: int

    def allows(self, batch: Collection[str]) -> bool:
        return len(self.names.intersection(batch)) <= self.stoppable


def list_batch_quotas(rule_input: RuleInput) -> frozenset[BatchQuota]:
    """Return the quotas that keep the cluster usable while a batch is down.

    Each role, each tier and each index keeps one of its nodes. Each tier keeps half of its nodes for its load, and the
    cluster stays within its shard limit.
    """
    services = find_service_holders(rule_input)
    needed = {*services.values(), *find_tier_holders(rule_input).values()}
    optional = {*find_eligible_nodes(rule_input.observation).values()}
    if COORDINATING not in services:
        optional.add(find_client_nodes(rule_input))
    needed |= {names for names in optional if len(names) > 1}
    counted = find_counted_nodes(rule_input)
    return frozenset(
        {
            *(BatchQuota(names, len(names) - 1) for names in needed),
            *(BatchQuota(names, max(len(names) // 2, 1)) for names in _group_by_tier(rule_input)),
            BatchQuota(counted, max(len(counted) - count_required_nodes(rule_input), 1)),
        }
    )


def _group_by_tier(rule_input: RuleInput) -> list[frozenset[str]]:
    """Return the data nodes of each tier, or nothing if the cluster has only one tier."""
    tiers: dict[int, set[str]] = defaultdict(set)
    for node in rule_input.cluster.nodes:
        member = rule_input.observation.find_node(node.name)
        if is_data_node(node, member):
            tiers[get_tier_rank(node, member)].add(node.name)
    return [frozenset(names) for names in tiers.values() if len(tiers) > 1]
