"""Tests for the comparison of a created index with its request. The twin test uses real templates."""

from dataclasses import replace

import pytest

from shardlift.model import IndexBody
from shardlift.planning.reindex.differences import list_differences
from shardlift.planning.reindex.templates import MatchingTemplate

TITLE = {"type": "text", "fields": {"raw": {"type": "keyword"}}}
SETTINGS = {"index.number_of_shards": "2", "index.refresh_interval": "5s"}
REQUESTED = IndexBody("new", SETTINGS, {"dynamic_templates": [{"own": {}}], "properties": {"title": TITLE}})
TEMPLATE = MatchingTemplate("all", is_catch_all=True, settings=frozenset(), aliases=frozenset(), has_mappings=True)


def with_mappings(**parts: object) -> IndexBody:
    return replace(REQUESTED, mappings={**REQUESTED.mappings, **parts})


def test_what_the_engine_adds_is_no_difference() -> None:
    added = {"index.uuid": "u", "index.version.created": "1", "index.replication.type": "DOCUMENT"}
    assert list_differences(REQUESTED, replace(REQUESTED, settings=SETTINGS | added), []) == []


def test_parameter_that_the_engine_spells_out_is_no_difference() -> None:
    assert list_differences(REQUESTED, with_mappings(properties={"title": TITLE | {"analyzer": "x"}}), []) == []


@pytest.mark.parametrize(
    ("created", "difference"),
    [
        (replace(REQUESTED, settings=SETTINGS | {"index.unheard_of": "1"}), "the setting index.unheard_of"),
        (replace(REQUESTED, settings={"index.number_of_shards": "2"}), "the setting index.refresh_interval"),
        (replace(REQUESTED, aliases={"all": {}}), "the alias all"),
        (with_mappings(dynamic="strict"), "dynamic in the mapping"),
        (with_mappings(properties={"title": TITLE, "at": {"type": "date"}}), "at in the mapping"),
        (with_mappings(properties={"title": TITLE | {"type": "keyword"}}), "title.type in the mapping"),
    ],
)
@pytest.mark.parametrize("templates", [[], [TEMPLATE]], ids=["no template", "template"])
def test_unknown_change_is_a_difference(created: IndexBody, difference: str, templates: list) -> None:
    assert list_differences(REQUESTED, created, templates) == [difference]


@pytest.mark.parametrize(
    ("created", "path"),
    [
        (with_mappings(properties={"title": TITLE | {"analyzer": "x"}}), "title.analyzer"),
        (with_mappings(dynamic_templates=[{"own": {}}, {"strings": {}}]), "dynamic_templates"),
    ],
)
def test_any_parameter_that_a_template_can_have_added_is_a_difference(created: IndexBody, path: str) -> None:
    assert list_differences(REQUESTED, created, [TEMPLATE]) == [f"{path} in the mapping"]


def test_setting_that_the_engine_could_add_is_a_difference_if_a_template_has_it() -> None:
    tier = "index.routing.allocation.include._tier_preference"
    created = replace(REQUESTED, settings=SETTINGS | {tier: "data_cold"})
    template = replace(TEMPLATE, settings=frozenset({tier}))
    assert list_differences(REQUESTED, created, [template]) == [f"the setting {tier}"]
