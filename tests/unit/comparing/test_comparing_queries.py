"""Tests for preparing a comparison's queries (from a file, captured or generated) and selecting its indices."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.comparing import choice
from shardlift.comparing.made import Coverage, made_for, with_min_score
from shardlift.comparing.own import repeatable
from shardlift.model import BackupSeen, ClusterSettings
from shardlift.model.comparison import Described, Origin, Query, Room
from tests.support.clusters.observations import copy, index, seen
from tests.support.comparisons import NOW

GIB = 1 << 30


def own(body: dict, origin: Origin = Origin.FILE, **params: str) -> Query:
    return repeatable(Query(origin, (), body, params=params), NOW)


def test_now_is_fixed_in_ranges_and_makes_other_queries_volatile() -> None:
    fixed = own({"query": {"range": {"at": {"gte": "now-1d/d", "format": "yyyy"}}}, "timeout": "1s"}, scroll="1m")
    bounds = {"gte": "2026-01-05T02:00:00Z||-1d/d", "format": "strict_date_optional_time||yyyy"}
    assert (fixed.body, fixed.params, fixed.volatile) == ({"query": {"range": {"at": bounds}}}, {}, False)
    assert own({"query": {"range": {"at": {"gte": "05 Dez 2020", "lt": "now"}}}}).volatile
    assert own({}, q="at:[now-1d TO *]").volatile
    assert own({"query": {"function_score": {"random_score": {}}}}).volatile
    assert not own({"query": {"match": {"title": "snow now and then"}}}).volatile


def test_a_caught_range_gets_the_words_of_clients_again() -> None:
    printed = {"from": 3, "to": None, "include_lower": False, "include_upper": True, "boost": 1.0}
    assert own({"range": {"n": printed}}, Origin.CAUGHT).body == {"range": {"n": {"gt": 3, "boost": 1.0}}}
    assert own({"range": {"n": printed}}).body == {"range": {"n": printed}}


def test_queries_are_made_from_real_values_wherever_a_document_has_them() -> None:
    title = {"type": "text", "fields": {"raw": {"type": "keyword"}}}
    parts = {"type": "nested", "properties": {"n": {"type": "long"}}}
    mappings = {"properties": {"book": {"properties": {"title": title}}, "parts": parts}}
    sources = [{"book.title": "Red (fox)"}, {"book": [{"title": ["red", None]}], "parts": [{"n": 7}, {"n": "x"}]}]
    hits = [{"_id": str(at), "_routing": "r", "_source": one} for at, one in enumerate(sources)]
    made = made_for(Described("shop", {"index.analysis.analyzer.own.type": "simple"}, mappings), hits, Coverage())
    bodies = {(one.label, one.field): one.body for one in made}
    assert bodies["match", "book.title"]["query"] == {"match": {"book.title": "red fox"}}
    assert bodies["regexp with ~", "book.title.raw"]["query"] == {"regexp": {"book.title.raw": r"~(Red\ \(fox\))"}}
    assert bodies["term", "parts.n"]["query"] == {"nested": {"path": "parts", "query": {"term": {"parts.n": 7}}}}
    assert ("a sort", "parts.n") not in bodies
    assert bodies["the analyzer own", ""]["text"] == ["Red (fox)", "red"]
    assert [(one.body, one.params) for one in made if one.writes] == [(one, {"routing": "r"}) for one in sources]
    assert [one.body["min_score"] for query in made if (one := with_min_score(query, [4, 2]))] == [1.5]


def test_many_fields_of_one_kind_make_few_queries() -> None:
    mappings = {"properties": {f"f{at}": {"type": "keyword"} for at in range(1000)}}
    made = made_for(Described("shop", {}, mappings), [{"_id": "1", "_source": {"f999": "a"}}], Coverage())
    assert {one.field for one in made} == {"", "f0", "f999"}


def test_a_third_index_of_one_kind_gets_only_the_queries_that_depend_on_its_data() -> None:
    coverage, mappings = Coverage(), {"properties": {"title": {"type": "text"}}}

    def labels(name: str, source: dict, **settings: str) -> set[str]:
        return {
            one.label
            for one in made_for(Described(name, settings, mappings), [{"_id": "1", "_source": source}], coverage)
        }

    assert ["match" in labels(name, {}) for name in "ab"] == [False, False]
    assert ["match" in labels(name, {"title": "red"}) for name in "cd"] == [True, True]
    assert labels("e", {"title": "red"}) == {"match_all", "exists", "the analyzer of a field", "a stored document"}
    assert "match" in labels("f", {"title": "red"}, **{"index.version.created": "7100299"})


@pytest.mark.parametrize("name", ["security-auditlog-2026.01.05", "top_queries-2026.01.05-1"])
def test_audit_logs_and_query_insights_are_copied_only_by_name(name: str) -> None:
    assert [bool(choice.unusable(index(name), one)) for one in ((), ("*",), (name,))] == [True, True, False]


def cluster(sizes: dict[str, int], other_shape=(), **more):
    catalogue = choice.Catalogue()
    indices = tuple(index(name, closed=name == "closed") for name in sizes)
    for one in indices:
        if not choice.unusable(one):
            catalogue.add(Described(one.name, {}, {"of": one.name * (one.name in other_shape)}, ("all",)))
    shards = tuple(copy("n", primary=True, index=name, size_bytes=size) for name, size in sizes.items())
    return seen(indices=indices, shards=shards, backups=dict.fromkeys(sizes, BackupSeen("s", None)), **more), catalogue


def test_one_index_of_each_shape_is_copied_and_never_a_system_index() -> None:
    private = (".kibana_1", ".opendistro-alerting-config", ".ds-.fleet-2026.01.05-000001")
    sizes = {"logs-1": GIB, "logs-2": 0, "logs-3": 90 * GIB, ".ds-events-000002": 90 * GIB, "closed": 1}
    observed, catalogue = cluster(sizes | dict.fromkeys(private, 1), [".ds-events-000002"])
    chosen = choice.choose(observed, catalogue, (), (), 100 * GIB)
    assert (set(chosen.indices), chosen.whole) == ({"logs-1", ".ds-events-000002"}, {"logs-1"})
    assert chosen.left_out.keys() == {"logs-2", "logs-3", "closed", *private}
    assert choice.choose(observed, catalogue, (), {"logs-2"}, 100 * GIB).indices[0] == "logs-2"
    named = choice.choose(observed, catalogue, ("*", "-events"), (), 400 * GIB)
    assert set(named.indices) == named.whole == {"logs-1", "logs-2", "logs-3"}
    stand_ins = [catalogue.stand_ins(one, chosen.indices) for one in (["logs-3"], ["events"], [".kibana_1"])]
    assert stand_ins == [("logs-1",), (".ds-events-000002",), ()]


def test_the_budget_takes_each_series_before_a_second_day() -> None:
    sizes = dict.fromkeys([*(f"logs-{day:03}" for day in range(99)), "books"], GIB)
    chosen = choice.choose(*cluster(sizes, sizes), (), (), 100 * GIB)
    assert (chosen.indices[:2], len(chosen.indices), len(chosen.whole)) == (("books", "logs-098"), 40, 2)


def test_an_index_of_unknown_size_is_not_restored() -> None:
    sizes = {"books": GIB, "red": None}
    assert choice.choose(*cluster(sizes, sizes), (), (), 100 * GIB).whole == {"books"}


def test_a_sandbox_keeps_the_disk_of_the_node_below_its_low_watermark() -> None:
    room = Room(memory_bytes=2 * GIB, free_bytes=20 * GIB, disk_bytes=100 * GIB)
    assert choice.lack_of(room, ClusterSettings()) == ""
    assert "256.0 MiB more, to stay below the node's low" in choice.lack_of(
        replace(room, beside_data=True), ClusterSettings()
    )
    assert "needs 1.5 GiB" in choice.lack_of(replace(room, memory_bytes=GIB), ClusterSettings())
