"""Tests for detecting differences between two query responses and grouping them into findings."""

import json
from dataclasses import asdict, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.comparison.differences import VersionResults, compare_results, detect_slowdown, has_baseline
from shardlift.comparison.findings import build_findings
from shardlift.comparison.privacy import mask_values
from shardlift.comparison.query_results import (
    build_match_summary_query,
    build_query_request,
    parse_match_summary,
    parse_query_result,
)
from shardlift.comparison.shapes import format_query_shape
from shardlift.model.comparison import Change, Origin, Query, Reply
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


def detect_changes(old: Reply, new: Reply, query: Query = MATCH) -> list[Change]:
    return [
        difference.change
        for difference in compare_results(query, parse_responses(query, old, old), parse_responses(query, new, new))
    ]


PERCENTILES = replace(MATCH, body={"aggs": {"a": {"percentiles": {"field": "price"}}}})
SORTED = replace(MATCH, body={"sort": ["tag"]})


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        (ABC, make_error_response("parsing_exception", "unknown query [common]"), Change.FAILS),
        (
            ABC,
            make_search_response(total=50, _shards={"failures": [{"reason": {"type": "x", "reason": "y"}}]}),
            Change.FAILS,
        ),
        (make_search_response(total=1325), make_search_response(total=0), Change.TOTAL),
        (make_search_response(total=10_000, relation="gte"), make_search_response(total=4417), Change.TOTAL),
        (make_search_response(total=12_000), make_search_response(total=10_000, relation="gte"), Change.FORMAT),
        (make_search_response(("a", 1.0)), make_search_response(("b", 1.0)), Change.MATCHES),
        (ABC, make_search_response(("a", 3.0), total=50), Change.MATCHES),
        (ABC, make_search_response(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50), Change.ORDER),
        (ABC, make_search_response(("d", 3.0), ("b", 2.0), ("c", 2.0), total=50), Change.ORDER),
        (ABC, make_search_response(("a", 3 / 2.2), ("b", 2 / 2.2), ("c", 2 / 2.2), total=50), Change.SCORES),
        (make_search_response(("a", 2.45), total=50), make_search_response(("b", 1.0), total=50), Change.SCORES),
        (make_date_histogram_response("January 2020"), make_date_histogram_response("Jan 2020"), Change.FORMAT),
        (make_date_histogram_response("January 2020"), make_date_histogram_response("January 2020", 8), Change.BUCKETS),
        (make_date_histogram_response("January 2020"), make_aggregation_response({"buckets": []}), Change.BUCKETS),
        (make_aggregation_response({"value": 100.0}), make_aggregation_response({"value": 101.0}), Change.BUCKETS),
        (Reply(200, {"tokens": [{"token": "a", "position": 0}]}), Reply(200, {"tokens": []}), Change.TOKENS),
        (ABC, replace(ABC, warnings=("Deprecated field [from] used",)), Change.WARNING),
    ],
)
def test_difference_is_detected(old: Reply, new: Reply, change: Change) -> None:
    assert detect_changes(old, new) == [change]
    assert detect_changes(old, old) == []


@pytest.mark.parametrize(
    ("query", "old", "new"),
    [
        (MATCH, ABC, make_search_response(("a", 3.0), ("c", 2.0), ("b", 2.0), total=50)),
        (MATCH, ABC, make_search_response(("a", 3.0000002), ("d", 2.0), ("b", 2.0), total=50)),
        (MATCH, ABC, make_search_response(("a", 3.0), ("b", 2.0), ("c", 2.0), total=50, terminated_early=True)),
        (MATCH, replace(ABC, warnings=("security features are not enabled",)), ABC),
        (
            MATCH,
            make_aggregation_response({"hits": [{"_type": "_doc", "_id": "a"}]}),
            make_aggregation_response({"hits": [{"_id": "a"}], "new": 1}),
        ),
        (MATCH, make_aggregation_response({"sum": 0.1 + 0.2}), make_aggregation_response({"sum": 0.3})),
        (MATCH, ABC, make_error_response("circuit_breaking_exception", "Data too large", 429)),
        (
            SORTED,
            make_search_response(("a", None, "x"), ("b", None, "x"), total=5),
            make_search_response(("c", None, "x"), ("a", None, "x"), total=5),
        ),
        (
            PERCENTILES,
            make_aggregation_response({"values": {"50.0": 20.0}}),
            make_aggregation_response({"values": {"50.0": 20.6}}),
        ),
        (replace(MATCH, volatile=True), ABC, make_search_response(("z", 0.3), total=7)),
    ],
)
def test_insignificant_differences_are_ignored(query: Query, old: Reply, new: Reply) -> None:
    assert detect_changes(old, new, query) == []


