"""Tests that the simulated ISM follows the real plugin, whose responses are in tests/data/ism."""

import json
from pathlib import Path

import pytest

from shardlift.engine import ism as requests
from shardlift.model import IndexBody, Version
from shardlift.model.ism import ISM_OFF, ISM_ROLLOVER_ALIAS, IsmPosition
from shardlift.simulator import ism, ism_api, lifecycle
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.ism_steps import ISM_PIN
from tests.support.clusters.bare_worlds import list_node_names, make_simulated_cluster
from tests.support.clusters.ism import WAITING, manage_with_ism, run_ism
from trials.ism_policies import SHRINK, build_policy

VIRTUAL_TIME = True
DATA = Path(__file__).parents[2] / "data" / "ism"
ROLLOVER = {"rollover": {"min_index_age": "1d"}}
MERGE = {"force_merge": {"max_num_segments": 1}}
POLL_S = 60


@pytest.fixture
async def world():
    world = make_simulated_cluster(IndexSpec("logs", primaries=3, replicas=1, copy_bytes=200 * MIB), nodes=3)
    world.surroundings.merge_durations_s = [1000]
    lifecycle.start_polling(world, POLL_S)
    return world


async def wait(world, seconds: float) -> None:
    await world.clock.sleep(seconds)
    world.advance()


def load(name: str):
    return json.loads((DATA / f"{name}.json").read_text())


def list_fields(value, path: str = "") -> set[tuple[str, type]]:
    if isinstance(value, dict):
        return {field for key, inner in value.items() for field in list_fields(inner, f"{path}.{key}")}
    if isinstance(value, list):
        return {field for inner in value for field in list_fields(inner, path)}
    return {(path, type(value))}


async def test_explain_has_only_fields_of_the_real_plugin(world) -> None:
    manage_with_ism(world, "logs", {"warm": ([MERGE], WAITING[1])}, runs=3)
    real = load("2.19.1-explain-shrink-and-merge-running").values()
    assert list_fields(ism_api.respond(world, requests.ISM_MANAGED)["logs"]) <= list_fields(list(real))


async def test_policies_have_only_fields_of_the_real_plugin(world) -> None:
    ism.put_policy(world, "own", build_policy({"hot": ([ROLLOVER, SHRINK], WAITING[1])}, "logs-*"))
    assert list_fields(ism_api.respond(world, requests.ISM_POLICIES)) <= list_fields(load("2.19.1-policies"))


def test_positions_of_the_real_plugin_are_parsed() -> None:
    positions, versions = requests.parse_positions(load("2.19.1-explain-normal-and-one-failed"))
    assert positions[".ds-nginx-000001"] == IsmPosition("nginx", "hot", "rollover", 0, 1799173888719, 1799173948419)
    assert positions["app-000001"].action_since_ms is None, "its rollover has finished"
    assert positions["app-000002"] == IsmPosition("app", state="")
    assert [name for name, position in positions.items() if position.has_failed] == ["legacy-1"]
    _, current = requests.parse_policies(load("2.19.1-policies")) or ({}, {})
    assert versions["audit-000001"] == current["audit"]


def test_timeout_of_the_real_plugin_is_a_failure() -> None:
    positions, _ = requests.parse_positions(load("3.5.0-explain-action-timed-out"))
    assert "force_merge" in {position.action for position in positions.values() if position.has_failed}


async def test_template_with_the_highest_priority_takes_only_later_indices(world) -> None:
    for name, priority in (("low", 1), ("high", 2), ("lower", 0)):
        ism.put_policy(world, name, build_policy({"hot": WAITING}, "*", priority))
    await wait(world, 1)
    for body in (IndexBody("new"), IndexBody("exempt", dict.fromkeys(ISM_OFF, "false")), IndexBody(".hidden")):
        create_index(world, body)
    ism.apply_templates(world)
    assert {name: job.policy.body["policy_id"] for name, job in world.surroundings.ism_jobs.items()} == {"new": "high"}


@pytest.mark.parametrize(
    ("settings", "state", "message"),
    [
        ({}, ([ROLLOVER], {}), "Missing rollover_alias index setting"),
        ({ISM_ROLLOVER_ALIAS: "other"}, ([ROLLOVER], {}), "Missing alias or not the write index"),
        ({}, ([SHRINK], {}), "shrunk-logs already exists"),
        ({}, ([], {"min_rollover_age": "1d"}), "the index has never been rolled over"),
    ],
)
async def test_step_fails_with_the_error_of_the_real_plugin(world, settings, state, message: str) -> None:
    create_index(world, IndexBody("shrunk-logs"))
    world.indices["logs"].settings |= settings
    job = manage_with_ism(world, "logs", {"hot": state})
    await wait(world, 20 * POLL_S)
    assert job.has_failed
    assert message in job.message


async def test_failed_step_is_retried_three_times_with_backoff(world) -> None:
    job = manage_with_ism(world, "logs", {"hot": ([ROLLOVER], {})}, runs=2)
    await wait(world, 5.5 * POLL_S)
    assert (job.retries, job.has_failed) == (3, False)


async def test_timeout_passes_while_versions_differ(world) -> None:
    job = manage_with_ism(world, "logs", {"warm": ([MERGE | {"timeout": "8m"}], WAITING[1])}, runs=2)
    node = world.nodes[list_node_names(world)[0]]
    node.version, version = Version(2, 19, 5), node.version
    await wait(world, 10 * POLL_S)
    assert (job.step, job.has_failed) == ("attempt_set_read_only", False)
    node.version = version
    run_ism(world, 1)
    assert (job.has_failed, job.message) == (True, "Action timed out")


async def test_merge_fails_twelve_hours_after_an_interruption(world) -> None:
    job = manage_with_ism(world, "logs", {"warm": ([MERGE], WAITING[1])}, runs=3)
    node = world.nodes[list_node_names(world)[-1]]
    world.stop(node)
    world.start(node)
    await wait(world, 13 * 3600)
    assert (job.step, job.has_failed) == ("wait_for_force_merge", True)


async def test_source_of_a_shrink_stays_and_both_are_unpinned(world) -> None:
    manage_with_ism(world, "logs", {"warm": ([SHRINK], WAITING[1])})
    await wait(world, 10 * POLL_S)
    assert {name: world.indices[name].settings.get(ISM_PIN) for name in ("logs", "shrunk-logs")} == {
        "logs": None,
        "shrunk-logs": None,
    }
