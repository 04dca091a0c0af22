"""Tests that an index template does not change the copy of an index."""

import pytest

from shardlift.errors import RefusedError
from shardlift.model import IndexBody
from shardlift.simulator.index_creation import create_index
from tests.support.clusters.rebuilds import NEW, OLD, REBUILD, assert_unchanged, crash_before, create_rebuilder
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

ORDINARY = {
    "settings": {"index.number_of_shards": "5", "index.number_of_replicas": "2", "index.refresh_interval": "9s"}
}
STRICT = {"mappings": {"dynamic": "strict"}}


def add_catch_all(lab: SimulationLab, definition: dict, *, may_shield: bool) -> None:
    lab.world.surroundings.templates["all"] = {"index_patterns": ["*"], "template": definition}
    lab.world.surroundings.forbidden = set() if may_shield else {"put_template"}


@pytest.mark.parametrize("may_shield", [True, False])
async def test_ordinary_catch_all_template_does_not_affect_the_copy(lab: SimulationLab, may_shield: bool) -> None:
    add_catch_all(lab, ORDINARY | {"aliases": {"everything": {}}}, may_shield=may_shield)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    new = lab.world.indices[NEW]
    assert (new.primaries, new.replicas, [*new.settings], new.aliases) == (2, 1, ["index.creation_date"], {OLD: {}})


async def test_mapping_of_a_template_does_not_reach_the_copy(lab: SimulationLab) -> None:
    add_catch_all(lab, STRICT, may_shield=True)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[NEW].mappings == {"_meta": {}}


async def test_catch_all_template_does_not_reach_the_index_for_task_results(lab: SimulationLab) -> None:
    def create_task_results(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            create_index(lab.world, IndexBody(".tasks", {}, {}))

    add_catch_all(lab, {"aliases": {"everything": {}}}, may_shield=True)
    lab.fault = create_task_results
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[".tasks"].aliases == {}


async def test_template_that_cannot_be_neutralized_is_named_before_writes_are_blocked(
    lab: SimulationLab, wording
) -> None:
    add_catch_all(lab, STRICT, may_shield=False)
    calls = []
    lab.fault = lambda _when, call, _where: calls.append(call)
    with pytest.raises(RefusedError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording
    assert "block_writes" not in calls
    assert_unchanged(lab)


@pytest.mark.parametrize("call", ["create_index", "delete_template"])
async def test_shield_that_a_crash_has_left_is_removed(lab: SimulationLab, call: str) -> None:
    add_catch_all(lab, STRICT, may_shield=True)
    await crash_before(lab, call)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert [*lab.world.surroundings.templates] == ["all"]


async def test_setting_that_changes_during_the_copy_is_passed_on(lab: SimulationLab) -> None:
    def change_setting(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            lab.world.put_index_setting(OLD, "index.refresh_interval", "7s")

    lab.fault = change_setting
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[NEW].settings["index.refresh_interval"] == "7s"


async def test_field_that_a_client_adds_before_the_block_reaches_the_copy(lab: SimulationLab) -> None:
    fields = {"added": {"type": "long"}}

    def add_field(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "block_writes"):
            lab.world.indices[OLD].mappings = {"properties": fields}

    lab.fault = add_field
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[NEW].mappings["properties"] == fields