def test_unstable_results_are_ignored_only_on_old_version() -> None:
    other = make_search_response(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50)
    assert compare_results(MATCH, parse_responses(MATCH, ABC, other), parse_responses(MATCH, other, other)) == []
    (difference,) = compare_results(MATCH, parse_responses(MATCH, ABC, ABC), parse_responses(MATCH, ABC, other))
    assert difference.change is Change.ORDER
    assert not has_baseline(parse_responses(MATCH, ABC, make_error_response("x", "y")))


def test_matches_beyond_first_page_are_compared() -> None:
    limited = replace(MATCH, body={**MATCH.body, "min_score": 2, "size": 3, "sort": ["tag"]})
    assert build_match_summary_query(limited, parse_query_result(limited, ABC)).body.keys() == {
        "query",
        "min_score",
        "size",
        "aggs",
    }
    assert build_match_summary_query(MATCH, parse_query_result(MATCH, make_search_response(("a", 1.0)))) is None
    summed = make_search_response(aggregations={"matches": {"doc_count": 50, "numbers": {"count": 50, "sum": 900.0}}})
    old = parse_responses(MATCH, ABC, matches=parse_match_summary(parse_query_result(MATCH, summed)))
    seen = [
        compare_results(MATCH, old, parse_responses(MATCH, ABC, matches=matches))
        for matches in ((50, 900.0), (50, 901.0), (49, 900.0))
    ]
    assert [[difference.change for difference in differences] for differences in seen] == [
        [],
        [Change.MATCHES],
        [Change.TOTAL],
    ]


def test_only_large_consistent_slowdown_is_reported() -> None:
    def make_timed_results(*times: int) -> VersionResults:
        return parse_responses(MATCH, *(Reply(200, {**ABC.body, "took": took}) for took in times))

    assert detect_slowdown(make_timed_results(354, 29), make_timed_results(900, 800), 1).new == "800 ms"
    assert [
        detect_slowdown(make_timed_results(29), results, 1)
        for results in (make_timed_results(900, 32), make_timed_results(200))
    ] == [None, None]
    assert detect_slowdown(make_timed_results(29), make_timed_results(900, 800), 8) is None
    assert detect_slowdown(make_timed_results(29), parse_responses(MATCH, Reply()), 1).change is Change.SLOWER


def test_documents_are_overwritten_only_on_new_version() -> None:
    assert build_query_request(DOCUMENT).path == "/shop/_doc/k7?op_type=create"
    assert build_query_request(DOCUMENT, may_write=True).path == "/shop/_doc/k7"
    assert build_query_request(replace(MATCH, endpoint=("_doc", "_search")), may_write=True).method == "GET"
    present = make_error_response("version_conflict_engine_exception", "document already exists", 409)
    assert detect_changes(present, Reply(200, {"result": "updated"}), DOCUMENT) == []
    assert detect_changes(present, make_error_response("mapper_parsing_exception", "failed to parse"), DOCUMENT) == [
        Change.WRITE
    ]


def collect_findings(*cases: tuple[Query, Reply, Reply]):
    seen = [
        (query, difference)
        for query, old, new in cases
        for difference in compare_results(query, parse_responses(query, old), parse_responses(query, new))
    ]
    return build_findings(seen, NAMES)


def test_findings_are_grouped_by_cause_and_sorted_by_severity(wording) -> None:
    generated = replace(MATCH, origin=Origin.MADE, line=0, label="match", field="title")
    scaled = make_search_response(("a", 3 / 2.2), ("b", 2 / 2.2), ("c", 2 / 2.2), total=50)

    def make_date_error_case(query: Query, value: str) -> tuple[Query, Reply, Reply]:
        reason = f"failed to parse date field [{value}] with format [dd MMM yyyy]"
        return (
            replace(query, body={"query": {"range": {"sent": {"gte": value}}}}),
            ABC,
            make_error_response("parse", reason),
        )

    findings = collect_findings(
        *[(generated, ABC, scaled)] * 3,
        make_date_error_case(generated, "01 Jan 2021"),
        make_date_error_case(MATCH, "05 Dez 2020"),
    )
    (fails, example), (scores, _) = findings
    assert (fails.queries, fails.lines, fails.fields) == ({"file": 1, "made": 1}, (3,), ("sent",))
    assert fails.new == "status 400: parse: failed to parse date field [?] with format [dd MMM yyyy]"
    assert "05 Dez 2020" in example.request
    assert "05 Dez 2020" in example.new
    assert ("0.45" in scores.title, scores.queries) == (True, {"made": 3})
    assert scores.title == wording


