"""Handling of what an evacuation leaves on the canary: machine learning jobs and closed indices of old releases.

An allocation exclusion does not apply to jobs. A job on the canary saves model snapshots with a minimum version, and
older nodes may refuse to open the job after a rejection.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardlift.model import Node, TaskKind
from shardlift.planning.rejection import list_unrouted
from shardlift.planning.roles import eligible, holds_data, roles, tier
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.text.printed import named
from shardlift.text.readable import some


def prefer_canary_without_ml(ordered: Sequence[Node], rule_input: RuleInput) -> Sequence[Node]:
    """Move a node without the `ml` role ahead of the canary, if it has the same tier and master eligibility."""
    seen = rule_input.seen
    members = [node for node in ordered if node.name in seen.members]
    if not members or not _may_run_jobs(members[0], rule_input):
        return ordered

    def rank(node: Node) -> tuple[bool, int, bool]:
        return eligible(node, seen.node(node.name)), tier(node, seen.node(node.name)), node.name == seen.elected

    peers = (node for node in members if rank(node) == rank(members[0]) and not _may_run_jobs(node, rule_input))
    canary = next(peers, members[0])
    return sorted(ordered, key=lambda node: (node.name in seen.members, node is not canary))


def canary_warnings(name: str | None, rule_input: RuleInput) -> tuple[str, ...]:
    """Return warnings about the risks of rejecting this canary."""
    if name is None:
        return ()
    warnings = []
    if _may_run_jobs(rule_input.cluster.node(name), rule_input):
        warnings.append(
            f"Machine learning jobs can run on the canary {named(name)}, and may not reopen on the old version after a "
            "rejection. GET _ml/anomaly_detectors/_stats shows the node of each job. Revert affected jobs to a model "
            "snapshot from before the upgrade."
        )
    if closed := list_closed_at_risk(name, rule_input):
        warnings.append(
            f"The canary {named(name)} cannot be rejected, because the engine does not relocate these closed indices: "
            f"{some([*map(named, closed)])}. To allow a rejection, open them before the upgrade."
        )
    return tuple(warnings)


def list_closed_at_risk(canary: str, rule_input: RuleInput) -> list[str]:
    """Return the closed indices that a rejection could delete with the canary's data."""
    seen = rule_input.seen
    if rule_input.kind is not TaskKind.UPGRADING or not holds_data(rule_input.cluster.node(canary), seen.node(canary)):
        return []
    return list_unrouted((index.name for index in seen.indices if index.closed), seen.shards)


def _may_run_jobs(node: Node, rule_input: RuleInput) -> bool:
    member = rule_input.seen.node(node.name)
    if not rule_input.canary or rule_input.kind is not TaskKind.UPGRADING or member is None:
        return False
    # Elasticsearch 6 has no `ml` role, and marks these nodes only with attributes.
    return "ml" in rule_input.seen.jobs and ("ml" in roles(node, member) or "ml.max_open_jobs" in member.attributes)
