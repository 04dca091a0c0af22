"""Quorum planning: how many master-eligible nodes a batch may contain, and when a temporary master may join.

Elasticsearch 7 and later, and OpenSearch, give votes to an odd number of nodes, such as five of six. After nodes leave,
the master shrinks this voting configuration if a majority of the old one agrees. Nodes that stop together therefore
count against the current configuration, while nodes that stop one after another do not. See planning/safety.py for the
proof.
"""

from collections.abc import Collection

from shardlift.messages.formatting import pluralize
from shardlift.planning.roles import get_expected_masters, is_data_node, is_master_eligible
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.safety import (
    MASTERS_MIN,
    MINIMUM_MASTERS,
    Electorate,
    build_electorate_from_minimum,
    compute_majority,
    has_legacy_discovery,
)

_SHRINK = "cluster.auto_shrink_voting_configuration"
_EXCLUSIONS_MAX = "cluster.max_voting_config_exclusions"
_EXCLUSIONS_DEFAULT = 10


def predict_electorate(rule_input: RuleInput) -> Electorate:
    """Return the nodes that are expected to elect the master once all master-eligible nodes have joined."""
    masters = get_expected_masters(rule_input)
    minimum = (
        rule_input.observation.settings.get_effective_value(MINIMUM_MASTERS)
        if has_legacy_discovery(rule_input.observation.nodes)
        else None
    )
    return build_electorate_from_minimum(masters, masters - _find_voting_only_nodes(rule_input), minimum)


def count_stoppable_masters(rule_input: RuleInput, masters: Collection[str]) -> int:
    """Return the number of master-eligible nodes that may stop together.

    The result is at least one, as in Elastic Cloud on Kubernetes (ECK). These limits apply:

    - The remaining nodes must form a majority even if every stopped node has a vote, because the voters are not known
      in advance.
    - Three electable nodes must remain, so that one more can fail after the voting configuration shrinks.
    - Only one node may stop if the voting configuration does not shrink automatically.
    - The engine limits the number of voting exclusions. Every node in the elected master's batch needs one.
    """
    if (
        has_legacy_discovery(rule_input.observation.nodes)
        or rule_input.observation.settings.get_effective_value(_SHRINK) == "false"
    ):
        return 1
    voters = len(masters) - (len(masters) % 2 == 0)
    electable = len({*masters} - _find_voting_only_nodes(rule_input))
    exclusions = rule_input.observation.settings.get_effective_value(_EXCLUSIONS_MAX) or ""
    limit = int(exclusions) if exclusions.isdecimal() else _EXCLUSIONS_DEFAULT
    return max(min(voters - compute_majority(voters), electable - MASTERS_MIN, limit), 1)


def find_relocating_masters(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of the dedicated masters that will change zones. Each is unable to vote while it moves.

    Missing nodes are excluded, because the task repairs them before any other node stops.
    """
    members = rule_input.observation.members
    return frozenset(
        node.name
        for node in rule_input.pending_nodes
        if node.name in rule_input.to_zones
        and (member := members.get(node.name)) is not None
        and is_master_eligible(node, member)
        and not is_data_node(node, member)
    )


def find_temporary_master_problem(rule_input: RuleInput) -> str | None:
    """Return the reason why a temporary master cannot safely join, or None.

    Elasticsearch 6 relies on `discovery.zen.minimum_master_nodes`, which must still be a majority after a master is
    added. Otherwise two halves of the cluster could each elect a master and accept writes.
    """
    if not has_legacy_discovery(rule_input.observation.nodes):
        return None
    value = rule_input.observation.settings.get_effective_value(MINIMUM_MASTERS)
    least = int(value) if value is not None and value.isdecimal() else 1
    masters = len(get_expected_masters(rule_input) - rule_input.spare_names) + 1
    if least >= compute_majority(masters):
        return None
    return (
        f"{MINIMUM_MASTERS} is {value or 'not set'}, "
        f"but {compute_majority(masters)} of the {pluralize(masters, 'master-eligible node')} "
        "must vote"
    )


def _find_voting_only_nodes(rule_input: RuleInput) -> frozenset[str]:
    """Return the names of the nodes with the role `voting_only` (Elasticsearch 7.3 and later)."""
    here = {member.name for member in rule_input.observation.nodes if "voting_only" in member.roles}
    return frozenset(here | {node.name for node in rule_input.missing_nodes if "voting_only" in node.roles})