def make_bodies_with_secret(secret: str) -> list[dict]:
    return [
        {"query": {"term": {"type": secret}}},
        {"query": {"term": {"format": {"value": secret}}}},
        {"query": {"match": {"format": secret}}},
        {"query": {"terms": {"field": [secret]}}},
        {"query": {"term": {"order": {"value": secret}}}},
        {"query": {"wildcard": {"script": f"*{secret}*"}}},
        {"sort": [{"price": {"missing": secret}}, {"order": {"missing": secret}}]},
        {"aggs": {"a": {"filters": {"filters": [{"term": {"type": secret}}]}}}},
        {"aggs": {secret: {"filters": {"filters": {secret: {"query_string": {"query": secret}}}}}}},
        {
            "query": {
                "script": {"script": {"source": f'x == "{secret}" // {secret}', "params": {secret: {"format": secret}}}}
            }
        },
        {"query": {"more_like_this": {"like": [{"doc": {secret: secret}}]}}, "search_after": [secret]},
    ]


@pytest.mark.slow
@given(
    st.sampled_from(["zebrafinch", "zebra_finch", "zebra.finch", "zebra] finch", "zebra' finch", "Zebra 4711"]),
    st.data(),
)
def test_findings_do_not_leak_query_values(secret: str, data: st.DataObject) -> None:
    template = data.draw(
        st.sampled_from(["failed on [{}]", "value: '{}'", 'input "{}"', "{} is no number", "x [a [{}]] y"])
    )
    body = data.draw(st.sampled_from(make_bodies_with_secret(secret)))
    query = data.draw(st.sampled_from([replace(MATCH, body=body), replace(DOCUMENT, body={secret: secret})]))
    failed, warned = (
        make_error_response("x", template.format(secret)),
        replace(ABC, warnings=(template.format(secret),)),
    )
    for new in (failed, warned, make_search_response((secret, 9.0), ("b", 2.0), ("c", 2.0), total=50)):
        stored = json.dumps([asdict(finding) for finding, _ in collect_findings((query, ABC, new))]).lower()
        assert not any(word in stored for word in ("zebra", "finch", "4711")), stored


def test_findings_do_not_leak_document_values() -> None:
    thrown = make_error_response(
        "script_exception", "runtime error", caused_by={"type": "x", "reason": "zebra is no number"}
    )
    buckets = [make_aggregation_response({"buckets": [{"key": key, "doc_count": 1}]}) for key in ("zebra", "finch")]
    stored = str([finding for finding, _ in collect_findings((MATCH, ABC, thrown), (MATCH, *buckets))])
    assert ("zebra" in stored, "finch" in stored, "runtime error" in stored) == (False, False, True)
    assert mask_values("Text 'Dez 12' at [line 7", DOCUMENT, NAMES) == "Text '?' at [?]"


def test_query_shape_masks_values_and_keeps_structure() -> None:
    body = {
        "size": 0,
        "query": {"regexp": {"tag": "~(cat)"}},
        "aggs": {"x": {"terms": {"field": "tag", "order": {"_term": "asc"}}}},
    }
    assert format_query_shape(replace(MATCH, body=body, params={"q": "cat"})) == (
        '_search?q=? {"size": 0, "query": {"regexp": {"tag": "~(?)"}}, '
        '"aggs": {"?1": {"terms": {"field": "tag", "order": {"_term": "asc"}}}}}'
    )


def test_tied_hits_can_be_reordered_across_comparison_cutoff() -> None:
    old, new = (
        make_search_response(*((str(at), 1.0) for at in range(30))),
        make_search_response(*((str(at), 1.0) for at in (*range(5, 30), *range(5)))),
    )
    for hit in (*old.body["hits"]["hits"], *new.body["hits"]["hits"]):
        hit["highlight"] = {"title": [hit["_id"]]}
    assert detect_changes(old, new) == []
    new.body["hits"]["hits"][0]["highlight"] = {"title": ["other"]}
    assert detect_changes(old, new) == [Change.FORMAT]


def test_different_errors_for_same_keyword_are_grouped() -> None:
    body = {"aggs": {"a": {"terms": {"field": "tag", "order": {"_term": "asc"}}}}}
    from_file, generated = (
        replace(MATCH, body=body),
        Query(Origin.MADE, ("shop",), body, label="terms in the order of _term"),
    )
    for_one = make_error_response(
        "search_phase_execution_exception", "", caused_by={"reason": "Cannot find aggregation named [_term]"}
    )
    for_many = make_error_response(
        "invalid_path", "Invalid aggregation order path [_term]. The provided aggregation [_term] either"
    )
    other = make_error_response("illegal_argument_exception", "Fielddata is disabled on [tag]")
    findings = collect_findings(
        (generated, ABC, for_many), (generated, ABC, for_one), (generated, ABC, other), (from_file, ABC, for_one)
    )
    assert [finding.queries for finding, _ in findings] == [{Origin.FILE: 1, Origin.MADE: 2}, {Origin.MADE: 1}]
    assert findings[0][0].new == "status 400: search_phase_execution_exception: Cannot find aggregation named [_term]"
