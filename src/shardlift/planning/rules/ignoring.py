"""The effect of `--ignore-rule`, which turns a rule's predictions from blocks into warnings."""

import hashlib
from collections.abc import Iterable
from dataclasses import replace

from shardlift.messages.remedy import advise
from shardlift.model import Finding, Severity, TaskKind
from shardlift.model.finding import FindingTag, Prediction
from shardlift.planning.rules.rule_input import RuleInput

_TASKS_WITH_OPTION = {TaskKind.UPGRADING, TaskKind.REBOOTING}
_SAFEGUARDS = {
    "shard copies": """last_started_copy copies_can_return copies_fit no_shared_shards cluster_healthy nodes_present
        unavailable_budget data_nodes_minimum closed_indices_replicated tier_stays""",
    "the master quorum": "master_quorum one_master_at_a_time cluster_can_form voting_exclusions_clean bootstrap_over",
    "the version order": "version_hop_allowed tier_order last_old_master",
    "data directories": "data_outlives_container disk_room empty_disk_room",
    "the way to recover": "upgrade_finalized canary_decided way_back_exists kept_files_fit indices_backed_up",
    "the ability to read your indices": "index_compatible plugins_available",
}
_PROTECTS = {rule: subject for subject, rules in _SAFEGUARDS.items() for rule in rules.split()}


def apply_ignored_rules(finding: Finding, rule_input: RuleInput) -> Finding:
    """Return a block as a warning if the request ignores it. Otherwise, add to its remedy whether that is possible.

    A prediction of lasting harm also only warns if the task is needed to repair a node.
    """
    if finding.severity is not Severity.BLOCK:
        return finding
    if finding.prediction is Prediction.LASTING_HARM and rule_input.is_needed_for_repair:
        return replace(finding, severity=Severity.WARN)
    key = _make_key(finding, rule_input)
    obstacle = _find_obstacle(finding, key, rule_input)
    if finding.rule not in rule_input.ignore_rules:
        if obstacle or rule_input.kind not in _TASKS_WITH_OPTION or finding.tag is FindingTag.IGNORING_DELETES_DATA:
            return finding
        return _extend_remedy(finding, advise("or, if this finding is wrong, use `--ignore-rule {}`", finding.rule))
    if obstacle:
        return _extend_remedy(finding, f"`--ignore-rule` does not apply, because {obstacle}")
    return replace(finding, severity=Severity.WARN, reason=f"{finding.reason} (ignored)", tag=None, ignored_as=key)


def list_ignored_findings(findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the keys of the ignored findings, for `RuleOptions.accepted_findings`."""
    return tuple(sorted({finding.ignored_as for finding in findings if finding.ignored_as}))


def _extend_remedy(finding: Finding, addition: str) -> Finding:
    is_request = finding.commands == (finding.remedy,)
    return replace(finding, remedy=advise("send `{}`; {}" if is_request else "{}; {}", finding.remedy, addition))


def _find_obstacle(finding: Finding, key: str, rule_input: RuleInput) -> str:
    """Return why a block cannot be ignored, or an empty string if it can."""
    if finding.prediction is None:
        if finding.rule in _PROTECTS:
            return f"this rule protects {_PROTECTS[finding.rule]}"
        return "this finding is not a prediction that could be wrong"
    if finding.prediction is Prediction.FAILED_START and rule_input.downtime and not rule_input.can_save_rollback_data:
        return "all nodes stop together without rollback data, so a failed start would leave the cluster down"
    if rule_input.accepted_findings is not None and key not in rule_input.accepted_findings:
        return "this finding appeared after the request was accepted. To ignore it, abort and repeat the request"
    return ""


def _make_key(finding: Finding, rule_input: RuleInput) -> str:
    """Identify a finding in a way that stays the same in each hop of an upgrade path."""
    reason = finding.reason.replace(rule_input.image.reference, "")
    text = f"{finding.rule}\n{finding.subject}\n{reason}\n{finding.evidence}"
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:16]
