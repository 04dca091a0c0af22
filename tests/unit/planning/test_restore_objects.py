"""Tests for the templates, pipelines and aliases that a restore recreates.

See long/engines/test_application_restores.py for tests against real engines.
"""

import pytest

from shardlift.engine.cluster_objects import parse_cluster_objects
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.restore import MissingDependency
from shardlift.planning.restore.aliases import plan_aliases
from shardlift.planning.restore.dependencies import build_creation_body, find_missing_dependencies, list_missing_objects

PIPELINE, SCRIPT, LEGACY = ObjectKind.INGEST_PIPELINE, ObjectKind.STORED_SCRIPT, ObjectKind.LEGACY_TEMPLATE
WRITES, READS = {"is_write_index": True}, {"is_write_index": False}


def plan_alias_actions(saved: dict, current: dict, indices: tuple[str, ...] = ()) -> list[dict | str]:
    """Return the alias actions for the restored index `old`, with a reason in place of each skipped alias."""
    target = ClusterObjects(aliases=current, indices=dict.fromkeys(indices, IndexLinks()))
    changes = plan_aliases(["old"], ClusterObjects(aliases=saved), target)
    return [
        entry
        for change in changes
        for entry in (
            [change.reason] if isinstance(change, MissingDependency) else [action["add"] for action in change.actions]
        )
    ]


def test_unused_alias_is_restored_with_its_definition(wording) -> None:
    saved = {"old": {"a": {"filter": {"term": {"b": 1}}, **WRITES}}}
    assert plan_alias_actions(saved, {"other": {"logs": {}}}) == [{"index": "old", "alias": "a", **saved["old"]["a"]}]
    (reason,) = plan_alias_actions(saved, {}, indices=("a",))
    assert isinstance(reason, str)
    assert reason == wording


def test_alias_moved_to_another_index_is_not_restored(wording) -> None:
    (reason,) = plan_alias_actions({"old": {"a": {}}}, {"new": {"a": {}}})
    assert "new" in reason
    assert reason == wording


@pytest.mark.parametrize(
    ("current", "writers"),
    [
        ({"peer": {"a": READS}, "newest": {"a": WRITES}}, {"old": False}),
        ({"peer": {"a": {}}}, {"peer": True, "old": False}),
        ({"peer": {"a": READS}}, {"old": True}),
    ],
)
def test_restoring_alias_preserves_current_write_index(current: dict, writers: dict[str, bool]) -> None:
    actions = plan_alias_actions({"old": {"a": WRITES}, "peer": {"a": READS}}, current)
    assert {action["index"]: action["is_write_index"] for action in actions} == writers


def test_alias_with_unknown_filter_is_not_restored(wording) -> None:
    (reason,) = plan_alias_actions({"old": {"a": None}}, {})
    assert isinstance(reason, str)
    assert reason == wording


def test_dependency_search_handles_nested_processors_and_cycles() -> None:
    steps = [
        {"foreach": {"processor": {"pipeline": {"name": "second"}}, "on_failure": [{"script": {"id": "fix"}}]}},
        {"pipeline": {"name": "{{kind}}"}},
        {"pipeline": {"name": "custom", "ignore_missing_pipeline": True}},
        {"set": {"field": "a", "value": {"pipeline": {"name": "data"}}}},
    ]
    pipelines = {"first": {"processors": steps}, "second": {"processors": [{"pipeline": {"name": "first"}}]}}
    settings = {"index.default_pipeline": "first", "index.final_pipeline": "_none"}
    target = ClusterObjects(indices={"books": IndexLinks(settings)})
    missing = find_missing_dependencies({"books": "books"}, ClusterObjects({PIPELINE: pipelines}), target)
    assert {dependency.name: dependency.optional for dependency in missing} == {
        "first": False,
        "second": False,
        "fix": False,
        "custom": True,
    }


def test_template_is_restored_only_if_not_superseded() -> None:
    saved, index = ClusterObjects({LEGACY: {"old": {"index_patterns": ["logs-*"]}}}), {"logs-1": IndexLinks()}
    newer = {ObjectKind.INDEX_TEMPLATE: {"new": {"index_patterns": ["logs*"]}}}
    for definitions, expected in (({}, ["old"]), (newer, [])):
        missing = find_missing_dependencies({"logs-1": "logs-1"}, saved, ClusterObjects(definitions, indices=index))
        assert [dependency.name for dependency in missing] == expected


def test_built_in_templates_are_not_restored() -> None:
    patterns = {".watches": ".watches*", "security-index-template": ".security-*", "own": "own-*"}
    saved = ClusterObjects({LEGACY: {name: {"index_patterns": [pattern]} for name, pattern in patterns.items()}})
    assert list_missing_objects(saved, ClusterObjects()) == [(LEGACY, "own")]


def test_mapping_type_is_removed_from_elasticsearch_6_template() -> None:
    body = {"mappings": {"event": {"properties": {}}}}
    assert build_creation_body(LEGACY, body, typeless=False) == body
    assert build_creation_body(LEGACY, body, typeless=True) == {"mappings": {"properties": {}}}


def test_parser_reads_data_stream_aliases_and_drops_template_dates() -> None:
    """The sample data follows `DataStreamMetadata` and `ComposableIndexTemplate` in Elasticsearch 9.2."""
    streams = {"data_stream_aliases": {"all": {"data_streams": ["logs"], "write_data_stream": "logs"}}}
    template = {"index_patterns": ["logs"], "created_date_millis": 1, "modified_date_millis": 2}
    objects = parse_cluster_objects(
        {"metadata": {"data_stream": streams, "index_template": {"index_template": {"t": template}}}}
    )
    assert objects.aliases == {"logs": {"all": None}}
    assert objects.get_definitions(ObjectKind.INDEX_TEMPLATE) == {"t": {"index_patterns": ["logs"]}}
