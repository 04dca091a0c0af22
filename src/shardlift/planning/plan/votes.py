"""Quorum planning: how many master-eligible nodes a batch may contain, and when a temporary master may join.

Elasticsearch 7 and later, and OpenSearch, give votes to an odd number of nodes, such as five of six. After nodes leave,
the master shrinks this voting configuration if a majority of the old one agrees. Nodes that stop together therefore
count against the current configuration, while nodes that stop one after another do not. See planning/safety.py for the
proof.
"""

from __future__ import annotations

from collections.abc import Collection

from shardlift.planning.roles import eligible, expected_masters, holds_data
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.safety import MASTERS_MIN, MINIMUM_MASTERS, Electorate, by_minimum, lacks_voting, majority

_SHRINK = "cluster.auto_shrink_voting_configuration"
_EXCLUSIONS_MAX, _EXCLUSIONS_DEFAULT = "cluster.max_voting_config_exclusions", 10


def expected_electorate(rule_input: RuleInput) -> Electorate:
    """Return the nodes that are expected to elect the master once all master-eligible nodes have joined."""
    masters = expected_masters(rule_input)
    minimum = rule_input.seen.settings.effective(MINIMUM_MASTERS) if lacks_voting(rule_input.seen.nodes) else None
    return by_minimum(masters, masters - _only_vote(rule_input), minimum)


def masters_at_once(rule_input: RuleInput, there: Collection[str]) -> int:
    """Return how many of the given master-eligible nodes may stop together. The minimum is one, as in ECK.

    The voters are not known in advance, so the remaining nodes must form a majority even if every stopped node has a
    vote. Three of them must be electable, so that one more can fail after the voting configuration shrinks. If it does
    not shrink automatically, only one node may stop.

    If the batch includes the elected master, all its nodes need a voting exclusion, and the engine limits their number.
    """
    if lacks_voting(rule_input.seen.nodes) or rule_input.seen.settings.effective(_SHRINK) == "false":
        return 1
    voters = len(there) - (len(there) % 2 == 0)
    electable = len({*there} - _only_vote(rule_input))
    exclusions = rule_input.seen.settings.effective(_EXCLUSIONS_MAX) or ""
    most = int(exclusions) if exclusions.isdecimal() else _EXCLUSIONS_DEFAULT
    return max(min(voters - majority(voters), electable - MASTERS_MIN, most), 1)


def moved_masters(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of the dedicated masters that will change zones, and so temporarily lose their vote.

    Missing nodes are excluded, because the task repairs them before any other node stops.
    """
    members = rule_input.seen.members
    return frozenset(
        node.name
        for node in rule_input.waiting
        if node.name in rule_input.to_zones
        and (member := members.get(node.name)) is not None
        and eligible(node, member)
        and not holds_data(node, member)
    )


def temporary_master_problem(rule_input: RuleInput) -> str | None:
    """Return why a temporary master cannot safely join, or None if it can.

    Elasticsearch 6 relies on `discovery.zen.minimum_master_nodes`, which must still be a majority with one more master.
    Otherwise two halves of the cluster could each elect a master and accept writes.
    """
    if not lacks_voting(rule_input.seen.nodes):
        return None
    value = rule_input.seen.settings.effective(MINIMUM_MASTERS)
    least = int(value) if value is not None and value.isdecimal() else 1
    masters = len(expected_masters(rule_input) - rule_input.spares) + 1
    if least >= majority(masters):
        return None
    return (
        f"{MINIMUM_MASTERS} is {value or 'not set'}, but {majority(masters)} of the {masters} master-eligible nodes "
        "must vote"
    )


def _only_vote(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of the nodes with the role `voting_only` (Elasticsearch 7.3 and later)."""
    here = {member.name for member in rule_input.seen.nodes if "voting_only" in member.roles}
    return frozenset(here | {node.name for node in rule_input.out if "voting_only" in node.roles})
