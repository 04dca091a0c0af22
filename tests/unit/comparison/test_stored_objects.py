"""Tests for copying a cluster's stored objects to the sandbox.

tests/long/hosts/test_comparison_gate.py runs the copied objects.
"""

from shardlift.comparison.index_selection import IndexCatalog
from shardlift.comparison.pipelines import select_pipeline_input
from shardlift.comparison.routing import QueryRouter
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.comparison import IndexMetadata, Origin, Query
from tests.support.comparisons import NOW


def test_legacy_templates_are_adapted_to_single_node_and_still_merge() -> None:
    settings = {"index": {"routing.allocation.require.box": "hot", "query.default_field": ["a"]}}
    templates = {
        "base": {"index_patterns": ["*"]},
        "logs": {"index_patterns": ["logs-*"], "settings": settings},
        "built-in": {"index_patterns": [".monitoring-*"]},
    }
    objects = StoredObjects(ClusterObjects({ObjectKind.LEGACY_TEMPLATE: templates}))
    base, logs = objects.iter_application_objects()
    (index,) = objects.build_template_query(logs).endpoint
    assert objects.build_sandbox_body(logs) == {
        "index_patterns": [index],
        "settings": {"index.query.default_field": ["a"]},
        "order": 2,
    }
    assert index in objects.build_sandbox_body(base)["index_patterns"]


def test_rerouted_query_keeps_alias_filter_and_search_pipeline() -> None:
    aliases = {f"tenant{number}": {"filter": {"term": {"tenant": number}}} for number in range(9)} | {"all": {}}
    catalog = IndexCatalog()
    catalog.add(IndexMetadata("a-1", {}, {}, tuple(aliases)))
    catalog.add(IndexMetadata("a-2", {}, {}))
    links = {"a-1": IndexLinks({"index.search.default_pipeline": "listed"})}
    router = QueryRouter(catalog, {"a-2"}, StoredObjects(ClusterObjects(aliases={"a-1": aliases}, indices=links)), NOW)
    filtered, plain, unknown = (
        router.route_query(Query(Origin.FILE, (name,), {})) for name in ("tenant7", "all", "gone")
    )
    assert (filtered.indices, plain.indices, unknown) == (("tenant7",), ("a-2",), None)
    assert plain.params == {"search_pipeline": "listed"}
    assert router.choose_aliases([filtered]) == ["tenant0", "tenant1", "tenant2", "tenant7"]
    assert router.build_alias_actions("tenant7") == [
        {"add": {"index": "a-2", "alias": "tenant7", **aliases["tenant7"]}}
    ]


def test_pipeline_input_contains_field_that_pipeline_reads() -> None:
    script = {"script": {"source": "ctx.gross = ctx['net'] * 2"}}
    definition = {
        "processors": [{"grok": {"field": "log.line"}}, {"set": {"field": "seen"}}, {"trim": {"field": "seen"}}, script]
    }
    sources = {"processed": {"seen": True, "gross": 2}, "other": {"log": {"line": "x"}}, "own": {"net": 1}}
    hits = {index: [{"_id": "1", "_source": source}] for index, source in sources.items()}
    assert [document["_index"] for document in select_pipeline_input([definition], hits, ["own", "processed"])] == [
        "own",
        "other",
    ]
