"""Tests for comparing the indices that two versions create from a template.

The fake's responses follow those of OpenSearch 2.19.4 and 3.6.0 in tests/long/engines/test_template_comparison.py.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.model.cluster_objects import ClusterObjects, ObjectKind
from shardlift.model.comparison import Change, Reply, Tally
from shardlift.planning.restore.patterns import is_pattern_match
from tests.support.comparisons import make_error_response
from tests.support.template_comparison import METERS, SECRET, STREAM, TemplateComparison

_SHOP = {
    "index_patterns": ["shop-*"],
    "settings": {"index.refresh_interval": "5s", "index.number_of_replicas": "1"},
    "mappings": {
        "_meta": {SECRET: SECRET},
        "properties": {"tag": {"type": "keyword", "null_value": SECRET}, "at": {"type": "x", "method": {"m": 16}}},
    },
    "aliases": {"all": {}, "tagged": {"filter": {"term": {SECRET: SECRET}}}},
}
SHOP = {ObjectKind.LEGACY_TEMPLATE: {"shop": _SHOP}}


@dataclass
class FakeSandbox:
    """Creates indices from templates, and is its own clock. `alter` changes each index that has a template."""

    defaults: dict[str, str] = field(default_factory=lambda: {"index.version.created": "136408227"})
    alter: Callable[[dict[str, Any]], object] = lambda _index: None
    unreadable: str = "no index"
    templates: dict[str, Any] = field(default_factory=dict)
    indices: dict[str, Any] = field(default_factory=dict)
    time_s: float = 0

    def elapsed_s(self):
        return self.time_s

    async def sleep(self, duration_s):
        self.time_s += duration_s

    async def send_requests(self, requests, *, each_s):
        return [self._respond(request.method, request.path.partition("?")[0], request.body) for request in requests]

    def _respond(self, method, path, body):
        name = path.removeprefix("/_data_stream").split("/")[1]
        if name in {"_template", "_index_template"}:
            self.templates[path] = body
        elif method == "PUT":
            self.indices[name] = self._create_index(name, is_stream=path.startswith("/_data_stream"))
        elif method == "DELETE":
            del self.indices[name]
        elif self.unreadable in name:
            return Reply(too_large=True) if path.endswith(name) else Reply(200, {})
        elif not path.endswith("/_alias"):
            return Reply(200, {name: self.indices[name]})
        elif "data_stream" in self.indices[name]:
            return make_error_response("index_not_found_exception", f"no such index [{name}]", 404)
        else:
            return Reply(200, {name: {"aliases": self.indices[name]["aliases"]}})
        return Reply(200, {"acknowledged": True})

    def _create_index(self, name, *, is_stream):
        settings = {"index.provided_name": name, "index.uuid": f"{name}{self.time_s}", **self.defaults}
        index = {"mappings": {}, "aliases": {}, "settings": settings} | ({"data_stream": name} if is_stream else {})
        matching = [x for x in self.templates.values() if any(is_pattern_match(p, name) for p in x["index_patterns"])]
        for template in sorted(copy.deepcopy(matching), key=lambda template: template.get("order", 0)):
            earlier = index["mappings"].get("dynamic_templates", [])
            for section in ("mappings", "aliases", "settings"):
                index[section] |= template.get("template", template).get(section, {})
            if earlier:
                index["mappings"]["dynamic_templates"] += earlier
        if index["mappings"]:
            self.alter(index)
        return index


async def compare(definitions, sandbox=None, **target):
    sandbox = sandbox or FakeSandbox()
    comparison = await TemplateComparison.start(SandboxClient(sandbox, sandbox), definitions)
    vars(sandbox).update({"defaults": {"index.version.created": "137277827"}, "time_s": 60, **target})
    findings, tally = await comparison.finish()
    assert sandbox.indices == {}
    assert SECRET not in repr([difference for difference, _ in findings])
    return findings, tally


async def test_lost_dynamic_template_is_one_breaking_finding(wording) -> None:
    ((finding, example),), tally = await compare(
        {ObjectKind.LEGACY_TEMPLATE: METERS}, alter=lambda index: index["mappings"]["dynamic_templates"].pop()
    )
    assert (finding.change.breaks, len(finding.objects), tally) == (True, 2, Tally(compared=2, different=2))
    assert f"{finding.title}\n{finding.old}\n{finding.new}\n{finding.remedy}" == wording
    assert SECRET in example.old


async def test_order_of_dynamic_templates_matters() -> None:
    _, tally = await compare(
        {ObjectKind.LEGACY_TEMPLATE: METERS}, alter=lambda index: index["mappings"]["dynamic_templates"].reverse()
    )
    assert tally.different == 2


@pytest.mark.parametrize(
    ("location", "value", "change"),
    [
        ("mappings properties tag type", "text", Change.MATCHES),
        ("mappings properties tag null_value", f"{SECRET}2", Change.MATCHES),
        (f"mappings _meta {SECRET}", None, Change.MATCHES),
        ("aliases all", None, Change.MATCHES),
        ("aliases tagged filter", None, Change.MATCHES),
        ("settings index.refresh_interval", None, Change.MATCHES),
        ("mappings properties tag index", True, Change.WARNING),
        ("mappings properties at method engine", "faiss", Change.WARNING),
        ("settings index.knn.derived_source.enabled", "true", Change.WARNING),
        ("settings index.version.created", None, Change.WARNING),
    ],
)
async def test_difference_is_reported_without_values(location: str, value: object, change: Change) -> None:
    def alter(part):
        *parents, last = location.split()
        for parent in parents:
            part = part[parent]
        part.pop(last) if value is None else part.update({last: value})

    ((finding, _),), _ = await compare(SHOP, alter=alter)
    assert finding.change is change
    assert finding.new.startswith(".".join(location.split()[:2]))
    assert finding.new != finding.old


async def test_differences_of_every_index_are_ignored() -> None:
    definitions = SHOP | {ObjectKind.INDEX_TEMPLATE: {"events": STREAM}}
    defaults = {"index.version.created": "1", "index.number_of_replicas": "0", "index.replication.type": "DOCUMENT"}
    assert await compare(definitions, defaults=defaults) == ([], Tally(compared=2))


async def test_setting_that_depends_on_time_is_ignored() -> None:
    sandbox = FakeSandbox(
        alter=lambda index: index["settings"].update({"index.time_series.start_time": sandbox.time_s})
    )
    assert await compare(SHOP, sandbox) == ([], Tally(compared=1))


@pytest.mark.parametrize("unreadable", ["plain", "template"])
async def test_template_is_not_compared_if_an_index_cannot_be_read(unreadable: str) -> None:
    assert await compare(SHOP, unreadable=unreadable) == ([], Tally(not_compared=1))


def test_legacy_templates_get_distinct_orders_that_keep_their_precedence() -> None:
    templates = {name: {"index_patterns": ["*"], "order": order} for name, order in (("a", 9), ("c", -1), ("b", -1))}
    objects = StoredObjects(ClusterObjects({ObjectKind.LEGACY_TEMPLATE: templates}))
    assert [objects.build_sandbox_body(key)["order"] for key in objects.iter_application_objects()] == [2, 0, 1]
