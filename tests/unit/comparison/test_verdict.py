"""Tests that a comparison prioritizes application queries in its findings, counts and CI gate."""

from dataclasses import replace

import pytest

from shardlift.comparison.accounting import ComparisonTracker
from shardlift.comparison.differences import ComparisonCase, compare_results, has_baseline
from shardlift.comparison.findings import build_findings
from shardlift.comparison.gate import list_gate_failures
from shardlift.comparison.shapes import extract_query_shape
from shardlift.model.comparison import Change, Comparison, Origin, Outcome, Query, Reply, Source, Tally
from shardlift.summary.comparison_summary import summarize_comparison_result
from tests.support.comparisons import (
    ABC,
    DOCUMENT,
    MATCH,
    NAMES,
    make_aggregation_response,
    make_date_histogram_response,
    make_error_response,
    make_search_response,
    parse_responses,
)

GENERATED = replace(MATCH, origin=Origin.MADE, line=0, label="match")
PIPELINE = Query(Origin.MADE, (), {}, ("_ingest", "pipeline", "p", "_simulate"), objects=("ingest pipeline p",))
REJECTED = make_error_response("parsing_exception", "unknown query [match]")
OVERLOADED = make_error_response("circuit_breaking_exception", "Data too large", 429)
HALVED = make_search_response(("a", 1.5), ("b", 1.0), ("c", 1.0), total=50)
REORDERED = make_search_response(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50)
WARNED = replace(ABC, warnings=("deprecated",))


def build_outcome(*responses: tuple[Query, Reply, Reply]) -> Outcome:
    cases, accounts = (
        [ComparisonCase(x, parse_responses(x, old, old), parse_responses(x, new)) for x, old, new in responses],
        ComparisonTracker(),
    )
    for case in cases:
        case.differences = compare_results(case.query, case.old, case.new) if has_baseline(case.old) else []
    accounts.add_cases(cases, NAMES)
    findings = tuple(
        difference
        for difference, _ in build_findings(
            [(case.query, finding) for case in cases for finding in case.differences], NAMES
        )
    )
    return Outcome((), (), accounts.omitted_queries, dict(accounts.compared), findings, tallies=accounts.tallies)


@pytest.mark.parametrize(
    ("case", "ok", "failing"),
    [
        ((MATCH, ABC, ABC), True, ""),
        ((GENERATED, ABC, REJECTED), False, "generated"),
        ((GENERATED, REJECTED, REJECTED), True, ""),
        (
            (MATCH, make_date_histogram_response("May", 1), make_date_histogram_response("May", 2)),
            True,
            "application file scores warnings",
        ),
        ((DOCUMENT, Reply(200, {}), REJECTED), False, "application scores warnings"),
        ((MATCH, ABC, HALVED), True, "scores"),
        ((MATCH, ABC, REORDERED), True, "scores"),
        ((MATCH, ABC, WARNED), True, "warnings"),
        ((MATCH, REJECTED, REJECTED), True, "application file scores warnings"),
        ((MATCH, ABC, OVERLOADED), True, "application file scores warnings"),
    ],
)
def test_ci_gate_fails_for_selected_findings_regardless_of_overall_result(case, ok: bool, failing: str) -> None:
    outcome = build_outcome(case, (MATCH, ABC, ABC), (GENERATED, ABC, ABC))
    selectors = ("application", "file", "generated", "scores", "warnings")
    assert (outcome.ok, [selector for selector in selectors if list_gate_failures([selector], outcome)]) == (
        ok,
        failing.split(),
    )
    assert list_gate_failures(["captured"], outcome), "none of them ran"


@pytest.mark.parametrize("case", [(MATCH, OVERLOADED, ABC), (MATCH, ABC, OVERLOADED)])
def test_comparison_fails_with_reason_if_no_query_ran(case, wording) -> None:
    outcome = build_outcome(case)
    (left_out,) = outcome.queries_left_out
    assert (outcome.ok, outcome.differences, left_out.names) == (False, (), ("3",))
    assert left_out.reason == wording
    assert left_out.reason.endswith("Data too large")
    assert summarize_comparison_result("shop", Comparison("a:1", "a:2", "h1"), outcome).sentence == wording


def test_application_findings_come_first_and_score_changes_are_merged(wording) -> None:
    def add_bucket(reply: Reply, key: object) -> Reply:
        return Reply(
            200,
            reply.body | {"aggregations": make_aggregation_response({"buckets": [{"key": key}]}).body["aggregations"]},
        )

    outcome = build_outcome(
        (GENERATED, ABC, REJECTED),
        (GENERATED, ABC, HALVED),
        (
            replace(MATCH, line=7),
            make_search_response(("a", 2.45), total=50),
            make_search_response(("b", 1.0), total=50),
        ),
        (MATCH, add_bucket(ABC, "3"), add_bucket(REORDERED, "MONDAY")),
    )
    buckets, scores, generated = outcome.differences
    assert "MONDAY" not in buckets.new
    assert [buckets.old, buckets.new] == wording
    assert (scores.lines, "3, 7" in scores.remedy) == ((3, 7), True)
    assert scores.remedy == wording
    assert (generated.affects_application, outcome.tallies[Source.FILE]) == (False, Tally(2, 1, 2))


def test_pipeline_output_is_compared_by_field_for_accepted_documents() -> None:
    def make_pipeline_response(*sources: dict | None) -> Reply:
        return Reply(200, {"docs": [{"doc": {"_source": source}} if source else REJECTED.body for source in sources]})

    def detect_changes(new: Reply) -> list[Change]:
        old = parse_responses(
            PIPELINE, *(make_pipeline_response({"a": {"b": 1}, "time": time}, None) for time in (1, 2))
        )
        return [difference.change for difference in compare_results(PIPELINE, old, parse_responses(PIPELINE, new))]

    assert detect_changes(make_pipeline_response({"a": {"b": 1}, "time": 3}, None)) == []
    assert detect_changes(make_pipeline_response({"a": {"b": "1"}, "time": 3}, None)) == [Change.FORMAT]
    assert (
        detect_changes(make_pipeline_response(None, {"a": 1}))
        == detect_changes(make_pipeline_response(None, None))
        == [Change.WRITE]
    )
    assert detect_changes(REJECTED) == [Change.FAILS]


@pytest.mark.parametrize(
    ("body", "masked"),
    [
        ({"terms": {"_id": ["7"], "labels.Tier": ["x"]}}, {"terms": {"_id": ["?"], "labels.Tier": ["?"]}}),
        ({"multi_match": {"fields": ["a^2", "b.*"], "type": "phrase_prefix", "operator": "AND"}}, None),
        ({"script": {"id": "rank"}}, None),
        (
            {"query_string": {"query": 'tag:/~(cat)/ AND NOT (title:"a b" red fox*) n:[1 TO 9]'}},
            {"query_string": {"query": 'tag:/~(?)/ AND NOT (title:"?" ?*) n:[? TO ?]'}},
        ),
        (
            {"aggs": {"x": {"terms": {"script": "doc['at'].value.dayOfWeek + 'a.b' + 17"}}}},
            {"aggs": {"?1": {"terms": {"script": "doc['at'].value.dayOfWeek + ? + ?"}}}},
        ),
    ],
)
def test_masking_keeps_field_names_operators_and_types(body: dict, masked: dict | None) -> None:
    assert extract_query_shape(replace(MATCH, body=body)) == (masked or body)
