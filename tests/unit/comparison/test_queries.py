"""Tests for preparing a comparison's queries (from a file, captured or generated) and selecting its indices."""

from dataclasses import replace

import pytest

from shardlift.comparison import index_selection
from shardlift.comparison.application_queries import make_query_repeatable
from shardlift.comparison.generated_queries import Coverage, build_min_score_query, generate_queries
from shardlift.model import ClusterSettings, ObservedBackup
from shardlift.model.comparison import IndexMetadata, Origin, Query, SandboxCapacity
from tests.support.clusters.observations import make_observation, make_observed_index, make_shard_copy
from tests.support.comparisons import NOW

GIB = 1 << 30


def make_repeatable_query(body: dict, origin: Origin = Origin.FILE, **params: str) -> Query:
    return make_query_repeatable(Query(origin, (), body, params=params), NOW)


def test_date_math_now_is_pinned_in_ranges_or_query_is_marked_volatile() -> None:
    fixed = make_repeatable_query(
        {"query": {"range": {"at": {"gte": "now-1d/d", "format": "yyyy"}}}, "timeout": "1s"}, scroll="1m"
    )
    bounds = {"gte": "2026-01-05T02:00:00Z||-1d/d", "format": "strict_date_optional_time||yyyy"}
    assert (fixed.body, fixed.params, fixed.volatile) == ({"query": {"range": {"at": bounds}}}, {}, False)
    assert make_repeatable_query({"query": {"range": {"at": {"gte": "05 Dez 2020", "lt": "now"}}}}).volatile
    assert make_repeatable_query({}, q="at:[now-1d TO *]").volatile
    assert make_repeatable_query({"query": {"function_score": {"random_score": {}}}}).volatile
    assert not make_repeatable_query({"query": {"match": {"title": "snow now and then"}}}).volatile


def test_captured_range_query_is_converted_to_client_syntax() -> None:
    printed = {"from": 3, "to": None, "include_lower": False, "include_upper": True, "boost": 1.0}
    assert make_repeatable_query({"range": {"n": printed}}, Origin.CAUGHT).body == {
        "range": {"n": {"gt": 3, "boost": 1.0}}
    }
    assert make_repeatable_query({"range": {"n": printed}}).body == {"range": {"n": printed}}


def test_generated_queries_use_values_from_documents() -> None:
    title = {"type": "text", "fields": {"raw": {"type": "keyword"}}}
    parts = {"type": "nested", "properties": {"n": {"type": "long"}}}
    mappings = {"properties": {"book": {"properties": {"title": title}}, "parts": parts}}
    sources = [{"book.title": "Red (fox)"}, {"book": [{"title": ["red", None]}], "parts": [{"n": 7}, {"n": "x"}]}]
    hits = [{"_id": str(at), "_routing": "r", "_source": source} for at, source in enumerate(sources)]
    generated = generate_queries(
        IndexMetadata("shop", {"index.analysis.analyzer.own.type": "simple"}, mappings), hits, Coverage()
    )
    bodies = {(query.label, query.field): query.body for query in generated}
    assert bodies["match", "book.title"]["query"] == {"match": {"book.title": "red fox"}}
    assert bodies["regexp with ~", "book.title.raw"]["query"] == {"regexp": {"book.title.raw": r"~(Red\ \(fox\))"}}
    assert bodies["term", "parts.n"]["query"] == {"nested": {"path": "parts", "query": {"term": {"parts.n": 7}}}}
    assert ("a sort", "parts.n") not in bodies
    assert [query.body["text"] for query in generated if query.body.get("analyzer") == "own"] == [["Red (fox)", "red"]]
    assert [(query.body, query.params) for query in generated if query.is_write] == [
        (source, {"routing": "r"}) for source in sources
    ]
    assert [
        min_score_query.body["min_score"]
        for query in generated
        if (min_score_query := build_min_score_query(query, [4, 2]))
    ] == [1.5]


def test_many_fields_of_same_type_generate_few_queries() -> None:
    mappings = {"properties": {f"f{at}": {"type": "keyword"} for at in range(1000)}}
    generated = generate_queries(
        IndexMetadata("shop", {}, mappings), [{"_id": "1", "_source": {"f999": "a"}}], Coverage()
    )
    assert {query.field for query in generated} == {"", "f0", "f999"}


