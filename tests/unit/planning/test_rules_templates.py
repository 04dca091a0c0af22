"""Tests for the check of templates. long/engines/test_template_corrections.py runs the same cases on real nodes."""

from dataclasses import replace

import pytest

from shardlift.engine.readiness import parse_templates
from shardlift.engine.templates import parse_template_definitions
from shardlift.model import EngineKind, PlannedHop, Readiness, Severity, Version
from shardlift.model.cluster_objects import ObjectKind
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.rules.registry import check_plan
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import NAMES, make_observed_node, make_rule_input
from tests.support.remedies.remedy_parser import parse_remedy_options
from tests.support.remedies.templates import CORRECTABLE, HARMLESS, KINDS, MANUAL, build_template_body

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
LEGACY, COMPOSABLE = ObjectKind.LEGACY_TEMPLATE, ObjectKind.INDEX_TEMPLATE
CAMEL_CASE = CORRECTABLE["camel-case"]


def make_readiness(kind, body, name="logs"):
    """Return the readiness data of a cluster whose state has the template that this request body stores."""
    if kind is LEGACY:
        metadata = {"templates": {name: {**body, "mappings": {"_doc": body.get("mappings", {})}}}}
    else:
        metadata = {kind.value: {kind.value: {name: body}}}
    state = {"metadata": metadata}
    return Readiness(parse_templates(state), (), template_definitions=parse_template_definitions(state))


def make_input(readiness, source="7.17.29", target="8.19.21", engine=ES, **more):
    nodes = tuple(make_observed_node(name, source, engine=engine) for name in NAMES)
    image = make_sim_image(target, engine)
    return make_rule_input(readiness=readiness, nodes=nodes, image=image, indices=(), shards=(), **more)


def select_findings(rule_input):
    return [finding for finding in check_plan(rule_input) if finding.rule == "no_removed_settings"]


def check_template(contents, kind=LEGACY, **more):
    return select_findings(make_input(make_readiness(kind, build_template_body(kind, "logs", contents)), **more))


def get_request(finding):
    (request,) = parse_remedy_options(finding.remedy)[0].requests
    return request


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("case", CORRECTABLE)
def test_printed_request_resolves_the_block(case, kind):
    (finding,) = check_template(CORRECTABLE[case], kind)
    method, path, body = get_request(finding)
    assert finding.severity is Severity.BLOCK
    assert (method, path) == ("PUT", "/" + kind.path.format("logs"))
    assert select_findings(make_input(make_readiness(kind, body))) == []


@pytest.mark.parametrize("kind", KINDS)
def test_one_request_corrects_settings_and_mappings_and_keeps_the_rest(kind):
    kept = {"index.query.default_field": ["a", "b"]}
    (finding,) = check_template({**CAMEL_CASE, "settings": {**kept, "index.search.slowlog.level": "info"}}, kind)
    mappings = {"properties": {"at": {"type": "date", "format": "date_optional_time||epoch_millis"}}}
    assert get_request(finding)[2] == build_template_body(kind, "logs", {"settings": kept, "mappings": mappings})


def test_finding_names_the_field_and_carries_its_request(wording):
    (finding,) = check_template(CAMEL_CASE)
    assert [command.partition(" {")[0] for command in finding.commands] == [
        "PUT _template/logs",
    ]
    assert str(finding) == wording


@pytest.mark.parametrize("case", HARMLESS)
def test_accepted_template_is_not_reported(case):
    assert check_template(HARMLESS[case]) == []


@pytest.mark.parametrize("case", MANUAL)
def test_template_without_automatic_correction_blocks_with_instructions(case):
    (finding,) = check_template(MANUAL[case])
    assert finding.severity is Severity.BLOCK
    assert get_request(finding) == ("GET", "/_template/logs", None)


def test_no_request_is_printed_for_a_very_large_template():
    fields = {f"field-{number}": {"type": "text", "boost": 2} for number in range(1000)}
    (finding,) = check_template({"mappings": {"properties": fields}})
    assert get_request(finding)[0] == "GET"


def test_no_request_is_printed_if_it_would_drop_the_aliases_that_version_6_omits():
    readiness = make_readiness(LEGACY, {"index_patterns": ["logs-*"], "mappings": {"_all": {"enabled": False}}})
    (finding,) = select_findings(make_input(readiness, "6.8.23", "7.17.29"))
    assert finding.severity is Severity.BLOCK
    assert get_request(finding)[0] == "GET"


@pytest.mark.parametrize("marker", [{"_meta": {"managed": True}}, {"index_patterns": [".monitoring-*"]}])
def test_managed_template_is_not_reported(marker):
    body = build_template_body(COMPOSABLE, "logs", CAMEL_CASE | CORRECTABLE["slow-log"]) | marker
    assert select_findings(make_input(make_readiness(COMPOSABLE, body))) == []


@pytest.mark.parametrize(("source", "target", "engine"), [("7.10.2", "7.17.29", ES), ("2.19.4", "3.4.0", OS)])
def test_target_that_accepts_camel_case_reports_nothing(source, target, engine):
    assert check_template(CAMEL_CASE, source=source, target=target, engine=engine) == []


def test_old_tokenizer_name_blocks_opensearch_3():
    contents = {"settings": {"index.analysis.tokenizer.parts.type": "nGram"}}
    (finding,) = check_template(contents, source="2.19.4", target="3.4.0", engine=OS)
    assert get_request(finding)[2]["settings"] == {"index.analysis.tokenizer.parts.type": "ngram"}


def test_setting_that_needs_a_decision_is_reported_once_and_not_dropped():
    contents = {"settings": {"index.knn.space_type": "l2"}}
    (finding,) = check_template(contents, source="2.19.4", target="3.4.0", engine=OS)
    assert get_request(finding)[0] == "GET"


def test_later_hop_prints_the_same_request():
    first = make_input(make_readiness(LEGACY, build_template_body(LEGACY, "logs", CAMEL_CASE)), "7.10.2", "7.17.29")
    hops = (
        PlannedHop(ES, Version(7, 10, 2), first.image, ()),
        PlannedHop(ES, Version(7, 17, 29), make_sim_image("8.19.21", ES), ()),
    )
    assert select_findings(predict_rule_input(first, hops, first.image)) == check_template(CAMEL_CASE)


def test_template_that_is_already_unusable_only_warns():
    (finding,) = check_template(CAMEL_CASE, source="8.19.21", target="9.2.4")
    assert finding.severity is Severity.WARN


def test_block_can_be_ignored():
    (finding,) = check_template(CAMEL_CASE, ignore_rules=("no_removed_settings",))
    assert finding.severity is Severity.WARN


def test_unread_definitions_warn_and_settings_still_block():
    readiness = make_readiness(LEGACY, build_template_body(LEGACY, "logs", CORRECTABLE["slow-log"]))
    findings = select_findings(make_input(replace(readiness, template_definitions=None)))
    assert [finding.severity for finding in findings] == [Severity.WARN, Severity.BLOCK]
