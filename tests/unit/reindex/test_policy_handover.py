"""Tests that ILM treats the copy of an index as it would have treated the original."""

import asyncio
from contextlib import suppress

import pytest

from shardlift.errors import EngineError, RefusedError
from shardlift.model import WRITE_BLOCK, EngineKind, IndexBody, Rebuild
from shardlift.model.cluster_objects import ILM_POLICY, ORIGINATION_DATE, ROLLOVER_ALIAS
from shardlift.reindex.precondition import OutdatedCopyError
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.lifecycle import run_policies
from tests.support.clusters.rebuilds import (
    NEW,
    OLD,
    REBUILD,
    assert_unchanged,
    crash_at_each_point,
    crash_before,
    create_rebuilder,
    follow_advice,
)
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True

ES_8 = make_sim_image("8.19.21", EngineKind.ELASTICSEARCH)
pytestmark = pytest.mark.lab(images=(ES_8,), runs=ES_8)
DAY_MS = 86_400_000
TIERS = {
    "warm": {"min_age": "7d", "actions": {"allocate": {}, "forcemerge": {}}},
    "cold": {"min_age": "30d", "actions": {"allocate": {}}},
    "delete": {"min_age": "90d", "actions": {"delete": {}}},
}
SHRINK = {"warm": {"min_age": "7d", "actions": {"shrink": {}}}, "delete": TIERS["delete"]}
ROLLOVER = {
    "hot": {"actions": {"rollover": {"max_age": "500d"}}},
    "delete": {"min_age": "30d", "actions": {"delete": {}}},
}


def manage(lab: SimulationLab, phases: dict, age_days: float, name: str = OLD) -> None:
    """Give an index a policy and an age, and let ILM take the steps that need no poll."""
    created_ms = lab.world.to_wall_time_ms(lab.world.now_s) - int(age_days * DAY_MS)
    lab.world.indices[name].settings |= {ILM_POLICY: "own", "index.creation_date": str(created_ms)}
    lab.world.surroundings.policies["own"] = phases
    run_policies(lab.world)


def pass_days(lab: SimulationLab, days: float) -> None:
    lab.clock.jump_s += days * DAY_MS / 1000
    run_policies(lab.world, is_poll=True)


def count_days_until_deletion(lab: SimulationLab, name: str) -> int:
    days = 0
    while name in lab.world.indices and days < 1000:
        pass_days(lab, 1)
        days += 1
    return days


def list_actions(lab: SimulationLab, name: str) -> list[str]:
    return [f"{phase} {action}" for index, phase, action in lab.world.surroundings.actions if index == name]


def create_series(lab: SimulationLab, alias: dict) -> Rebuild:
    """Create a write index that is 400 days old, and whose policy deletes it 30 days after its rollover."""
    index = create_index(lab.world, IndexBody("logs-000001", {ROLLOVER_ALIAS: "logs"}))
    index.aliases["logs"] = alias
    manage(lab, ROLLOVER, 400, index.name)
    return Rebuild(index.name, "rebuilt-2-logs-000001")


async def test_copy_is_deleted_on_the_same_day_and_repeats_no_phase(lab: SimulationLab) -> None:
    manage(lab, TIERS, 40)
    assert (await create_rebuilder(lab).rebuild_index(REBUILD)).warning == ""
    assert count_days_until_deletion(lab, NEW) == 50
    assert list_actions(lab, NEW) == ["delete delete"]


async def test_handover_is_resumed_after_a_crash_at_any_point(lab: SimulationLab) -> None:
    manage(lab, TIERS, 40)
    reached = crash_at_each_point(lab)
    result = None
    while result is None:
        with suppress(Crash):
            result = await create_rebuilder(lab).rebuild_index(REBUILD)
    assert ("after", "move_to_step", NEW) in reached
    assert lab.world.indices[NEW].mappings == {"_meta": {}}
    assert (count_days_until_deletion(lab, NEW), list_actions(lab, NEW)) == (50, ["delete delete"])


async def test_copy_has_no_policy_before_the_swap(lab: SimulationLab) -> None:
    manage(lab, TIERS, 40)
    await crash_before(lab, "replace_index")
    assert ILM_POLICY not in lab.world.indices[NEW].settings


async def test_abort_after_the_swap_attaches_the_policy(lab: SimulationLab) -> None:
    manage(lab, TIERS, 40)
    await crash_before(lab, "move_to_step")
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert count_days_until_deletion(lab, NEW) == 50


async def test_age_of_a_shrunk_index_counts_from_the_index_that_it_replaced(lab: SimulationLab) -> None:
    manage(lab, SHRINK, 40)
    pass_days(lab, 0)
    run_policies(lab.world)
    rebuild = Rebuild(f"shrink-{OLD}", f"rebuilt-2-shrink-{OLD}")
    await create_rebuilder(lab).rebuild_index(rebuild)
    assert count_days_until_deletion(lab, rebuild.new) == 50


