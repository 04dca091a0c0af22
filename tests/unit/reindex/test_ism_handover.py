"""Tests that a rebuilt index continues its ISM policy where the original was, and gets no other."""

import pytest

from shardlift.errors import EngineError, ShardliftError
from shardlift.model import Rebuild, ReindexPlan, Version
from shardlift.model.finding import FindingTag
from shardlift.model.ism import ISM_OFF, ISM_ROLLOVER_ALIAS
from shardlift.reindex.old_indices import find_old_indices
from shardlift.simulator import ism
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.ism_steps import ISM_PIN
from tests.support.clusters import worlds
from tests.support.clusters.ism import WAITING, manage_with_ism, pin_with_ism, run_ism
from tests.support.clusters.rebuilds import (
    NEW,
    OLD,
    REBUILD,
    assert_unchanged,
    crash_before,
    create_rebuilder,
    follow_advice,
)
from trials.ism_policies import build_policy, send_ism_requests

VIRTUAL_TIME = True

HOT_THEN_WARM = {"hot": ([{"notification": {}}], {}), "warm": ([{"index_priority": {}}], WAITING[1])}
IN_WARM = 5  # runs
ROLLOVER = {"rollover": {"min_index_age": "1d"}}


async def plan_rebuild(lab, index: str = OLD) -> ReindexPlan:
    lab.world.indices[index].created_on = Version(1, 3, 20)
    return await find_old_indices(lab.service.backend, lab.cluster, worlds.NEW)


async def add_catch_all(lab) -> None:
    ism.put_policy(lab.world, "all", build_policy({"hot": WAITING}, "*"))
    await lab.clock.sleep(1)


async def rebuild(lab, order: Rebuild = REBUILD):
    """Return the result, and the copy's job after a few runs."""
    result = await create_rebuilder(lab).rebuild_index(order)
    run_ism(lab.world, 6)
    return result, lab.world.surroundings.ism_jobs.get(order.new)


async def test_copy_of_an_unmanaged_index_gets_no_policy_from_a_template(lab) -> None:
    await add_catch_all(lab)
    assert (await plan_rebuild(lab)).findings == ()
    assert (await rebuild(lab))[1] is None


async def test_copy_continues_in_the_state_of_its_original(lab) -> None:
    manage_with_ism(lab.world, OLD, HOT_THEN_WARM, runs=IN_WARM)
    await add_catch_all(lab)
    await rebuild(lab)
    assert [entry[1:] for entry in lab.world.surroundings.actions if entry[0] == NEW] == [("warm", "index_priority")]
    assert lab.world.indices[NEW].settings.keys().isdisjoint(ISM_OFF)


async def test_plan_warns_that_the_age_starts_anew(lab, wording) -> None:
    manage_with_ism(lab.world, OLD, runs=2)
    assert [str(warning) for warning in (await plan_rebuild(lab)).warnings] == wording


async def test_copy_of_a_write_index_does_not_roll_over_again(lab) -> None:
    lab.world.create_index(IndexSpec("logs-000001", 1, 0, 1000, {ISM_ROLLOVER_ALIAS: "logs"}))
    lab.world.indices["logs-000001"].aliases["logs"] = {"is_write_index": True}
    manage_with_ism(lab.world, "logs-000001", {"hot": ([ROLLOVER], {}), "warm": WAITING}, runs=2)
    _, job = await rebuild(lab, (await plan_rebuild(lab, "logs-000001")).rebuilds[0])
    assert (job.state, job.step_status) == ("warm", "condition_not_met")


async def test_write_index_is_refused_if_its_rollover_leads_to_its_deletion(lab) -> None:
    lab.world.create_index(
        IndexSpec("logs-000001", 1, 0, 1000, {ISM_ROLLOVER_ALIAS: "logs", "index.creation_date": "1"})
    )
    lab.world.indices["logs-000001"].aliases["logs"] = {"is_write_index": True}
    manage_with_ism(lab.world, "logs-000001", {"hot": ([{"rollover": {"min_size": "50gb"}}], WAITING[1])}, runs=2)
    (finding,) = (await plan_rebuild(lab, "logs-000001")).findings
    assert "right after its rollover" in finding.evidence


def fail_policy(world) -> None:
    manage_with_ism(world, OLD, runs=2).has_failed = True


def shorten_policy(world) -> None:
    manage_with_ism(world, OLD, runs=2)
    ism.put_policy(world, "own", build_policy({"hot": ([], {"min_index_age": "1d"})}))


UNSAFE = {
    "rollup": lambda world: manage_with_ism(world, OLD, {"hot": ([{"rollup": {}}], WAITING[1])}, runs=3),
    "rollover age": lambda world: manage_with_ism(world, OLD, {"hot": ([], {"min_rollover_age": "1d"})}),
    "unknown condition": lambda world: manage_with_ism(world, OLD, {"hot": ([], {"no_alias": True})}),
    "failed": fail_policy,
    "earlier version": shorten_policy,
}


@pytest.mark.parametrize("case", UNSAFE)
async def test_index_is_refused_until_the_advice_is_followed(lab, case: str, wording) -> None:
    UNSAFE[case](lab.world)
    (finding,) = (await plan_rebuild(lab)).findings
    assert [finding.reason, finding.evidence, str(finding.remedy)] == wording
    send_ism_requests(lab.world, finding.remedy.partition("; or")[0])
    assert (await plan_rebuild(lab)).findings == ()


