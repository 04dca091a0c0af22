"""Tests for restarts and moves when indices have no replicas, or have a copy on every node."""

import pytest

from shardlift.model import CopyState, Strategy, TaskStatus
from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest
from tests.support.clusters.worlds import SimulationLab
from tests.support.tasks.node_moves import assert_moved

VIRTUAL_TIME = True


@pytest.mark.slow
@pytest.mark.lab(replicas=0)
async def test_restart_relocates_unreplicated_shards_first(lab: SimulationLab) -> None:
    ids, states = {node.node_id for node in lab.world.nodes.values()}, set[CopyState]()
    task = await lab.service.start_move(RestartRequest(lab.cluster.id))
    lab.fault = lambda *_point: states.update(copy.state for copy in lab.world.copies)
    await lab.run_tasks()
    done = await assert_moved(lab, task)
    assert (states, done.strategy) == ({CopyState.STARTED, CopyState.RELOCATING}, Strategy.IN_PLACE)
    assert {node.node_id for node in lab.world.nodes.values()} == ids, "each node has kept its data directory"


async def test_replica_waiting_for_dead_node_does_not_block_restart(lab: SimulationLab) -> None:
    """The attributes of a node that is down are unknown, so the dry run cannot allocate the replica."""
    holders = [copy.node or "" for copy in lab.world.get_shard_copies(("index-0", 0))]
    lab.world.attributes = {name: {"disk": "ssd"} for name in holders}
    lab.world.put_index_setting("index-0", "index.routing.allocation.require.disk", "ssd")
    await lab.clock.sleep(600)
    lab.world.kill_node(next(name for name in holders if name != lab.world.elected))
    await lab.clock.sleep(30)
    assert (await lab.service.check_move(RestartRequest(lab.cluster.id))).blocking == ()


@pytest.mark.slow
@pytest.mark.lab(replicas=2, zones=("zone-a", "zone-b", "zone-c"))
@pytest.mark.parametrize("replaces", [True, False], ids=["replace", "migrate"])
async def test_shard_with_copy_on_every_node_does_not_block_move(lab: SimulationLab, replaces: bool, wording) -> None:
    cluster, unavailable = lab.cluster, list[int]()
    request = (
        ReplaceRequest(cluster.id, cluster.nodes[1].id) if replaces else MigrateRequest(cluster.id, "zone-c", "zone-d")
    )
    findings = (await lab.service.check_move(request)).findings
    (reason,) = {finding.reason for finding in findings if finding.rule == "drain_can_end"}
    assert reason == wording
    await lab.service.start_move(request)
    lab.fault = lambda *_point: unavailable.append(
        sum(not copy.is_active for copy in lab.world.get_shard_copies(("index-0", 0)))
    )
    done = await lab.run_tasks()
    assert (done.status, max(unavailable), lab.world.count_lost_writes()) == (TaskStatus.SUCCESS, 1, {}), (
        done.fail_message
    )
    assert not lab.world.routing.list_unassigned()
