"""Tests for which findings `--ignore-rule` turns into warnings."""

from dataclasses import replace

import pytest

from shardlift.errors import UsageError
from shardlift.model import EngineKind, Finding, Rehearsal, Severity, TaskKind, Version
from shardlift.planning.rules import ignoring
from shardlift.planning.rules.ignoring import apply_ignored_rules, list_ignored_findings
from shardlift.planning.rules.registry import RULES, check_hosts, check_plan, require_known_rules
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import HOST, NAMES, NEW, make_observed_node, make_rule_input
from tests.support.planning.rule_cases import BLOCKS

_RULES = {rule.id: rule for rule in RULES}


def make_failed_rehearsal(cause: str = "unknown setting", *, refuses_metadata: bool = False) -> RuleInput:
    rehearsal = Rehearsal(starts=False, cause=cause, refuses_metadata=refuses_metadata)
    return make_rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)})


def find_result(rule_input: RuleInput, **options: object) -> Finding:
    findings = check_hosts(replace(rule_input, **{"ignore_rules": ("target_starts",), **options}))
    (finding,) = (finding for finding in findings if finding.rule == "target_starts")
    return finding


def test_block_names_option_last_and_becomes_warning_with_it() -> None:
    assert find_result(make_failed_rehearsal(), ignore_rules=()).remedy.endswith("`--ignore-rule target_starts`")
    finding = find_result(make_failed_rehearsal())
    assert (finding.severity, finding.reason.endswith("(ignored)")) == (Severity.WARN, True)


def test_option_is_not_offered_to_tasks_that_lack_it() -> None:
    rule_input = replace(make_failed_rehearsal(), kind=TaskKind.REPLACING)
    (finding,) = _RULES["target_starts"](rule_input)
    assert apply_ignored_rules(finding, rule_input) == finding


def test_rejected_metadata_cannot_be_ignored(wording) -> None:
    finding = find_result(make_failed_rehearsal(refuses_metadata=True))
    assert (finding.severity, finding.remedy.rpartition("; ")[2]) == (Severity.BLOCK, wording)


@pytest.mark.parametrize(("problems", "severity"), [({}, Severity.WARN), ({NAMES[0]: "no hard links"}, Severity.BLOCK)])
def test_failed_start_in_full_cluster_restart_needs_rollback_data(problems: dict[str, str], severity: Severity) -> None:
    finding = find_result(make_failed_rehearsal(), downtime=True, rollback_data_problems=problems)
    assert (finding.severity, "without rollback data" in finding.remedy) == (severity, bool(problems))


def test_only_accepted_findings_are_ignored_later() -> None:
    accepted = list_ignored_findings([find_result(make_failed_rehearsal())])
    assert find_result(make_failed_rehearsal(), accepted_findings=accepted).severity is Severity.WARN
    new = find_result(make_failed_rehearsal("jar hell"), accepted_findings=accepted)
    assert (new.severity, "after the request was accepted" in new.remedy) == (Severity.BLOCK, True)


@pytest.mark.parametrize("rule_id", BLOCKS)
def test_rule_without_documented_exception_always_blocks(rule_id: str) -> None:
    rule, rule_input = _RULES[rule_id], replace(BLOCKS[rule_id], ignore_rules=tuple(_RULES))
    blocking = [replace(finding, rule=rule_id) for finding in rule(rule_input) if finding.severity is Severity.BLOCK]
    results = [apply_ignored_rules(finding, rule_input) for finding in blocking]
    assert results
    assert rule.ignorable or all("does not apply, because" in finding.remedy for finding in results)


def test_safeguards_are_rules_without_exceptions() -> None:
    assert not [rule_id for rule_id in ignoring._PROTECTS if _RULES[rule_id].ignorable]


def test_unknown_rule_is_rejected_with_suggestion(wording) -> None:
    with pytest.raises(UsageError) as raised:
        require_known_rules(["known_faults", "certificate_valid"])
    assert raised.value.explanation == wording


@pytest.mark.parametrize("typed", ["all", "cluster_health"])
def test_unknown_rule_suggests_no_rule_that_cannot_be_ignored(typed: str) -> None:
    with pytest.raises(UsageError) as raised:
        require_known_rules([typed])
    assert [rule.id for rule in RULES if not rule.ignorable and rule.id in (raised.value.remedy or "")] == []


@pytest.mark.slow
def test_option_accepts_several_rules_with_commas(shardlift) -> None:
    assert shardlift("cluster", "create", "shop", "--image", "opensearch:2.19.4", "--driver", "sim")[0] == 0
    _, out, _ = shardlift(
        "check", "shop", "--ignore-rule", "known_faults, hosts_ready", "--ignore-rule", "target_starts"
    )
    assert "--ignore-rule known_faults --ignore-rule hosts_ready --ignore-rule target_starts" in out


def find_known_issue_severities(rule_input: RuleInput) -> set[Severity]:
    findings = check_plan(replace(rule_input, ignore_rules=("known_faults",)))
    return {finding.severity for finding in findings if finding.rule == "known_faults"}


def test_known_issue_with_failing_requests_can_be_ignored() -> None:
    assert find_known_issue_severities(BLOCKS["known_faults"]) == {Severity.WARN}


def test_known_issue_that_can_lose_documents_cannot_be_ignored() -> None:
    nodes = tuple(replace(make_observed_node(name, "9.4.0"), engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=Version(9, 5, 2))
    assert find_known_issue_severities(make_rule_input(nodes=nodes, image=image)) == {Severity.BLOCK}
