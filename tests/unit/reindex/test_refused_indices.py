"""Tests that a rebuild refuses an index whose copy would be rewritten, taken over by a policy, or unprotected."""

import pytest

from shardlift.errors import EngineError, ShardliftError
from shardlift.model import Rebuild, ReindexPlan, Version
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.model.system_indices import StartupSettings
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


def add_ism_template(lab: SimulationLab, *patterns: str) -> None:
    lab.world.create_index(IndexSpec(ISM_CONFIG_INDEX, 1, 0, 0))
    lab.world.surroundings.ism_templates["delete-after-30d"] = {"index_patterns": list(patterns), "priority": 1}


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


async def test_index_is_refused_if_ism_template_matches_its_copy(lab: SimulationLab, wording) -> None:
    add_ism_template(lab, "*")
    await assert_refused_until_advice_is_followed(lab, wording)


@pytest.mark.parametrize("patterns", [("index-*",), ("*", "-rebuilt-*")])
async def test_ism_template_that_misses_the_copy_is_no_obstacle(lab: SimulationLab, patterns: tuple[str, ...]) -> None:
    add_ism_template(lab, *patterns)
    assert (await plan_rebuild(lab)).findings == ()


async def test_index_is_refused_if_ism_policies_are_unreadable(lab: SimulationLab) -> None:
    def forbid(_when: str, what: str, _where: str) -> None:
        if what == "ism_policies":
            raise EngineError("no permissions for [cluster:admin/opendistro/ism/policy/search]", status=403)

    add_ism_template(lab, "logs-*")
    lab.interceptor.read_fault = forbid
    assert [finding.subject for finding in (await plan_rebuild(lab)).findings] == [OLD]


async def test_ism_template_that_is_newer_than_the_plan_stops_the_rebuild(lab: SimulationLab) -> None:
    add_ism_template(lab, "*")
    with pytest.raises(ShardliftError, match="ISM policy"):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)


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


@pytest.mark.parametrize(("settings", "refused"), [(UNREADABLE, [OLD]), (PROTECTING, [OLD]), (StartupSettings(), [])])
async def test_admin_certificate_copies_only_indices_known_to_be_unprotected(
    lab: SimulationLab, settings: StartupSettings, refused: list[str]
) -> None:
    checker = SystemIndexChecker(lab.cluster, lab.service.backend.open_engine(lab.cluster), HostsWithSettings(settings))
    plan = await checker.exclude_protected_indices(ReindexPlan((REBUILD,)))
    assert [finding.subject for finding in plan.findings] == refused
