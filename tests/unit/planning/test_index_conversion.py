"""Tests for the definition and the roles of a rebuilt index. long/hosts/test_legacy_elasticsearch.py has real ones."""

from copy import deepcopy

import pytest

from shardlift.model import EngineKind, IndexBody, Rebuild, Version
from shardlift.model.index_roles import IndexGrant, IndexRoles
from shardlift.planning.reindex.index_conversion import convert_definition, iter_unconvertible_parts
from shardlift.planning.reindex.obstacles import advise_write_block
from shardlift.planning.reindex.roles import check_role_coverage
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import make_observed_index

ES_7, ES_8 = ((EngineKind.ELASTICSEARCH, Version.parse(version)) for version in ("7.17.29", "8.19.0"))
OS_2 = EngineKind.OPENSEARCH, Version(2, 19, 4)


def make_date_mappings(pattern):
    field = {"type": "date", "format": pattern}
    return {
        "_meta": {"format": "dateTime", "boost": 1},
        "dynamic_templates": [{"days": {"mapping": {**field}}}],
        "dynamic_date_formats": [pattern],
        "runtime": {"day": {**field}},
        "properties": {"format": {"properties": {"boost": {"type": "keyword", "fields": {"day": {**field}}}}}},
    }


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("dateOptionalTime||yyyyMMdd||epoch_millis", "date_optional_time||yyyyMMdd||epoch_millis"),
        ("8strictTTimeNoMillis", "strict_t_time_no_millis"),
        ("weekyearWeekDay", "weekyear_week_day"),
        ("weekYear||week_year", "weekyear||weekyear"),
        ("8uuuu-MM-dd'T'HH", "8uuuu-MM-dd'T'HH"),
    ],
)
def test_camel_case_date_formats_are_converted_only_for_8(old, new):
    body = IndexBody("books", mappings=make_date_mappings(old))
    original = deepcopy(body)
    assert convert_definition(body, *ES_8).mappings == make_date_mappings(new)
    assert body == convert_definition(body, *ES_7) == convert_definition(body, *OS_2) == original


def test_settings_without_effect_are_dropped_and_analysis_types_renamed():
    kept = {"index.search.slowlog.threshold.query.warn": "1s", "index.analysis.analyzer.a.tokenizer": "nGram"}
    tokenizer = "index.analysis.tokenizer.nGram.type"
    body = IndexBody("books", kept | {"index.search.slowlog.level": "info", tokenizer: "edgeNGram"})
    assert convert_definition(body, *ES_8).settings == kept | {tokenizer: "edge_ngram"}
    assert convert_definition(body, *ES_7) == body


@pytest.mark.parametrize(
    ("field", "count"),
    [
        ({"type": "geo_shape", "tree": "quadtree"}, 1),
        ({"type": "text", "fields": {"a": {"type": "keyword", "fields": {"b": {"type": "keyword"}}}}}, 1),
        ({"type": "completion", "contexts": [{"name": "a", "type": "geo", "precision": 4}]}, 0),
        ({"properties": {"fields": {"properties": {"fields": {"type": "long"}, "tree": {"type": "long"}}}}}, 0),
    ],
)
def test_unconvertible_parameters_are_not_confused_with_field_names(field, count):
    mappings = {"properties": {"field": field}}
    assert [len(list(iter_unconvertible_parts(mappings, *release))) for release in (ES_8, OS_2)] == [count, 0]


@pytest.mark.parametrize(
    ("grants", "advised"),
    [
        ({"books*": "write"}, "rebuilt-8-books*"),
        ({"books": "write", "*": "read"}, "rebuilt-8-books"),
        ({"/bo+ks/": "write"}, "rebuilt-8-books"),
        ({"*books": "write"}, None),
        ({"books": "write", "rebuilt-*": "all"}, None),
        ({"films": "write", ".ds-logs*": "write"}, None),
    ],
)
def test_role_is_reported_until_it_has_its_privileges_on_new_name(grants, advised):
    rebuilds = [Rebuild("books", "rebuilt-8-books"), Rebuild(".ds-logs-1", ".rebuilt-8-ds-logs-1", data_stream="logs")]

    def check(privileges):
        roles = IndexRoles(tuple(IndexGrant("app", name, frozenset({value})) for name, value in privileges.items()))
        return list(check_role_coverage(rebuilds, roles))

    assert [f" {advised}," in finding.remedy for finding in check(grants)] == ([True] if advised else [])
    assert advised is None or check(grants | {advised: "write"}) == []


@pytest.mark.parametrize(("running", "first_words"), [(Version(8, 17, 4), "upgrade to 8.19"), (ES_8[1], "PUT books/")])
def test_write_block_is_advised_only_where_it_is_verified(running, first_words):
    index = make_observed_index("books", created_by=ES_7[0], created_on=ES_7[1])
    assert advise_write_block(index, make_sim_image("9.5.3", ES_8[0]), running).startswith(first_words)
