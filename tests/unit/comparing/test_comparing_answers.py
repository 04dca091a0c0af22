"""Tests for detecting differences between two query responses and grouping them into findings."""

from __future__ import annotations

import json
from dataclasses import asdict, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.comparing.answers import answer_of, matches_in, of_matches, request_of
from shardlift.comparing.findings import findings
from shardlift.comparing.judge import Answers, comparable, judged, slower
from shardlift.comparing.privacy import masked
from shardlift.comparing.shapes import shape_text
from shardlift.model.comparison import Change, Origin, Query, Reply
from tests.support.comparisons import ABC, DOCUMENT, MATCH, NAMES, aggregated, answers, hits, months, refusal


def changes(old: Reply, new: Reply, query: Query = MATCH) -> list[Change]:
    return [one.change for one in judged(query, answers(query, old, old), answers(query, new, new))]


PERCENTILES = replace(MATCH, body={"aggs": {"a": {"percentiles": {"field": "price"}}}})
SORTED = replace(MATCH, body={"sort": ["tag"]})


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        (ABC, refusal("parsing_exception", "unknown query [common]"), Change.FAILS),
        (ABC, hits(total=50, _shards={"failures": [{"reason": {"type": "x", "reason": "y"}}]}), Change.FAILS),
        (hits(total=1325), hits(total=0), Change.TOTAL),
        (hits(total=10_000, relation="gte"), hits(total=4417), Change.TOTAL),
        (hits(total=12_000), hits(total=10_000, relation="gte"), Change.FORMAT),
        (hits(("a", 1.0)), hits(("b", 1.0)), Change.MATCHES),
        (ABC, hits(("a", 3.0), total=50), Change.MATCHES),
        (ABC, hits(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50), Change.ORDER),
        (ABC, hits(("d", 3.0), ("b", 2.0), ("c", 2.0), total=50), Change.ORDER),
        (ABC, hits(("a", 3 / 2.2), ("b", 2 / 2.2), ("c", 2 / 2.2), total=50), Change.SCORES),
        (hits(("a", 2.45), total=50), hits(("b", 1.0), total=50), Change.SCORES),
        (months("January 2020"), months("Jan 2020"), Change.FORMAT),
        (months("January 2020"), months("January 2020", 8), Change.BUCKETS),
        (months("January 2020"), aggregated({"buckets": []}), Change.BUCKETS),
        (aggregated({"value": 100.0}), aggregated({"value": 101.0}), Change.BUCKETS),
        (Reply(200, {"tokens": [{"token": "a", "position": 0}]}), Reply(200, {"tokens": []}), Change.TOKENS),
        (ABC, replace(ABC, warnings=("Deprecated field [from] used",)), Change.WARNING),
    ],
)
def test_a_difference_is_found(old: Reply, new: Reply, change: Change) -> None:
    assert changes(old, new) == [change]
    assert changes(old, old) == []


@pytest.mark.parametrize(
    ("query", "old", "new"),
    [
        (MATCH, ABC, hits(("a", 3.0), ("c", 2.0), ("b", 2.0), total=50)),
        (MATCH, ABC, hits(("a", 3.0000002), ("d", 2.0), ("b", 2.0), total=50)),
        (MATCH, ABC, hits(("a", 3.0), ("b", 2.0), ("c", 2.0), total=50, terminated_early=True)),
        (MATCH, replace(ABC, warnings=("security features are not enabled",)), ABC),
        (MATCH, aggregated({"hits": [{"_type": "_doc", "_id": "a"}]}), aggregated({"hits": [{"_id": "a"}], "new": 1})),
        (MATCH, aggregated({"sum": 0.1 + 0.2}), aggregated({"sum": 0.3})),
        (MATCH, ABC, refusal("circuit_breaking_exception", "Data too large", 429)),
        (SORTED, hits(("a", None, "x"), ("b", None, "x"), total=5), hits(("c", None, "x"), ("a", None, "x"), total=5)),
        (PERCENTILES, aggregated({"values": {"50.0": 20.0}}), aggregated({"values": {"50.0": 20.6}})),
        (replace(MATCH, volatile=True), ABC, hits(("z", 0.3), total=7)),
    ],
)
def test_noise_is_no_difference(query: Query, old: Reply, new: Reply) -> None:
    assert changes(old, new, query) == []


