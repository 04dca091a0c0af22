"""Tests that a rebuild refuses an index whose copy could be rewritten or unprotected."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shardlift.errors import ShardliftError
from shardlift.model import IndexBody, ObservedPlugin, Rebuild, ReindexPlan, Version
from shardlift.model.system_indices import StartupSettings
from shardlift.planning.reindex.known_parts import find_definition_obstacle
from shardlift.reindex.old_indices import find_old_indices
from shardlift.reindex.system_indices.checks import SystemIndexChecker
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.rebuilds import OLD, REBUILD, assert_unchanged, create_rebuilder, follow_advice
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True

PIPELINE = "index.search.default_pipeline"
PROTECTING = StartupSettings({"plugins.security.system_indices.indices": OLD})
UNREADABLE = StartupSettings(unknown_reason="no host access")


async def plan_rebuild(lab: SimulationLab, index: str = OLD) -> ReindexPlan:
    lab.world.indices[index].created_on = Version(1, 3, 20)
    return await find_old_indices(lab.service.backend, lab.cluster, NEW)


async def assert_refused_until_advice_is_followed(lab: SimulationLab, wording) -> None:
    plan = await plan_rebuild(lab)
    (finding,) = plan.findings
    assert plan.rebuilds == ()
    assert [finding.reason, finding.evidence, str(finding.remedy)] == wording
    await follow_advice(lab, finding.remedy)
    assert [rebuild.index for rebuild in (await plan_rebuild(lab)).rebuilds] == [OLD]


async def test_index_with_search_pipeline_is_refused(lab: SimulationLab, wording) -> None:
    lab.world.indices[OLD].settings[PIPELINE] = "mask"
    await assert_refused_until_advice_is_followed(lab, wording)


async def test_disabled_search_pipeline_is_no_obstacle(lab: SimulationLab) -> None:
    lab.world.indices[OLD].settings[PIPELINE] = "_none"
    assert (await plan_rebuild(lab)).findings == ()


@pytest.mark.parametrize("call", ["create_index", "begin_reindex"])
async def test_original_stays_if_search_pipeline_is_set_during_rebuild(lab: SimulationLab, call: str) -> None:
    lab.fault = lambda _when, what, _where: what == call and lab.world.indices[OLD].settings.update({PIPELINE: "mask"})
    with pytest.raises(ShardliftError, match="search pipeline"):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)


@pytest.mark.parametrize(
    ("settings", "field", "unknown"),
    [
        ({"index.plugins.rollup_index": "true"}, {"type": "long"}, "the setting index.plugins.rollup_index"),
        ({"index.knn.derived_source.enabled": "true"}, {}, "the setting index.knn.derived_source.enabled"),
        ({"index.mode": "time_series"}, {}, "the setting index.mode"),
        ({}, {"fields": {"meaning": {"type": "semantic_text"}}}, "the type semantic_text in title.meaning"),
    ],
)
async def test_unknown_setting_or_type_is_named(lab: SimulationLab, settings, field, unknown: str) -> None:
    lab.world.indices[OLD].settings |= settings
    lab.world.indices[OLD].mappings = {"properties": {"title": {"type": "text", **field}}}
    assert [finding.evidence for finding in (await plan_rebuild(lab)).findings] == [f"it has {unknown}"]


async def test_unknown_setting_that_is_newer_than_the_plan_stops_the_rebuild(lab: SimulationLab) -> None:
    lab.world.indices[OLD].settings["index.acme.rewrite"] = "true"
    with pytest.raises(ShardliftError, match=r"index\.acme\.rewrite"):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)


ORDINARY_INDICES = {
    "Beats": (
        (
            "lifecycle.name lifecycle.rollover_alias mapping.total_fields.limit max_docvalue_fields_search codec "
            "query.default_field refresh_interval final_pipeline routing.allocation.include._tier_preference"
        ),
        "alias constant_keyword flattened geo_point histogram ip match_only_text nested scaled_float wildcard",
    ),
    "Logstash": ("refresh_interval number_of_routing_shards", "date geo_point half_float ip keyword text"),
    "k-NN": ("knn knn.algo_param.ef_search knn.algo_param.m knn.space_type", "knn_vector rank_features"),
    "analysis plugins": (
        "analysis.tokenizer.ja.user_dictionary analysis.filter.sound.encoder max_ngram_diff similarity.own.type",
        "annotated_text icu_collation_keyword murmur3 token_count",
    ),
}


@pytest.mark.parametrize("origin", ORDINARY_INDICES)
def test_ordinary_index_has_no_unknown_part(origin: str) -> None:
    keys, types = map(str.split, ORDINARY_INDICES[origin])
    mappings = {"properties": {"host": {"properties": {name: {"type": name} for name in types}}}}
    assert find_definition_obstacle(IndexBody("logs", {f"index.{key}": "1" for key in keys}, mappings)) is None


async def test_plugin_index_is_not_planned_under_a_new_name(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec(".kibana_1", 1, 0, 1000))
    plan = await plan_rebuild(lab, ".kibana_1")
    assert (plan.rebuilds, [finding.subject for finding in plan.findings]) == ((), [".kibana_1"])


async def test_stored_job_does_not_rename_plugin_index(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec(".kibana_1", 1, 0, 1000))
    with pytest.raises(ShardliftError, match="depend on its name"):
        await create_rebuilder(lab).rebuild_index(Rebuild(".kibana_1", ".rebuilt-2-kibana_1"))
    assert ".rebuilt-2-kibana_1" not in lab.world.indices


class HostsWithSettings:
    def __init__(self, *settings: StartupSettings) -> None:
        self._settings = list(settings)

    async def read_startup_settings(self, _node) -> StartupSettings:
        return self._settings.pop() if self._settings else UNREADABLE


@pytest.mark.parametrize(
    ("settings", "is_admin", "refused"),
    [
        (UNREADABLE, True, [OLD]),
        (PROTECTING, True, [OLD]),
        (StartupSettings(), True, []),
        (PROTECTING, False, [OLD]),
        (UNREADABLE, False, []),
    ],
)
async def test_only_indices_that_are_not_known_to_be_protected_are_copied(
    lab: SimulationLab, settings: StartupSettings, is_admin: bool, refused: list[str]
) -> None:
    """Without the settings, only the engine can refuse a protected index, and it refuses no admin certificate."""
    engine = lab.service.backend.open_engine(lab.cluster)
    engine.system_indices = SimpleNamespace(is_unrestricted=AsyncMock(return_value=is_admin))
    observation = await engine.observe()
    nodes = tuple(
        replace(node, plugins=(ObservedPlugin("opensearch-security", "2.19.4.0"),)) for node in observation.nodes
    )
    checker = SystemIndexChecker(lab.cluster, engine, HostsWithSettings(settings))
    plan = await checker.exclude_protected_indices(ReindexPlan((REBUILD,)), replace(observation, nodes=nodes))
    assert [finding.subject for finding in plan.findings] == refused