def test_third_similar_index_gets_only_data_dependent_queries(wording) -> None:
    coverage, mappings = Coverage(), {"properties": {"title": {"type": "text"}}}

    def generate_labels(name: str, source: dict, **settings: str) -> set[str]:
        return {
            query.label
            for query in generate_queries(
                IndexMetadata(name, settings, mappings), [{"_id": "1", "_source": source}], coverage
            )
        }

    assert ["match" in generate_labels(name, {}) for name in "ab"] == [False, False]
    assert ["match" in generate_labels(name, {"title": "red"}) for name in "cd"] == [True, True]
    labels = generate_labels("e", {"title": "red"})
    assert (len(labels), "match" in labels) == (4, False)
    assert sorted(labels) == wording
    assert "match" in generate_labels("f", {"title": "red"}, **{"index.version.created": "7100299"})


@pytest.mark.parametrize("name", ["security-auditlog-2026.01.05", "top_queries-2026.01.05-1"])
def test_audit_log_and_query_insights_indices_are_copied_only_if_named_explicitly(name: str) -> None:
    assert [
        bool(index_selection.describe_index_exclusion(make_observed_index(name), patterns))
        for patterns in ((), ("*",), (name,))
    ] == [True, True, False]


def make_observation_and_catalog(sizes: dict[str, int], other_shape=(), **more):
    catalog = index_selection.IndexCatalog()
    indices = tuple(make_observed_index(name, closed=name == "closed") for name in sizes)
    for index in indices:
        if not index_selection.describe_index_exclusion(index):
            catalog.add(IndexMetadata(index.name, {}, {"of": index.name * (index.name in other_shape)}, ("all",)))
    shards = tuple(make_shard_copy("n", primary=True, index=name, size_bytes=size) for name, size in sizes.items())
    return make_observation(
        indices=indices, shards=shards, backups=dict.fromkeys(sizes, ObservedBackup("s", None)), **more
    ), catalog


def test_one_index_per_mapping_is_copied_excluding_system_indices() -> None:
    private = (".kibana_1", ".opendistro-alerting-config", ".ds-.fleet-2026.01.05-000001")
    sizes = {"logs-1": GIB, "logs-2": 0, "logs-3": 90 * GIB, ".ds-events-000002": 90 * GIB, "closed": 1}
    observed, catalog = make_observation_and_catalog(sizes | dict.fromkeys(private, 1), [".ds-events-000002"])
    chosen = index_selection.select_indices(observed, catalog, (), (), 100 * GIB)
    assert (set(chosen.indices), chosen.fully_restorable) == ({"logs-1", ".ds-events-000002"}, {"logs-1"})
    assert chosen.omitted.keys() == {"logs-2", "logs-3", "closed", *private}
    assert index_selection.select_indices(observed, catalog, (), {"logs-2"}, 100 * GIB).indices[0] == "logs-2"
    named = index_selection.select_indices(observed, catalog, ("*", "-events"), (), 400 * GIB)
    assert set(named.indices) == named.fully_restorable == {"logs-1", "logs-2", "logs-3"}
    stand_ins = [
        catalog.resolve_to_copied_indices(names, chosen.indices) for names in (["logs-3"], ["events"], [".kibana_1"])
    ]
    assert stand_ins == [("logs-1",), (".ds-events-000002",), ()]


def test_newest_index_of_each_series_is_selected_first() -> None:
    sizes = dict.fromkeys([*(f"logs-{day:03}" for day in range(99)), "books"], GIB)
    chosen = index_selection.select_indices(*make_observation_and_catalog(sizes, sizes), (), (), 100 * GIB)
    assert (chosen.indices[:2], len(chosen.indices), len(chosen.fully_restorable)) == (("books", "logs-098"), 40, 2)


def test_index_of_unknown_size_is_not_restored() -> None:
    sizes = {"books": GIB, "red": None}
    assert index_selection.select_indices(
        *make_observation_and_catalog(sizes, sizes), (), (), 100 * GIB
    ).fully_restorable == {"books"}


def test_sandbox_must_keep_node_disk_below_low_watermark(wording) -> None:
    capacity = SandboxCapacity(memory_bytes=2 * GIB, free_bytes=20 * GIB, disk_bytes=100 * GIB)
    assert index_selection.describe_capacity_problem(capacity, ClusterSettings()) == ""
    disk_problem = index_selection.describe_capacity_problem(
        replace(capacity, shares_data_disk=True), ClusterSettings()
    )
    assert "256.0 MiB" in disk_problem
    assert disk_problem == wording
    memory_problem = index_selection.describe_capacity_problem(replace(capacity, memory_bytes=GIB), ClusterSettings())
    assert "1.5 GiB" in memory_problem
    assert memory_problem == wording
