"""Index templates, and the part of a comparison that tests them, for any sandbox."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from shardlift.comparison.accounting import ComparisonTracker
from shardlift.comparison.differences import ComparisonCase
from shardlift.comparison.findings import build_findings
from shardlift.comparison.index_selection import IndexCatalog
from shardlift.comparison.routing import QueryRouter
from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.comparison.sandbox.objects import SandboxObjects
from shardlift.comparison.sandbox.query_runner import QueryRunner
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.model.cluster_objects import ClusterObjects, ObjectKind
from shardlift.model.comparison import Difference, Example, Source, Tally
from tests.support.comparisons import NOW

Definitions = Mapping[ObjectKind, Mapping[str, Any]]

SECRET = "zebrafinch"


def make_meter_template(*names: str) -> dict[str, Any]:
    """Return a legacy template with one dynamic template for each name, which maps `NAME_*` as keyword fields."""
    rules = [{name: {"match": f"{name}_*", "mapping": {"type": "keyword", "null_value": SECRET}}} for name in names]
    return {"index_patterns": ["meters-*"], "mappings": {"dynamic_templates": rules}}


# OpenSearch 3.6 keeps the dynamic templates of only one: https://github.com/opensearch-project/OpenSearch/issues/21430
METERS = {"meter-sites": make_meter_template("site"), "meter-units": make_meter_template("unit")}
_PLAIN_TYPES = """keyword text long integer short byte double float half_float boolean date date_nanos ip binary object
nested geo_point completion integer_range date_range ip_range"""
_SHOP = {
    "settings": {
        "number_of_shards": 2,
        "number_of_replicas": 0,
        "refresh_interval": "5s",
        "codec": "best_compression",
        "query.default_field": ["title"],
        "analysis": {"analyzer": {"plain": {"tokenizer": "standard", "filter": ["lowercase"]}}},
    },
    "mappings": {
        "dynamic": True,
        "date_detection": False,
        "_meta": {SECRET: 1},
        "_source": {"excludes": ["a_binary"]},
        "dynamic_templates": [
            {"labels": {"path_match": "labels.*", "match_mapping_type": "string", "mapping": {"type": "keyword"}}}
        ],
        "properties": {
            **{f"a_{name}": {"type": name} for name in _PLAIN_TYPES.split()},
            "title": {"type": "text", "analyzer": "plain", "norms": False, "fields": {"raw": {"type": "keyword"}}},
            "tag": {"type": "keyword", "ignore_above": 64, "null_value": SECRET, "copy_to": "title"},
            "sent": {"type": "date", "format": "yyyy-MM-dd||epoch_millis", "doc_values": False},
            "name": {"type": "alias", "path": "title"},
            "seller.id": {"type": "long", "index": False, "store": True},
            "raw": {"enabled": False},
        },
    },
    "aliases": {"{index}-all": {}, "tagged": {"filter": {"term": {"tag": SECRET}}, "routing": "1"}},
}
_STOCK = {"mappings": {"properties": {"stock": {"type": "integer"}}}}
HARMLESS: Definitions = {
    ObjectKind.COMPONENT_TEMPLATE: {"shop-base": {"template": _SHOP}},
    ObjectKind.INDEX_TEMPLATE: {
        "shop": {"index_patterns": ["shop-*"], "composed_of": ["shop-base"], "template": _STOCK}
    },
    ObjectKind.LEGACY_TEMPLATE: {
        "empty": {"index_patterns": ["empty-*"]},
        "old-shop": {"index_patterns": ["old-shop-*"], **_SHOP},
        # They conflict and have the same order, so either can win.
        **{f"tie-{x}": {"index_patterns": ["tie-*"], "settings": {"refresh_interval": f"{x}s"}} for x in (1, 2)},
    },
}
STREAM = {"index_patterns": ["events"], "data_stream": {}, "template": _STOCK}


@dataclass
class TemplateComparison:
    """The template tests of a comparison. The caller changes the sandbox's version between `start` and `finish`."""

    runner: QueryRunner

    @classmethod
    async def start(cls, client: SandboxClient, definitions: Definitions) -> TemplateComparison:
        objects = StoredObjects(ClusterObjects(definitions))
        in_sandbox = SandboxObjects(client, objects, QueryRouter(IndexCatalog(), (), objects, NOW))
        await in_sandbox.create((), ())
        assert in_sandbox.failed == {}
        runner = QueryRunner(client, [*map(ComparisonCase, await in_sandbox.build_queries({}, {}))])
        await runner.query_old_version("the current version")
        return cls(runner)

    async def finish(self) -> tuple[list[tuple[Difference, Example]], Tally]:
        await self.runner.query_new_version("the target", ())
        cases, tracker = self.runner.cases, ComparisonTracker()
        tracker.add_cases(cases, ())
        findings = build_findings([(case.query, x) for case in cases for x in case.differences], ())
        return findings, tracker.tallies[Source.OBJECTS]
