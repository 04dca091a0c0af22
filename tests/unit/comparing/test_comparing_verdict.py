"""Tests that a comparison prioritizes application queries in its findings, counts and CI gate."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.comparing.accounting import Accounts
from shardlift.comparing.findings import findings
from shardlift.comparing.gate import gate_failures
from shardlift.comparing.judge import Case, comparable, judged
from shardlift.comparing.shapes import shape
from shardlift.model.comparison import Change, Comparison, Origin, Outcome, Query, Reply, Source, Tally
from shardlift.summary.of_comparison import comparison_summary
from tests.support.comparisons import (
    ABC,
    DOCUMENT,
    MATCH,
    NAMES,
    aggregated,
    answers,
    hits,
    months,
    refusal,
)

GENERATED = replace(MATCH, origin=Origin.MADE, line=0, label="match")
PIPELINE = Query(Origin.MADE, (), {}, ("_ingest", "pipeline", "p", "_simulate"), objects=("ingest pipeline p",))
REJECTED = refusal("parsing_exception", "unknown query [match]")
OVERLOADED = refusal("circuit_breaking_exception", "Data too large", 429)
HALVED = hits(("a", 1.5), ("b", 1.0), ("c", 1.0), total=50)
REORDERED = hits(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50)
WARNED = replace(ABC, warnings=("deprecated",))


def outcome_of(*responses: tuple[Query, Reply, Reply]) -> Outcome:
    cases, accounts = [Case(x, answers(x, old, old), answers(x, new)) for x, old, new in responses], Accounts()
    for one in cases:
        one.seen = judged(one.query, one.old, one.new) if comparable(one.old) else []
    accounts.add_cases(cases, NAMES)
    found = tuple(one for one, _ in findings([(case.query, one) for case in cases for one in case.seen], NAMES))
    return Outcome((), (), accounts.queries_left_out, dict(accounts.compared), found, tallies=accounts.tallies)


@pytest.mark.parametrize(
    ("case", "ok", "failing"),
    [
        ((MATCH, ABC, ABC), True, ""),
        ((GENERATED, ABC, REJECTED), False, "generated"),
        ((GENERATED, REJECTED, REJECTED), True, ""),
        ((MATCH, months("May", 1), months("May", 2)), True, "application file scores warnings"),
        ((DOCUMENT, Reply(200, {}), REJECTED), False, "application scores warnings"),
        ((MATCH, ABC, HALVED), True, "scores"),
        ((MATCH, ABC, REORDERED), True, "scores"),
        ((MATCH, ABC, WARNED), True, "warnings"),
        ((MATCH, REJECTED, REJECTED), True, "application file scores warnings"),
        ((MATCH, ABC, OVERLOADED), True, "application file scores warnings"),
    ],
)
def test_the_gate_fails_for_the_selected_findings_and_ok_keeps_its_meaning(case, ok: bool, failing: str) -> None:
    outcome = outcome_of(case, (MATCH, ABC, ABC), (GENERATED, ABC, ABC))
    selectors = ("application", "file", "generated", "scores", "warnings")
    assert (outcome.ok, [one for one in selectors if gate_failures([one], outcome)]) == (ok, failing.split())
    assert gate_failures(["captured"], outcome), "none of them ran"


@pytest.mark.parametrize("case", [(MATCH, OVERLOADED, ABC), (MATCH, ABC, OVERLOADED)])
def test_a_comparison_in_which_nothing_ran_is_not_ok_and_has_the_reason(case) -> None:
    outcome = outcome_of(case)
    (left_out,) = outcome.queries_left_out
    assert (outcome.ok, outcome.differences, left_out.names) == (False, (), ("3",))
    assert "in the sandbox" in left_out.reason
    assert left_out.reason.endswith("Data too large")
    assert "not compared" in comparison_summary("shop", Comparison("a:1", "a:2", "h1"), outcome).sentence


def test_the_application_comes_first_and_all_score_changes_are_one_finding() -> None:
    def with_bucket(reply: Reply, key: object) -> Reply:
        return Reply(200, reply.body | {"aggregations": aggregated({"buckets": [{"key": key}]}).body["aggregations"]})

    outcome = outcome_of(
        (GENERATED, ABC, REJECTED),
        (GENERATED, ABC, HALVED),
        (replace(MATCH, line=7), hits(("a", 2.45), total=50), hits(("b", 1.0), total=50)),
        (MATCH, with_bucket(ABC, "3"), with_bucket(REORDERED, "MONDAY")),
    )
    buckets, scores, generated = outcome.differences
    assert (buckets.old, buckets.new) == (
        "aggregations, key: a string like <1 digit>",
        "aggregations, key: a string like <full day name>",
    )
    assert (scores.lines, "changed for 2 of these queries, including line 3, 7" in scores.remedy) == ((3, 7), True)
    assert (generated.affects_application, outcome.tallies[Source.FILE]) == (False, Tally(2, 1, 2))


def test_a_pipeline_is_compared_by_field_and_only_on_documents_that_it_accepted() -> None:
    def output(*sources: dict | None) -> Reply:
        return Reply(200, {"docs": [{"doc": {"_source": one}} if one else REJECTED.body for one in sources]})

    def changes(new: Reply) -> list[Change]:
        old = answers(PIPELINE, *(output({"a": {"b": 1}, "time": time}, None) for time in (1, 2)))
        return [one.change for one in judged(PIPELINE, old, answers(PIPELINE, new))]

    assert changes(output({"a": {"b": 1}, "time": 3}, None)) == []
    assert changes(output({"a": {"b": "1"}, "time": 3}, None)) == [Change.FORMAT]
    assert changes(output(None, {"a": 1})) == changes(output(None, None)) == [Change.WRITE]
    assert changes(REJECTED) == [Change.FAILS]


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
    assert shape(replace(MATCH, body=body)) == (masked or body)
