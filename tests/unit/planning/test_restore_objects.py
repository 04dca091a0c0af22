"""Tests for the templates, pipelines and aliases that a restore recreates.

See long/engines/test_application_restores.py for tests against real engines.
"""

from __future__ import annotations

import pytest

from shardlift.engine.cluster_objects import objects_of
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.restore import Missing
from shardlift.planning.restoring.aliases import plan_aliases
from shardlift.planning.restoring.dependencies import absent_objects, creation_body, missing_dependencies

PIPELINE, SCRIPT, LEGACY = ObjectKind.INGEST_PIPELINE, ObjectKind.STORED_SCRIPT, ObjectKind.LEGACY_TEMPLATE
WRITES, READS = {"is_write_index": True}, {"is_write_index": False}


def planned_aliases(saved: dict, current: dict, indices: tuple[str, ...] = ()) -> list[dict | str]:
    """Return the alias actions for the restored index `old`, with a reason in place of each skipped alias."""
    target = ClusterObjects(aliases=current, indices=dict.fromkeys(indices, IndexLinks()))
    changes = plan_aliases(["old"], ClusterObjects(aliases=saved), target)
    return [
        entry
        for one in changes
        for entry in ([one.reason] if isinstance(one, Missing) else [action["add"] for action in one.actions])
    ]


def test_a_free_alias_returns_with_its_definition() -> None:
    saved = {"old": {"a": {"filter": {"term": {"b": 1}}, **WRITES}}}
    assert planned_aliases(saved, {"other": {"logs": {}}}) == [{"index": "old", "alias": "a", **saved["old"]["a"]}]
    assert "has this name" in planned_aliases(saved, {}, indices=("a",))[0]


def test_an_alias_that_has_moved_is_not_joined() -> None:
    assert "now points to new" in planned_aliases({"old": {"a": {}}}, {"new": {"a": {}}})[0]


@pytest.mark.parametrize(
    ("current", "writers"),
    [
        ({"peer": {"a": READS}, "newest": {"a": WRITES}}, {"old": False}),
        ({"peer": {"a": {}}}, {"peer": True, "old": False}),
        ({"peer": {"a": READS}}, {"old": True}),
    ],
)
def test_joining_an_alias_keeps_its_write_index(current: dict, writers: dict[str, bool]) -> None:
    actions = planned_aliases({"old": {"a": WRITES}, "peer": {"a": READS}}, current)
    assert {one["index"]: one["is_write_index"] for one in actions} == writers


def test_an_alias_with_an_unknown_filter_is_never_added() -> None:
    assert "could not read" in planned_aliases({"old": {"a": None}}, {})[0]


def test_dependencies_follow_nested_processors_and_end_in_a_cycle() -> None:
    steps = [
        {"foreach": {"processor": {"pipeline": {"name": "second"}}, "on_failure": [{"script": {"id": "fix"}}]}},
        {"pipeline": {"name": "{{kind}}"}},
        {"pipeline": {"name": "custom", "ignore_missing_pipeline": True}},
        {"set": {"field": "a", "value": {"pipeline": {"name": "data"}}}},
    ]
    pipelines = {"first": {"processors": steps}, "second": {"processors": [{"pipeline": {"name": "first"}}]}}
    settings = {"index.default_pipeline": "first", "index.final_pipeline": "_none"}
    target = ClusterObjects(indices={"books": IndexLinks(settings)})
    found = missing_dependencies({"books": "books"}, ClusterObjects({PIPELINE: pipelines}), target)
    assert {one.name: one.optional for one in found} == {"first": False, "second": False, "fix": False, "custom": True}


def test_a_template_returns_only_if_no_other_has_taken_its_place() -> None:
    saved, index = ClusterObjects({LEGACY: {"old": {"index_patterns": ["logs-*"]}}}), {"logs-1": IndexLinks()}
    newer = {ObjectKind.INDEX_TEMPLATE: {"new": {"index_patterns": ["logs*"]}}}
    for definitions, expected in (({}, ["old"]), (newer, [])):
        found = missing_dependencies({"logs-1": "logs-1"}, saved, ClusterObjects(definitions, indices=index))
        assert [one.name for one in found] == expected


def test_the_engines_own_templates_are_not_carried_over() -> None:
    patterns = {".watches": ".watches*", "security-index-template": ".security-*", "own": "own-*"}
    saved = ClusterObjects({LEGACY: {name: {"index_patterns": [pattern]} for name, pattern in patterns.items()}})
    assert absent_objects(saved, ClusterObjects()) == [(LEGACY, "own")]


def test_a_template_of_elasticsearch_6_loses_its_type_in_later_versions() -> None:
    body = {"mappings": {"event": {"properties": {}}}}
    assert creation_body(LEGACY, body, typeless=False) == body
    assert creation_body(LEGACY, body, typeless=True) == {"mappings": {"properties": {}}}


def test_aliases_of_data_streams_and_system_dates() -> None:
    """The sample data follows `DataStreamMetadata` and `ComposableIndexTemplate` in Elasticsearch 9.2."""
    streams = {"data_stream_aliases": {"all": {"data_streams": ["logs"], "write_data_stream": "logs"}}}
    template = {"index_patterns": ["logs"], "created_date_millis": 1, "modified_date_millis": 2}
    found = objects_of({"metadata": {"data_stream": streams, "index_template": {"index_template": {"t": template}}}})
    assert found.aliases == {"logs": {"all": None}}
    assert found.of_kind(ObjectKind.INDEX_TEMPLATE) == {"t": {"index_patterns": ["logs"]}}