async def test_result_of_an_unfinished_shrink_is_not_rebuilt(lab) -> None:
    node = next(iter(lab.world.nodes))
    pin_with_ism(lab.world, "index-1", node)
    lab.world.indices[OLD].settings[ISM_PIN] = node
    assert [finding.tag for finding in (await plan_rebuild(lab)).findings] == [FindingTag.PASSES_BY_ITSELF]
    with pytest.raises(ShardliftError, match="ISM may still be creating it"):
        await create_rebuilder(lab).rebuild_index(REBUILD)


async def test_index_that_its_policy_deletes_before_the_copy_exists_is_skipped(lab) -> None:
    manage_with_ism(lab.world, OLD, runs=2)

    def delete(_when: str, call: str, _where: str) -> None:
        if call == "ism_policies" and OLD in lab.world.indices:
            lab.world.delete_index(OLD)

    lab.interceptor.read_fault = delete
    assert (await create_rebuilder(lab).rebuild_index(REBUILD)).new is None


async def test_new_description_of_the_policy_is_no_obstacle(lab) -> None:
    manage_with_ism(lab.world, OLD, runs=2)
    ism.put_policy(lab.world, "own", {**build_policy({"hot": WAITING}), "description": "edited"})
    assert (await plan_rebuild(lab)).findings == ()


async def test_unreadable_policies_need_an_exemption(lab) -> None:
    def forbid(_when: str, what: str, _where: str) -> None:
        if what == "ism_policies":
            raise EngineError("no permissions for [cluster:admin/opendistro/ism/policy/search]", status=403)

    await add_catch_all(lab)
    lab.interceptor.read_fault = forbid
    (finding,) = (await plan_rebuild(lab)).findings
    await follow_advice(lab, finding.remedy)
    assert (await plan_rebuild(lab)).findings == ()


async def test_plan_refuses_an_index_that_ism_hides(lab, wording) -> None:
    manage_with_ism(lab.world, OLD, runs=2)
    lab.world.surroundings.ism_hidden_indices.add(OLD)
    assert list(map(str, (await plan_rebuild(lab)).findings)) == wording


async def test_rebuild_refuses_an_index_that_ism_hides(lab) -> None:
    manage_with_ism(lab.world, OLD, runs=2)
    lab.world.surroundings.ism_hidden_indices.add(OLD)
    with pytest.raises(ShardliftError, match="its ISM policy is unknown"):
        await rebuild(lab)
    assert_unchanged(lab)


async def test_other_index_that_ism_hides_is_no_obstacle(lab) -> None:
    manage_with_ism(lab.world, "index-1", runs=2)
    lab.world.surroundings.ism_hidden_indices.add("index-1")
    assert (await plan_rebuild(lab)).findings == ()


async def test_index_that_ism_hides_during_the_copy_is_kept(lab) -> None:
    def hide(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            lab.world.surroundings.ism_hidden_indices.add(OLD)

    await add_catch_all(lab)
    lab.fault = hide
    with pytest.raises(ShardliftError, match="ISM now hides"):
        await rebuild(lab)


async def test_plan_refuses_an_index_whose_policy_is_hidden(lab, wording) -> None:
    manage_with_ism(lab.world, OLD, runs=2)
    lab.world.surroundings.ism_hidden_policies.add("own")
    assert list(map(str, (await plan_rebuild(lab)).findings)) == wording


async def test_copy_gets_no_policy_from_a_hidden_template(lab) -> None:
    await add_catch_all(lab)
    lab.world.surroundings.ism_hidden_policies.add("all")
    assert (await rebuild(lab))[1] is None


async def test_shrink_that_starts_during_the_copy_keeps_the_original_and_its_block(lab) -> None:
    def start_shrink(when: str, call: str, _where: str) -> None:
        if (when, call) == ("after", "begin_reindex"):
            pin_with_ism(lab.world, OLD, next(iter(lab.world.nodes)))

    pin_with_ism(lab.world, "index-1", next(iter(lab.world.nodes)))
    ism.add_policy(lab.world, OLD, "shrink")
    lab.fault = start_shrink
    with pytest.raises(ShardliftError, match="ISM has started the action shrink"):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert (NEW in lab.world.indices, lab.world.indices[OLD].is_writable) == (False, False)


async def test_policy_that_is_attached_during_the_copy_keeps_the_original(lab) -> None:
    await add_catch_all(lab)
    lab.fault = lambda _when, call, _where: call == "begin_reindex" and ism.add_policy(lab.world, OLD, "all")
    with pytest.raises(ShardliftError, match="ISM has started to manage"):
        await create_rebuilder(lab).rebuild_index(REBUILD)
    assert_unchanged(lab)


@pytest.mark.parametrize("call", ["ism_add", "ism_change_policy"])
async def test_state_is_corrected_after_a_crash(lab, call: str) -> None:
    manage_with_ism(lab.world, OLD, HOT_THEN_WARM, runs=IN_WARM)
    await crash_before(lab, call)
    run_ism(lab.world, 1)
    await rebuild(lab)
    assert [entry[1] for entry in lab.world.surroundings.actions if entry[0] == NEW] == ["warm"]


async def test_refused_assignment_is_a_warning_with_requests_that_work(lab) -> None:
    manage_with_ism(lab.world, OLD, HOT_THEN_WARM, runs=IN_WARM)
    lab.world.surroundings.forbidden.add("ism_add")
    result, _ = await rebuild(lab)
    send_ism_requests(lab.world, result.warning)
    run_ism(lab.world, 1)
    assert lab.world.surroundings.ism_jobs[NEW].state == "warm"
