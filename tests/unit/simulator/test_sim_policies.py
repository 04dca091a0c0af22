"""Tests that simulated lifecycle policies move, shrink and merge indices in the steps of ILM."""

import pytest

from shardlift.model import EngineKind, Version
from shardlift.model.cluster_objects import ILM_POLICY, Body
from shardlift.simulator import lifecycle
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.force_merges import list_merging_nodes, start_force_merge
from shardlift.simulator.policy_steps import ILM_PIN
from shardlift.simulator.resizing import list_resize_tasks
from shardlift.simulator.world import SimWorld
from tests.support.clusters.bare_worlds import list_node_names, make_simulated_cluster

VIRTUAL_TIME = True
SHRINK: Body = {"shrink": {"number_of_shards": 1}}
MERGE: Body = {"forcemerge": {"max_num_segments": 1}}
POLL_S = 10
MERGE_S = 1000


def make_cluster(actions: Body, major: int = 8) -> SimWorld:
    """Return three nodes with the index `logs`, whose policy takes these actions from the first poll."""
    world = make_simulated_cluster(IndexSpec("logs", primaries=3, replicas=1, copy_bytes=200 * MIB), nodes=3)
    world.surroundings.policies["own"] = {"warm": {"actions": actions}}
    world.surroundings.merge_durations_s = [MERGE_S]
    world.indices["logs"].settings[ILM_POLICY] = "own"
    for node in world.nodes.values():
        node.engine, node.version = EngineKind.ELASTICSEARCH, Version(major, 8, 0)
    world.write()
    lifecycle.start_polling(world, POLL_S)
    lifecycle.follow_events(world)
    return world


async def wait(world: SimWorld, seconds: float) -> None:
    await world.clock.sleep(seconds)
    world.advance()


async def wait_for_step(world: SimWorld, name: str) -> None:
    while "logs" not in world.surroundings.steps or world.surroundings.steps["logs"].name != name:
        assert world.now_s < 3600, f"the policy has not reached {name}"
        await wait(world, 1)


async def restart_last_node(world: SimWorld) -> None:
    node = world.nodes[list_node_names(world)[-1]]
    world.stop(node)
    world.start(node)
    await wait(world, node.boot_s + 1)


async def test_shrunk_index_replaces_its_source() -> None:
    world = make_cluster(SHRINK)
    await wait(world, 120)
    assert {name: list(index.aliases) for name, index in world.indices.items()} == {"shrink-logs": ["logs"]}
    assert [copy.documents for copy in world.copies] == [3, 3]
    assert ILM_PIN not in world.indices["shrink-logs"].settings
    assert world.surroundings.steps["shrink-logs"].is_at_end_of_phase


async def test_shrink_runs_on_the_pinned_node() -> None:
    world = make_cluster(SHRINK)
    await wait_for_step(world, "shrunk-shards-allocated")
    primary = world.find_primary(("shrink-logs", 0))
    assert primary is not None
    assert world.nodes[primary.node or ""].node_id == world.indices["logs"].settings[ILM_PIN]
    assert len(list_resize_tasks(world)) == 1


async def test_excluded_nodes_are_not_chosen_for_a_shrink() -> None:
    world = make_cluster({})
    *excluded, last = list_node_names(world)
    world.put_cluster_setting("transient", "cluster.routing.allocation.exclude._name", ",".join(excluded))
    world.surroundings.policies["own"] = {"warm": {"actions": SHRINK}}
    lifecycle.run_policies(world)
    assert world.indices["logs"].settings[ILM_PIN] == world.nodes[last].node_id


async def test_removed_pin_leaves_the_index_in_the_error_step() -> None:
    world = make_cluster(SHRINK)
    lifecycle.pin_for_shrink(world, "logs", list_node_names(world)[0])
    world.put_index_setting("logs", ILM_PIN, None)
    await wait(world, 120)
    assert world.surroundings.failed_steps == {"logs": "check-shrink-allocation"}


@pytest.mark.parametrize(("major", "has_failed"), [(6, True), (7, False)])
async def test_failed_step_is_retried_from_version_7(major: int, has_failed: bool) -> None:
    world = make_cluster(SHRINK, major)
    lifecycle.pin_for_shrink(world, "logs", list_node_names(world)[0])
    lifecycle.fail_step(world, "logs")
    await wait(world, 120)
    assert bool(world.surroundings.failed_steps) is has_failed


async def test_move_between_tiers_ends_when_the_copies_have_arrived() -> None:
    world = make_cluster({"allocate": {"exclude": {"box_type": "hot"}}})
    hot = list_node_names(world)[0]
    world.attributes[hot] = {"box_type": "hot"}
    await wait_for_step(world, "check-allocation")
    await wait_for_step(world, "complete")
    assert world.list_node_copies(hot) == []


async def test_node_stop_interrupts_only_its_part_of_a_merge() -> None:
    world = make_cluster({})
    merge = start_force_merge(world, "logs", MERGE_S)
    await restart_last_node(world)
    assert list_merging_nodes(world, merge) == list_node_names(world)[:-1]


async def test_ilm_repeats_an_interrupted_merge() -> None:
    world = make_cluster(MERGE)
    await wait_for_step(world, "forcemerge")
    await restart_last_node(world)
    await wait_for_step(world, "complete")
    assert world.now_s > 2 * MERGE_S
