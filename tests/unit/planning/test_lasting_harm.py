"""Tests that evidence of lasting harm blocks, can be ignored, and never prevents a repair."""

import json
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from shardlift.model import EngineKind, HostReport, Readiness, Rehearsal, Severity, Strategy, TaskKind, Version
from shardlift.model.deprecation_log import DeprecatedUse, DeprecationLog
from shardlift.model.home_files import HomeChanges, HomeFile
from shardlift.planning.rules.registry import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    NEW,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
)
from tests.support.planning.rule_cases import BLOCKS, HOST

ES = EngineKind.ELASTICSEARCH
UNREADABLE = Rehearsal(starts=False, cause="unknown setting [index.x]", refuses_metadata=True)


def make_upgrade(old: str, new: str, engine: EngineKind = ES, **more: object) -> RuleInput:
    nodes = tuple(make_observed_node(name, old, engine=engine) for name in NAMES)
    index = make_observed_index(created_by=engine, created_on=Version.parse(old))
    values = {"nodes": nodes, "indices": (index,), "image": replace(NEW, engine=engine, version=Version.parse(new))}
    return make_rule_input(**(values | more))


def make_logged_upgrade(message: str, old: str = "1.3.20", new: str = "2.19.4") -> RuleInput:
    log = DeprecationLog((DeprecatedUse(message, datetime.now(UTC)),))
    return make_upgrade(old, new, EngineKind.OPENSEARCH, deprecation_logs={NAMES[0]: log})


def make_restart(host: HostReport, **more: object) -> RuleInput:
    return make_rule_input(
        Strategy.IN_PLACE, kind=TaskKind.REBOOTING, selected_nodes=frozenset(NAMES), hosts={NAMES[1]: host}, **more
    )


def list_severities(rule: str, rule_input: RuleInput) -> set[Severity]:
    return {finding.severity for finding in check_plan(rule_input) if finding.rule == rule}


DICTIONARY = replace(HOST, home_changes=HomeChanges((HomeFile("plugins/ik/config/brands.dic", "plugin"),)))
HARMS = {
    "Joda pattern": ("date_formats_compatible", BLOCKS["date_formats_compatible"]),
    "duplicate buckets": ("known_faults", make_upgrade("8.12.2", "8.13.2")),
    "comparison": ("comparison_passed", BLOCKS["comparison_passed"]),
    "dictionary": ("engine_files_unchanged", make_rule_input(hosts={NAMES[1]: DICTIONARY})),
    "mapping type": ("no_deprecated_requests", make_logged_upgrade("[types removal] Specifying types in bulk")),
    "old client": (
        "clients_supported",
        make_upgrade("7.17.29", "8.19.4", readiness=Readiness(user_agents=frozenset({"Elastic-filebeat/6.8.23"}))),
    ),
    "unknown member": ("members_known", BLOCKS["members_known"]),
    "dangling index": ("dangling_indices", BLOCKS["dangling_indices"]),
    "reboot": ("node_restarts", make_restart(replace(HOST, rehearsal=UNREADABLE), reboots=True)),
    "script": ("node_restarts", make_restart(replace(HOST, rehearsal=UNREADABLE, has_operator_script=True))),
}


@pytest.mark.parametrize("case", HARMS)
def test_harm_blocks(case: str) -> None:
    assert Severity.BLOCK in list_severities(*HARMS[case])


@pytest.mark.parametrize("case", HARMS)
@pytest.mark.parametrize("downtime", [False, True])
def test_harm_can_be_ignored(case: str, *, downtime: bool) -> None:
    rule, rule_input = HARMS[case]
    assert Severity.BLOCK not in list_severities(rule, replace(rule_input, ignore_rules=(rule,), downtime=downtime))


@pytest.mark.parametrize("case", HARMS)
def test_harm_does_not_prevent_repair(case: str) -> None:
    rule, rule_input = HARMS[case]
    nodes = tuple(node for node in rule_input.observation.nodes if node.name != NAMES[0])
    selected = rule_input.selected_nodes and frozenset(NAMES[:1])
    repair = replace(rule_input, observation=replace(rule_input.observation, nodes=nodes), selected_nodes=selected)
    assert Severity.BLOCK not in list_severities(rule, repair)


@pytest.mark.parametrize(
    ("rule", "rule_input"),
    [
        ("known_faults", make_upgrade("3.2.0", "3.3.0", EngineKind.OPENSEARCH)),
        ("no_deprecated_requests", make_logged_upgrade("Deprecated field [interval] used")),
        ("dangling_indices", make_rule_input(Strategy.IN_PLACE, dangling=("ghost",))),
        ("members_known", make_rule_input(nodes=(*make_observation().nodes, make_observed_node("new-1", "3.4.0")))),
    ],
)
def test_guess_only_warns(rule: str, rule_input: RuleInput) -> None:
    assert list_severities(rule, rule_input) == {Severity.WARN}


def test_data_stream_shows_that_known_issue_applies() -> None:
    rule_input = make_upgrade("3.2.0", "3.3.0", EngineKind.OPENSEARCH, indices=(make_observed_index(".ds-logs-1"),))
    assert Severity.BLOCK in list_severities("known_faults", rule_input)


@pytest.mark.parametrize("rule", ["members_known", "dangling_indices"])
def test_harm_that_appears_during_task_blocks_next_node(rule: str) -> None:
    findings = check_node(replace(BLOCKS[rule], node=CLUSTER.nodes[0]))
    assert [finding.severity for finding in findings if finding.rule == rule] == [Severity.BLOCK]


def test_joda_finding_prints_corrected_template() -> None:
    def make_template(day: str, dynamic: str) -> dict:
        mappings = {"dynamic_date_formats": [dynamic], "properties": {"day": {"type": "date", "format": day}}}
        return {"index_patterns": ["events-*"], "aliases": {"events": {}}, "mappings": {"_doc": mappings}}

    joda = BLOCKS["date_formats_compatible"]
    readiness = replace(joda.observation.readiness, legacy_templates={"events": make_template("YYYY-MM-dd", "YYYY/MM")})
    findings = check_plan(replace(joda, observation=replace(joda.observation, readiness=readiness)))
    (request,) = (finding.commands[0] for finding in findings if finding.rule == "date_formats_compatible")
    assert json.loads(request.removeprefix("PUT _template/events ")) == make_template("8uuuu-MM-dd", "8uuuu/MM")


def test_joda_finding_lists_patterns_if_template_cannot_be_read() -> None:
    findings = check_plan(BLOCKS["date_formats_compatible"])
    assert "replace YYYY-MM-dd with 8uuuu-MM-dd" in "".join(finding.remedy for finding in findings)
