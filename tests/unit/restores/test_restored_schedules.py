"""Tests that ILM continues in a restored cluster, and that no policy writes to the original's repository."""

from dataclasses import asdict

import pytest

from shardlift.errors import RefusedError
from shardlift.model.cluster_objects import ILM_POLICY, Body, ObjectKind, PolicyStep
from shardlift.model.paused_schedules import is_paused, pause_schedule, resume_schedule
from shardlift.model.restore import NO_INDICES
from shardlift.planning.restore.lifecycle import is_harmless_to_repeat
from shardlift.simulator import lifecycle, snapshots
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.global_state import get_store, list_objects
from shardlift.simulator.indices import FLOOD_BLOCK
from shardlift.simulator.objects import put_object
from shardlift.summary.restore_summary import iter_restore_problems
from tests.support.clusters.rebuilt import (
    ELASTICSEARCH_LAB,
    kill_global_restore,
    paste,
    replace_with_empty_cluster,
    restore,
)
from tests.support.clusters.restores import read_status, take_snapshot

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(**ELASTICSEARCH_LAB)

DAY_S = 86_400
NIGHTLY: Body = {
    "name": "<n-{now/d}>",
    "schedule": "0 30 1 * * ?",
    "repository": "shardlift",
    "retention": {"max_count": 1},
}
EXPIRE: Body = {"delete": {"min_age": "9d", "actions": {"wait_for_snapshot": {"policy": "nightly"}, "delete": {}}}}
MERGE: Body = {"warm": {"actions": {"forcemerge": {"max_num_segments": 1}}}}
MOUNT: Body = {"cold": {"min_age": "9d", "actions": {"searchable_snapshot": {"snapshot_repository": "shardlift"}}}}
both_routes = pytest.mark.parametrize("global_state", [False, True])


def manage(lab, phases: Body, *names: str) -> None:
    put_object(lab.world, ObjectKind.ILM_POLICY, "app", {"policy": {"phases": phases}})
    for name in names or ("logs",):
        lab.world.create_index(IndexSpec(name, settings={ILM_POLICY: "app"}))
    lifecycle.run_policies(lab.world)


async def rebuild(lab, *, is_read_only: bool = True) -> None:
    await take_snapshot(lab)
    replace_with_empty_cluster(lab, is_read_only=is_read_only)


async def pass_a_day(lab) -> None:
    lifecycle.start_polling(lab.world, 3600)
    await lab.clock.sleep(DAY_S)
    lab.world.advance()


@pytest.mark.parametrize("indices", ["", "logs"])
async def test_ilm_policy_that_waits_for_a_snapshot_is_created(lab, indices: str) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    await rebuild(lab)
    assert [entry.name for entry in (await restore(lab, indices)).created] == ["nightly", "app"]


async def test_index_without_a_phase_stops_no_policy(lab) -> None:
    lab.world.create_index(IndexSpec("dangling", settings={ILM_POLICY: "late"}))
    manage(lab, MERGE)
    put_object(lab.world, ObjectKind.ILM_POLICY, "late", {"policy": {"phases": MERGE}})
    lab.world.surroundings.is_ilm_stopped = True
    await rebuild(lab)
    assert [entry.name for entry in (await restore(lab)).created] == ["app", "late"]


async def test_blocked_index_does_not_keep_others_from_their_suspension(lab) -> None:
    manage(lab, {"delete": {"min_age": "2h", "actions": {"delete": {}}}}, "a", "b", "blocked", "c")
    await rebuild(lab)
    lab.world.saved_indices["saved"]["blocked"].index.settings[FLOOD_BLOCK] = "true"
    assert [entry.index for entry in (await restore(lab)).suspended] == ["a", "b", "c"]


@both_routes
async def test_schedule_never_writes_to_the_originals_repository(lab, global_state: bool) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    await rebuild(lab, is_read_only=global_state)
    await restore(lab, global_state=global_state)
    lab.world.repository_read_only = False
    await pass_a_day(lab)
    assert [*lab.world.snapshots] == ["saved"]


@both_routes
async def test_result_says_how_to_turn_backups_on(lab, global_state: bool, wording) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    await rebuild(lab)
    report = await restore(lab, global_state=global_state)
    problems = [" | ".join(problem) for problem in iter_restore_problems(asdict(report))]
    assert [problem.replace(lab.cluster.id[:8], "ID") for problem in problems] == wording


