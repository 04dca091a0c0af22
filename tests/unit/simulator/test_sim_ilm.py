"""Tests that the simulated ILM and SLM follow the real ones, whose responses are in tests/data/ilm."""

import json
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from shardlift.engine.calls import Call
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ILM_POLICY, Body, ObjectKind, PolicyStep
from shardlift.model.restore import RestoreSpec
from shardlift.simulator import lifecycle, slm, snapshots
from shardlift.simulator.builder import build_world, make_sim_image
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.global_state import list_objects
from shardlift.simulator.objects import delete_object, put_object
from shardlift.simulator.rest_api import respond
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import make_cluster
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True
DATA = Path(__file__).parents[2] / "data" / "ilm"
POLL_S = 600
NIGHTLY: Body = {"name": "<nightly-{now/d}>", "schedule": "0 30 3 * * ?", "repository": "shardlift"}
NIGHT_S = 2 * 3600  # virtual time starts at 02:00
ROLL: Body = {"hot": {"actions": {"rollover": {"max_age": "1d"}}}}  # it fails, because the index has no alias
MERGE: Body = {"warm": {"actions": {"forcemerge": {"max_num_segments": 1}}}}
EXPIRE: Body = {"delete": {"actions": {"wait_for_snapshot": {"policy": "nightly"}, "delete": {}}}}
# The simulator does not cache phases, and has no versions of policies or texts of ages.
NOT_MODELED = {"age", "modified_date_millis", "phase_definition", "phase_execution", "phase_time", "phase_time_millis"}
NOT_MODELED |= {"time_since_index_creation", "version"}


def load(name: str) -> Any:
    return json.loads((DATA / f"{name}.json").read_text())


def describe_fields(entry: Body) -> dict[str, type]:
    return {key: type(value) for key, value in entry.items() if key not in NOT_MODELED}


def make_empty_cluster() -> SimWorld:
    cluster = make_cluster("p", 3, ("a",), image=make_sim_image("8.18.0", EngineKind.ELASTICSEARCH))
    world = build_world(cluster, VirtualClock(), indices=())
    lifecycle.start_polling(world, POLL_S)
    return world


def make_managed_cluster(phases: Body) -> SimWorld:
    """Return a cluster with the SLM policy `nightly`, and the index `logs`, whose ILM policy `app` has started."""
    world = make_empty_cluster()
    put_object(world, ObjectKind.SLM_POLICY, "nightly", NIGHTLY)
    put_object(world, ObjectKind.ILM_POLICY, "app", {"policy": {"phases": phases}})
    world.create_index(IndexSpec("logs", settings={ILM_POLICY: "app"}))
    lifecycle.run_policies(world)
    return world


async def wait(world: SimWorld, seconds: float) -> None:
    await world.clock.sleep(seconds)
    world.advance()


def explain(world: SimWorld) -> Any:
    return respond(world, Call("GET", "/logs/_ilm/explain"))["indices"]["logs"]


def get_nightly(world: SimWorld) -> Any:
    return respond(world, Call("GET", "/_slm/policy"))["nightly"]


async def restore(source: SimWorld, target: SimWorld, *, global_state: bool) -> None:
    snapshots.start_snapshot(source, "saved", "*")
    await wait(source, 5)
    snapshots.share_repository(source, target, is_read_only=True)
    await SimEngine(target).restores.start_restore(
        RestoreSpec("shardlift", "saved", ("logs",), global_state=global_state)
    )


async def test_failing_step_alternates_with_the_error_step() -> None:
    world, seen = make_managed_cluster(ROLL), []
    for _ in range(4):
        await wait(world, POLL_S)
        seen.append((explain(world)["step"], explain(world).get("failed_step_retry_count")))
    assert seen == [("ERROR", None), ("check-rollover-ready", 1), ("ERROR", 1), ("check-rollover-ready", 2)]


@pytest.mark.parametrize(("polls", "state"), [(3, "error"), (4, "retrying")])
async def test_failing_step_has_the_recorded_fields(polls: int, state: str) -> None:
    world = make_managed_cluster(ROLL)
    await wait(world, polls * POLL_S)
    (explained,) = load(f"ilm-explain-{state}-9.0.0")["indices"].values()
    assert describe_fields(explain(world)) == describe_fields(explained)
    (recorded,) = load(f"cluster-state-ilm-{state}-9.0.0")["metadata"]["indices"].values()
    simulated = respond(world, Call("GET", "/_cluster/state/metadata"))["metadata"]["indices"]["logs"]
    assert describe_fields(simulated["ilm"]) == describe_fields(recorded["ilm"])


async def test_index_whose_policy_has_never_existed_has_no_phase() -> None:
    world = make_empty_cluster()
    world.create_index(IndexSpec("logs", settings={ILM_POLICY: "nosuch"}))
    await wait(world, POLL_S)
    recorded = load("ilm-explain-missing-policy-8.18.0")["indices"]["dangling"]
    assert describe_fields(explain(world)) == describe_fields(recorded)
    assert (explain(world)["step"], explain(world)["step_info"]) == (recorded["step"], recorded["step_info"])


async def test_restored_index_keeps_its_state_without_its_policy() -> None:
    target = make_empty_cluster()
    await restore(make_managed_cluster(MERGE), target, global_state=False)
    await wait(target, POLL_S)
    recorded = load("ilm-explain-after-restore-8.18.0")["indices"][".ds-logs-app-prod-2027.01.10-000002"]
    assert describe_fields(explain(target)) == describe_fields(recorded)
    keys = ("phase", "action", "step", "step_info")
    assert [explain(target)[key] for key in keys] == [recorded[key] for key in keys]