def test_what_varies_in_the_old_version_is_noise_but_not_what_varies_only_in_the_new_one() -> None:
    other = hits(("b", 3.0), ("a", 2.0), ("c", 2.0), total=50)
    assert judged(MATCH, answers(MATCH, ABC, other), answers(MATCH, other, other)) == []
    (found,) = judged(MATCH, answers(MATCH, ABC, ABC), answers(MATCH, ABC, other))
    assert found.change is Change.ORDER
    assert not comparable(answers(MATCH, ABC, refusal("x", "y")))


def test_matches_beyond_the_first_page_count() -> None:
    limited = replace(MATCH, body={**MATCH.body, "min_score": 2, "size": 3, "sort": ["tag"]})
    assert of_matches(limited, answer_of(limited, ABC)).body.keys() == {"query", "min_score", "size", "aggs"}
    assert of_matches(MATCH, answer_of(MATCH, hits(("a", 1.0)))) is None
    summed = hits(aggregations={"matches": {"doc_count": 50, "numbers": {"count": 50, "sum": 900.0}}})
    old = answers(MATCH, ABC, matches=matches_in(answer_of(MATCH, summed)))
    seen = [judged(MATCH, old, answers(MATCH, ABC, matches=one)) for one in ((50, 900.0), (50, 901.0), (49, 900.0))]
    assert [[one.change for one in found] for found in seen] == [[], [Change.MATCHES], [Change.TOTAL]]


def test_only_a_query_that_is_always_much_slower_than_the_others_is_slow() -> None:
    def took(*times: int) -> Answers:
        return answers(MATCH, *(Reply(200, {**ABC.body, "took": one}) for one in times))

    assert slower(took(354, 29), took(900, 800), 1).new == "800 ms"
    assert [slower(took(29), one, 1) for one in (took(900, 32), took(200))] == [None, None]
    assert slower(took(29), took(900, 800), 8) is None
    assert slower(took(29), answers(MATCH, Reply()), 1).change is Change.SLOWER


def test_only_the_new_version_really_writes() -> None:
    assert request_of(DOCUMENT).path == "/shop/_doc/k7?op_type=create"
    assert request_of(DOCUMENT, may_write=True).path == "/shop/_doc/k7"
    assert request_of(replace(MATCH, endpoint=("_doc", "_search")), may_write=True).method == "GET"
    present = refusal("version_conflict_engine_exception", "document already exists", 409)
    assert changes(present, Reply(200, {"result": "updated"}), DOCUMENT) == []
    assert changes(present, refusal("mapper_parsing_exception", "failed to parse"), DOCUMENT) == [Change.WRITE]


def found_in(*cases: tuple[Query, Reply, Reply]):
    seen = [
        (query, one) for query, old, new in cases for one in judged(query, answers(query, old), answers(query, new))
    ]
    return findings(seen, NAMES)


def test_equal_causes_are_one_finding_and_the_worst_comes_first() -> None:
    made = replace(MATCH, origin=Origin.MADE, line=0, label="match", field="title")
    scaled = hits(("a", 3 / 2.2), ("b", 2 / 2.2), ("c", 2 / 2.2), total=50)

    def dated(query: Query, value: str) -> tuple[Query, Reply, Reply]:
        reason = f"failed to parse date field [{value}] with format [dd MMM yyyy]"
        return replace(query, body={"query": {"range": {"sent": {"gte": value}}}}), ABC, refusal("parse", reason)

    found = found_in(*[(made, ABC, scaled)] * 3, dated(made, "01 Jan 2021"), dated(MATCH, "05 Dez 2020"))
    (fails, example), (scores, _) = found
    assert (fails.queries, fails.lines, fails.fields) == ({"file": 1, "made": 1}, (3,), ("sent",))
    assert fails.new == "status 400: parse: failed to parse date field [?] with format [dd MMM yyyy]"
    assert "05 Dez 2020" in example.request
    assert "05 Dez 2020" in example.new
    assert (scores.title, scores.queries) == ("Scores change, often by a factor of 0.45", {"made": 3})