async def test_status_keeps_saying_that_backups_are_off(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    await rebuild(lab)
    await restore(lab, global_state=True)
    (printed,) = (line for step in (await read_status(lab)).steps for line in step.commands if "_slm" in line)
    await paste(lab, [printed.replace("NAME", "shardlift")])
    assert list_objects(lab.world)[ObjectKind.SLM_POLICY] == {"nightly": NIGHTLY}


async def test_paused_schedule_does_not_make_its_repository_the_clusters_own(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", pause_schedule(NIGHTLY, "shardlift"))
    assert await SimEngine(lab.world).list_policy_repositories() == {}


async def test_printed_request_resumes_the_schedule_in_a_repository_that_the_cluster_has_taken_over(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    await rebuild(lab)
    await restore(lab)
    lab.world.repository_read_only = False
    snapshots.start_snapshot(lab.world, "own", "*")
    await lab.clock.sleep(600)
    await paste(lab, (await restore(lab, NO_INDICES)).commands)
    assert list_objects(lab.world)[ObjectKind.SLM_POLICY] == {"nightly": NIGHTLY}


async def test_global_state_from_the_clusters_own_schedule_keeps_that_running(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, EXPIRE)
    snapshots.start_snapshot(lab.world, "saved", "*")
    snapshots.mark_as_other_tools(lab.world, "saved")
    await lab.clock.sleep(600)
    await restore(lab, NO_INDICES, global_state=True)
    assert list_objects(lab.world)[ObjectKind.SLM_POLICY] == {"nightly": NIGHTLY}


async def test_restored_ilm_policy_does_not_make_a_repository_the_clusters_own(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, MOUNT)
    await rebuild(lab)
    await restore(lab)
    await restore(lab, NO_INDICES, global_state=True)
    assert is_paused(list_objects(lab.world)[ObjectKind.SLM_POLICY]["nightly"])


async def test_safety_snapshot_does_not_make_a_repository_the_clusters_own(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, MERGE)
    snapshots.start_snapshot(lab.world, "saved", "*")
    snapshots.mark_as_other_tools(lab.world, "saved")
    await lab.clock.sleep(600)
    replace_with_empty_cluster(lab, is_read_only=False)
    await restore(lab)
    with pytest.raises(RefusedError, match="could write"):
        await restore(lab, NO_INDICES, global_state=True)
    lab.world.restores.clear()  # as after a relocation
    await restore(lab, NO_INDICES, global_state=True)
    assert is_paused(list_objects(lab.world)[ObjectKind.SLM_POLICY]["nightly"])


async def test_late_completion_leaves_the_operators_new_schedule_running(lab) -> None:
    manage(lab, MERGE)
    await rebuild(lab)
    await kill_global_restore(lab, "before", "begin_restore")
    lab.world.repository_read_only = False
    lab.world.snapshots.clear()
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    await lab.make_runner().finish_pending_work()
    assert list_objects(lab.world)[ObjectKind.SLM_POLICY] == {"nightly": NIGHTLY}


async def test_schedule_that_staging_has_deleted_is_only_named(lab) -> None:
    put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, MERGE)
    await rebuild(lab)
    await restore(lab)
    get_store(lab.world, ObjectKind.SLM_POLICY).clear()
    lab.world.delete_index("logs")
    assert [entry.name for entry in (await restore(lab)).differences] == ["nightly"]
    assert ObjectKind.SLM_POLICY not in list_objects(lab.world)


@pytest.mark.parametrize("policy", [NIGHTLY, {**NIGHTLY, "config": {"indices": ["a"], "metadata": {"team": "x"}}}])
def test_second_pause_loses_nothing(policy: Body) -> None:
    assert resume_schedule(pause_schedule(pause_schedule(policy, "other"), "third")) == policy


async def test_policy_that_mounts_snapshots_is_not_created_while_the_repository_is_writable(lab) -> None:
    manage(lab, MOUNT)
    await rebuild(lab, is_read_only=False)
    assert [entry.name for entry in (await restore(lab)).missing] == ["app"]


@pytest.mark.parametrize("phases", [MOUNT, EXPIRE])
async def test_global_state_is_refused_while_its_policies_could_write_to_the_originals_repository(lab, phases) -> None:
    if phases is EXPIRE:
        put_object(lab.world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    manage(lab, phases)
    await rebuild(lab, is_read_only=False)
    with pytest.raises(RefusedError) as raised:
        await restore(lab, global_state=True)
    assert "app" not in lab.world.surroundings.policies
    assert '"readonly": "true"' in raised.value.remedy.commands[0]
    lab.world.repository_read_only = True
    assert (await restore(lab, global_state=True)).missing == ()


@both_routes
async def test_interrupted_force_merge_continues(lab, global_state: bool) -> None:
    lab.world.surroundings.merge_durations_s = [3600.0]
    manage(lab, MERGE)
    await rebuild(lab)
    await restore(lab, global_state=global_state)
    await pass_a_day(lab)
    assert lab.world.surroundings.steps["logs"].action == "complete"


@pytest.mark.parametrize(("is_stopped", "size_bytes"), [(True, 1), (False, 10**10)])
async def test_force_merge_that_cannot_continue_yet_is_named(lab, is_stopped: bool, size_bytes: int) -> None:
    lab.world.surroundings.merge_durations_s = [3600.0]
    manage(lab, MERGE)
    await rebuild(lab)
    lab.world.surroundings.is_ilm_stopped = is_stopped
    lab.world.saved_indices["saved"]["logs"].index.copy_bytes = size_bytes
    (move,) = (await restore(lab)).commands
    await lab.clock.sleep(3600)
    lab.world.surroundings.is_ilm_stopped = False
    await paste(lab, [move])
    await pass_a_day(lab)
    assert lab.world.surroundings.steps["logs"].action == "complete"


async def test_index_whose_step_was_failing_is_named(lab) -> None:
    manage(lab, {"hot": {"actions": {"rollover": {"max_age": "9d"}}}})  # the index has no alias
    await pass_a_day(lab)
    await rebuild(lab)
    (warning,) = (await restore(lab)).warnings
    assert "logs (rollover)" in warning


@pytest.mark.parametrize("action", ["shrink", "searchable_snapshot", "downsample", "delete", "unknown"])
def test_action_that_may_delete_its_index_is_not_repeated(action: str) -> None:
    assert not is_harmless_to_repeat(PolicyStep("warm", action, "delete"))