async def test_age_of_a_write_index_counts_from_its_rollover(lab: SimulationLab) -> None:
    rebuild = create_series(lab, {"is_write_index": True})
    await create_rebuilder(lab).rebuild_index(rebuild)
    assert count_days_until_deletion(lab, rebuild.new) == 30


async def test_write_index_of_an_alias_without_is_write_index_is_not_rebuilt(lab: SimulationLab) -> None:
    rebuild = create_series(lab, {})
    with pytest.raises(RefusedError):
        await create_rebuilder(lab).rebuild_index(rebuild)
    assert lab.world.indices[rebuild.index].aliases == {"logs": {}}


async def test_index_that_has_yet_to_roll_over_gets_no_origination_date(lab: SimulationLab) -> None:
    manage(lab, ROLLOVER, 400)
    await create_rebuilder(lab).rebuild_index(REBUILD)
    assert lab.world.indices[NEW].settings.keys() & {ILM_POLICY, ORIGINATION_DATE} == {ILM_POLICY}


async def test_write_index_is_not_rolled_over_if_its_policy_would_then_delete_it(lab: SimulationLab, wording) -> None:
    rebuild = create_series(lab, {"is_write_index": True})
    lab.world.indices[rebuild.index].settings[ORIGINATION_DATE] = "1000"
    with pytest.raises(RefusedError) as raised:
        await create_rebuilder(lab).rebuild_index(rebuild)
    assert raised.value.explanation == wording
    assert "logs-000002" not in lab.world.indices
    await follow_advice(lab, raised.value.remedy)
    await create_rebuilder(lab).rebuild_index(rebuild)
    assert count_days_until_deletion(lab, rebuild.new) == 30


async def test_refused_date_causes_a_warning_with_its_request(lab: SimulationLab) -> None:
    def refuse_first_update(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "put_index_settings") and OLD not in lab.world.indices:
            lab.fault = lambda *_: None
            raise EngineError(f"unknown setting [{ORIGINATION_DATE}]", status=400)

    manage(lab, TIERS, 40)
    lab.fault = refuse_first_update
    warning = (await create_rebuilder(lab).rebuild_index(REBUILD)).warning
    assert lab.world.indices[NEW].settings.keys() & {ILM_POLICY, ORIGINATION_DATE} == {ILM_POLICY}
    await follow_advice(lab, warning)
    assert count_days_until_deletion(lab, NEW) == 50


@pytest.mark.parametrize("obstacle", ["account", "stopped"])
async def test_copy_that_cannot_be_moved_keeps_its_date_and_causes_a_warning(
    lab: SimulationLab, obstacle: str, wording
) -> None:
    manage(lab, TIERS, 40)
    lab.world.surroundings.forbidden = {"move_to_step"}
    lab.world.surroundings.is_ilm_stopped = obstacle == "stopped"
    assert (await create_rebuilder(lab).rebuild_index(REBUILD)).warning == wording
    lab.world.surroundings.is_ilm_stopped = False
    assert count_days_until_deletion(lab, NEW) == 50


async def test_index_that_ilm_is_shrinking_is_refused(lab: SimulationLab, wording) -> None:
    manage(lab, SHRINK, 40)
    with pytest.raises(RefusedError) as raised:
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert raised.value.explanation == wording


async def test_block_that_ilm_has_come_to_rely_on_stays_after_an_undo(lab: SimulationLab) -> None:
    manage(lab, SHRINK, 6.5)
    await crash_before(lab, "begin_reindex")
    lab.clock.jump_s += DAY_MS / 1000
    await create_rebuilder(lab).cancel_rebuild(REBUILD)
    assert (NEW in lab.world.indices, lab.world.indices[OLD].settings.get(WRITE_BLOCK)) == (False, "true")


@pytest.mark.parametrize(
    ("phases", "remaining"), [(TIERS, set()), (SHRINK, {f"shrink-{OLD}"})], ids=["delete", "shrink"]
)
async def test_no_copy_remains_if_the_policy_removes_the_original_while_the_swap_waits(
    lab: SimulationLab, phases: dict, remaining: set, wording
) -> None:
    manage(lab, phases, 89.5 if phases is TIERS else 6.5)
    lab.world.start_snapshot()
    working = asyncio.create_task(create_rebuilder(lab).rebuild_index(REBUILD))
    await lab.clock.sleep(100)
    lab.world.end_snapshot()
    pass_days(lab, 1)
    pass_days(lab, 0)
    assert (await working).warning == wording
    assert lab.world.indices.keys() - {"index-1"} == remaining


async def test_policy_that_is_replaced_during_the_copy_prevents_the_swap(lab: SimulationLab) -> None:
    def attach_policy(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            manage(lab, TIERS, 40)

    lab.fault = attach_policy
    with pytest.raises(OutdatedCopyError):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)