def secret_bodies(secret: str) -> list[dict]:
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


@given(
    st.sampled_from(["zebrafinch", "zebra_finch", "zebra.finch", "zebra] finch", "zebra' finch", "Zebra 4711"]),
    st.data(),
)
def test_no_finding_has_a_value(secret: str, data: st.DataObject) -> None:
    said = data.draw(
        st.sampled_from(["failed on [{}]", "value: '{}'", 'input "{}"', "{} is no number", "x [a [{}]] y"])
    )
    body = data.draw(st.sampled_from(secret_bodies(secret)))
    query = data.draw(st.sampled_from([replace(MATCH, body=body), replace(DOCUMENT, body={secret: secret})]))
    failed, warned = refusal("x", said.format(secret)), replace(ABC, warnings=(said.format(secret),))
    for new in (failed, warned, hits((secret, 9.0), ("b", 2.0), ("c", 2.0), total=50)):
        stored = json.dumps([asdict(one) for one, _ in found_in((query, ABC, new))]).lower()
        assert not any(word in stored for word in ("zebra", "finch", "4711")), stored


def test_values_that_only_the_documents_have_stay_hidden_too() -> None:
    thrown = refusal("script_exception", "runtime error", caused_by={"type": "x", "reason": "zebra is no number"})
    buckets = [aggregated({"buckets": [{"key": key, "doc_count": 1}]}) for key in ("zebra", "finch")]
    stored = str([one for one, _ in found_in((MATCH, ABC, thrown), (MATCH, *buckets))])
    assert ("zebra" in stored, "finch" in stored, "runtime error" in stored) == (False, False, True)
    assert masked("Text 'Dez 12' at [line 7", DOCUMENT, NAMES) == "Text '?' at [?]"


def test_a_shape_keeps_what_is_no_data() -> None:
    body = {
        "size": 0,
        "query": {"regexp": {"tag": "~(cat)"}},
        "aggs": {"x": {"terms": {"field": "tag", "order": {"_term": "asc"}}}},
    }
    assert shape_text(replace(MATCH, body=body, params={"q": "cat"})) == (
        '_search?q=? {"size": 0, "query": {"regexp": {"tag": "~(?)"}}, '
        '"aggs": {"?1": {"terms": {"field": "tag", "order": {"_term": "asc"}}}}}'
    )


def test_equal_hits_may_change_places_across_the_end_of_those_whose_content_counts() -> None:
    old, new = hits(*((str(at), 1.0) for at in range(30))), hits(*((str(at), 1.0) for at in (*range(5, 30), *range(5))))
    for hit in (*old.body["hits"]["hits"], *new.body["hits"]["hits"]):
        hit["highlight"] = {"title": [hit["_id"]]}
    assert changes(old, new) == []
    new.body["hits"]["hits"][0]["highlight"] = {"title": ["other"]}
    assert changes(old, new) == [Change.FORMAT]


def test_one_refused_word_is_one_finding_in_whichever_way_the_engine_says_it() -> None:
    body = {"aggs": {"a": {"terms": {"field": "tag", "order": {"_term": "asc"}}}}}
    own, made = replace(MATCH, body=body), Query(Origin.MADE, ("shop",), body, label="terms in the order of _term")
    for_one = refusal(
        "search_phase_execution_exception", "", caused_by={"reason": "Cannot find aggregation named [_term]"}
    )
    for_many = refusal(
        "invalid_path", "Invalid aggregation order path [_term]. The provided aggregation [_term] either"
    )
    other = refusal("illegal_argument_exception", "Fielddata is disabled on [tag]")
    found = found_in((made, ABC, for_many), (made, ABC, for_one), (made, ABC, other), (own, ABC, for_one))
    assert [one.queries for one, _ in found] == [{Origin.FILE: 1, Origin.MADE: 2}, {Origin.MADE: 1}]
    assert found[0][0].new == "status 400: search_phase_execution_exception: Cannot find aggregation named [_term]"