@pytest.mark.parametrize(("event", "step"), [("none", "forcemerge"), ("move", "complete"), ("election", "complete")])
async def test_restored_force_merge_needs_a_move_or_a_new_master(event: str, step: str) -> None:
    target = make_empty_cluster()
    await restore(make_managed_cluster(MERGE), target, global_state=True)
    await wait(target, POLL_S)
    if event == "move":
        current = PolicyStep("warm", "forcemerge", "forcemerge")
        lifecycle.move_to_step(target, target.indices["logs"], current, "warm", "forcemerge", name="forcemerge")
    if event == "election":
        target.kill_node(target.elected or "")
    await wait(target, 3 * POLL_S)
    assert explain(target)["step"] == step


async def test_deletion_waits_for_a_later_run_of_the_named_policy() -> None:
    world = make_managed_cluster(EXPIRE)
    snapshots.start_snapshot(world, "manual", "*")
    await wait(world, 2 * POLL_S)
    assert explain(world)["step"] == "wait-for-snapshot"
    await wait(world, NIGHT_S)
    assert "logs" not in world.indices


async def test_run_from_before_the_wait_does_not_count() -> None:
    world = make_managed_cluster({"delete": {**EXPIRE["delete"], "min_age": "3h"}})
    await wait(world, 3 * NIGHT_S)
    assert (get_nightly(world)["stats"]["snapshots_taken"], explain(world)["step"]) == (1, "wait-for-snapshot")


async def test_wait_for_a_deleted_snapshot_policy_fails() -> None:
    world = make_managed_cluster(EXPIRE)
    delete_object(world, ObjectKind.SLM_POLICY, "nightly")
    await wait(world, POLL_S)
    assert explain(world)["step_info"]["reason"] == "configured policy 'nightly' not found"


async def test_successful_run_has_the_recorded_fields() -> None:
    world, recorded = make_managed_cluster(MERGE), load("slm-policy-8.18.0")["nightly"]
    await wait(world, NIGHT_S)
    assert describe_fields(get_nightly(world)) == describe_fields(recorded)
    assert describe_fields(get_nightly(world)["last_success"]) == describe_fields(recorded["last_success"])


async def test_run_fails_on_a_read_only_repository() -> None:
    world, recorded = make_managed_cluster(MERGE), load("slm-policy-failed-8.18.0")["nightly"]["last_failure"]
    world.repository_read_only = True
    await wait(world, NIGHT_S)
    failure = get_nightly(world)["last_failure"]
    assert describe_fields(failure) == describe_fields(recorded)
    assert failure["details"] == recorded["details"].replace("backups", "shardlift")


async def test_stopped_slm_takes_no_snapshot() -> None:
    world = make_managed_cluster(MERGE)
    respond(world, Call("POST", "/_slm/stop"))
    await wait(world, NIGHT_S)
    assert world.snapshots == {}


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        ("0 0/4 * * * ?", "2026-01-01T02:04Z"),
        ("0 30 1 * * ?", "2026-01-02T01:30Z"),
        ("0 0 0 ? * 1", "2026-01-04T00:00Z"),
        ("0 0 0 1 1 ? 2099", "2099-01-01T00:00Z"),
    ],
)
def test_next_run_of_a_schedule(schedule: str, expected: str) -> None:
    now_ms, expected_ms = (int(datetime.fromisoformat(at).timestamp() * 1000) for at in ("2026-01-01T02:00Z", expected))
    assert slm.find_next_run_ms(schedule, now_ms) == expected_ms


@pytest.mark.parametrize(
    ("kind", "body", "reason"),
    [
        (ObjectKind.ILM_POLICY, {"policy": {"phases": EXPIRE}}, r"no such snapshot lifecycle policy \[nightly\]"),
        (ObjectKind.SLM_POLICY, {**NIGHTLY, "repository": "gone"}, r"no such repository \[gone\]"),
        (ObjectKind.INDEX_TEMPLATE, {"index_patterns": ["a"], "composed_of": ["base"]}, r"templates \[base\] that"),
    ],
)
async def test_object_needs_what_it_refers_to(kind: ObjectKind, body: Body, reason: str) -> None:
    with pytest.raises(EngineError, match=reason):
        await SimEngine(make_empty_cluster()).objects.create(kind, "new", body)


async def test_global_state_replaces_settings_and_objects() -> None:
    source, target = make_managed_cluster(MERGE), make_empty_cluster()
    put_object(source, ObjectKind.ILM_POLICY, "metrics", {"policy": {"phases": EXPIRE}})
    source.persistent["action.auto_create_index"] = "false"
    put_object(target, ObjectKind.INGEST_PIPELINE, "own", {"processors": []})
    target.persistent["search.max_buckets"] = "10"
    await restore(source, target, global_state=True)
    assert (target.persistent, list_objects(target)) == (source.persistent, list_objects(source))


async def test_global_state_does_not_start_slm() -> None:
    target = make_empty_cluster()
    respond(target, Call("POST", "/_slm/stop"))
    await restore(make_managed_cluster(MERGE), target, global_state=True)
    assert respond(target, Call("GET", "/_slm/status")) == {"operation_mode": "STOPPED"}
