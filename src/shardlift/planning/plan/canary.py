"""The risks of a canary: indices that lose their replicas, and the jobs and old closed indices that stay on it.

Allocation exclusions do not apply to machine learning jobs. A job on the canary saves model snapshots that require a
minimum engine version, so older nodes may refuse to open the job after the canary is rejected.
"""

from collections.abc import Sequence

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model import Finding, Node, TaskKind
from shardlift.planning.rejection import list_closed_indices_without_routing
from shardlift.planning.role_holders import infer_roles
from shardlift.planning.roles import is_data_node
from shardlift.planning.rules.rule_input import RuleInput, informs


def list_canary_warnings(name: str | None, rule_input: RuleInput) -> tuple[str, ...]:
    """Return warnings about the risks of rejecting this canary."""
    if name is None:
        return ()
    warnings = []
    if can_run_ml_jobs(rule_input.cluster.get_node(name), rule_input):
        warnings.append(
            f"Machine learning jobs can run on the canary {quote_name(name)}, "
            "and may not reopen on the old version after a "
            "rejection. GET _ml/anomaly_detectors/_stats shows the node of each job. Revert affected jobs to a model "
            "snapshot from before the upgrade."
        )
    if closed := list_closed_indices_at_risk(name, rule_input):
        warnings.append(
            f"The canary {quote_name(name)} cannot be rejected, "
            "because the engine does not relocate these closed indices: "
            f"{format_names([*map(quote_name, closed)])}. To allow a rejection, open them before the upgrade."
        )
    return tuple(warnings)


def report_single_copy_indices(rule_input: RuleInput, canary: str, indices: Sequence[str]) -> Finding:
    """Return the warning about replicated indices that have only one copy while the canary waits."""
    names = frozenset(indices)
    expanding = sum(index.has_auto_expand_replicas for index in rule_input.observation.indices if index.name in names)
    causes = [
        *(["auto_expand_replicas drops the replica"] if expanding else []),
        *(["no other node can hold the replica"] if expanding < len(names) else []),
    ]
    without = "use --no-canary" if rule_input.kind is TaskKind.UPGRADING else "omit --canary"
    return informs(
        format_names(indices),
        reason=f"{pluralize(len(indices), 'index has', 'indices have')} only one copy until you approve the canary",
        evidence=f"{quote_name(canary)} receives no shards until then, and {', or '.join(causes)}",
        remedy=f"approve it soon, or {without}, or add a data node that can hold these indices",
        rule="canary_keeps_replicas",
    )


def list_closed_indices_at_risk(canary: str, rule_input: RuleInput) -> list[str]:
    """Return the closed indices that a rejection could delete with the canary's data."""
    observation = rule_input.observation
    if rule_input.kind is not TaskKind.UPGRADING or not is_data_node(
        rule_input.cluster.get_node(canary), observation.find_node(canary)
    ):
        return []
    return list_closed_indices_without_routing(
        (index.name for index in observation.indices if index.closed), observation.shards
    )


def can_run_ml_jobs(node: Node, rule_input: RuleInput) -> bool:
    member = rule_input.observation.find_node(node.name)
    if not rule_input.canary or rule_input.kind is not TaskKind.UPGRADING or member is None:
        return False
    return "ml" in rule_input.observation.active_features and "ml" in infer_roles(member, {})
