"""Tests for copying a cluster's stored objects to the sandbox.

tests/long/hosts/test_comparison_gate.py runs the copied objects.
"""

from __future__ import annotations

from shardlift.comparing.choice import Catalogue
from shardlift.comparing.objects import StoredObjects
from shardlift.comparing.pipelines import choose_input
from shardlift.comparing.routing import Router
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.comparison import Described, Origin, Query
from tests.support.comparisons import NOW


def test_legacy_templates_still_merge_and_fit_a_single_node() -> None:
    settings = {"index": {"routing.allocation.require.box": "hot", "query.default_field": ["a"]}}
    templates = {
        "base": {"index_patterns": ["*"]},
        "logs": {"index_patterns": ["logs-*"], "settings": settings},
        "built-in": {"index_patterns": [".monitoring-*"]},
    }
    objects = StoredObjects(ClusterObjects({ObjectKind.LEGACY_TEMPLATE: templates}))
    base, logs = objects.of_application()
    (index,) = objects.template_query(logs).endpoint
    assert objects.sandbox_body(logs) == {"index_patterns": [index], "settings": {"index.query.default_field": ["a"]}}
    assert index in objects.sandbox_body(base)["index_patterns"]


def test_a_query_keeps_its_alias_filter_and_its_default_search_pipeline_on_a_stand_in() -> None:
    aliases = {f"tenant{number}": {"filter": {"term": {"tenant": number}}} for number in range(9)} | {"all": {}}
    catalogue = Catalogue()
    catalogue.add(Described("a-1", {}, {}, tuple(aliases)))
    catalogue.add(Described("a-2", {}, {}))
    links = {"a-1": IndexLinks({"index.search.default_pipeline": "listed"})}
    router = Router(catalogue, {"a-2"}, StoredObjects(ClusterObjects(aliases={"a-1": aliases}, indices=links)), NOW)
    filtered, plain, unknown = (router.route(Query(Origin.FILE, (one,), {})) for one in ("tenant7", "all", "gone"))
    assert (filtered.indices, plain.indices, unknown) == (("tenant7",), ("a-2",), None)
    assert plain.params == {"search_pipeline": "listed"}
    assert router.choose_aliases([filtered]) == ["tenant0", "tenant1", "tenant2", "tenant7"]
    assert router.alias_actions("tenant7") == [{"add": {"index": "a-2", "alias": "tenant7", **aliases["tenant7"]}}]


def test_pipeline_input_has_a_field_that_the_pipeline_reads() -> None:
    script = {"script": {"source": "ctx.gross = ctx['net'] * 2"}}
    definition = {
        "processors": [{"grok": {"field": "log.line"}}, {"set": {"field": "seen"}}, {"trim": {"field": "seen"}}, script]
    }
    sources = {"processed": {"seen": True, "gross": 2}, "other": {"log": {"line": "x"}}, "own": {"net": 1}}
    hits = {index: [{"_id": "1", "_source": one}] for index, one in sources.items()}
    assert [one["_index"] for one in choose_input([definition], hits, ["own", "processed"])] == ["own", "other"]
