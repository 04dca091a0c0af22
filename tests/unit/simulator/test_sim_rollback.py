"""Tests that a simulated cluster behaves like a real one during a full-cluster restart and a rollback."""

import json
from collections.abc import Iterable

import pytest

from shardlift.errors import DriverError, EngineError
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Health, Image, Node
from shardlift.simulator import serialization
from shardlift.simulator.builder import build_world, make_sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import OLD, make_cluster
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True
NEW = make_sim_image("3.4.0")
ENABLE, REBALANCE = "cluster.routing.allocation.enable", "cluster.routing.rebalance.enable"
SHAPES = {
    "one node": {"nodes": 1},
    "two nodes": {"nodes": 2},
    "one master": {"nodes": 3, "data_only": 2},
    "one data node": {"nodes": 1, "masters": ("a", "a", "a")},
}


class RollbackCluster:
    """A simulated cluster with three writes per shard, and helpers to upgrade it with a full-cluster restart."""

    def __init__(self, nodes: int = 2, **shape: object) -> None:
        cluster = make_cluster("p", nodes, ("a",), **shape)
        self.nodes = sorted(cluster.nodes, key=lambda node: not node.roles or "cluster_manager" in node.roles)
        indices = [IndexSpec(name, 2, min(nodes - 1, 1)) for name in ("books", "old")]
        self.world = build_world(cluster, VirtualClock(), indices=indices)
        self.driver, self.engine = SimDriver(self.world), SimEngine(self.world)
        for _ in range(3):
            self.world.write()

    async def stop(self) -> None:
        for node in self.nodes:
            await self.driver.stop(node, timeout_s=1)

    async def start(self) -> None:
        for node in self.nodes:
            await self.driver.start(node)
        await self.world.clock.sleep(15)
        self.world.advance()

    async def switch_image(self, image: Image = NEW) -> None:
        for node in self.nodes:
            await self.driver.save_rollback_release(node, task_id="k")
        await self.stop()
        for node in self.nodes:
            assert (
                bool(await self.driver.save_rollback_data(node, task_id="k"))
                == self.world.nodes[node.name].is_data_node
            )
            await self.driver.switch_image(node, image, task_id="k", fresh_data=False)

    async def roll_back(self, nodes: Iterable[Node] = ()) -> None:
        await self.stop()
        for node in nodes or self.nodes:
            await self.driver.restore_rollback_data(node, task_id="k", attempt="a")
        await self.start()

    async def is_data_untouched(self) -> bool:
        return all([await self.driver.is_data_untouched(node, task_id="k") for node in self.nodes])


@pytest.mark.parametrize("shape", SHAPES)
async def test_rollback_restores_cluster_state_and_documents_as_of_shutdown(shape: str) -> None:
    cluster = RollbackCluster(**SHAPES[shape])
    world = cluster.world
    world.put_cluster_setting("persistent", ENABLE, "primaries")
    world.put_cluster_setting("transient", REBALANCE, "none")
    await cluster.switch_image()
    assert await cluster.is_data_untouched()
    await cluster.start()
    assert (world.persistent, world.transient) == ({ENABLE: "primaries"}, {})
    assert not await cluster.is_data_untouched()
    world.put_cluster_setting("persistent", ENABLE, None)
    assert (await cluster.engine.fetch_health(wait_status=Health.GREEN, timeout_s=60)).status is Health.GREEN
    world.delete_index("old")
    world.create_index(IndexSpec("fresh", replicas=0))
    world.write()
    serialization.load_document(world, json.loads(json.dumps(serialization.to_document(world))))

    await cluster.roll_back()
    assert {node.version for node in await cluster.engine.fetch_nodes()} == {OLD.version}
    assert (set(world.indices), world.persistent) == ({"books", "old"}, {ENABLE: "primaries"})
    world.put_cluster_setting("persistent", ENABLE, None)
    health = await cluster.engine.fetch_health(wait_status=Health.GREEN, timeout_s=60)
    assert (health.status, health.nodes) == (Health.GREEN, len(cluster.nodes))
    assert {copy.documents for copy in world.copies} == {3}
    assert (world.undone_writes, world.count_lost_writes()) == (3, {})
    assert await cluster.engine.list_snapshots("simulated") == ()


async def test_old_version_cannot_start_on_data_opened_by_new_version() -> None:
    cluster = RollbackCluster(1)
    (node,) = cluster.nodes
    cluster.world.nodes[node.name].fails_with = NEW.id
    await cluster.switch_image()
    await cluster.start()
    assert await cluster.driver.find_process(node) is None
    assert await cluster.is_data_untouched()
    await cluster.driver.switch_image(node, OLD, task_id="back", fresh_data=False)
    await cluster.start()
    assert "cannot downgrade" in (await cluster.driver.read_log_tail(node))[-1]
    await cluster.roll_back()
    assert (await cluster.engine.fetch_health()).status is Health.GREEN


async def test_rolling_back_single_node_silently_loses_writes() -> None:
    cluster = RollbackCluster(3, data_only=2)
    cluster.world.create_index(IndexSpec("alone", 3, 0))
    await cluster.switch_image(make_sim_image("2.19.5"))
    await cluster.start()
    cluster.world.write()
    await cluster.roll_back(cluster.nodes[:1])
    assert (await cluster.engine.fetch_health()).status is not Health.RED
    cluster.world.write()
    assert [count for (index, _), count in cluster.world.count_lost_writes().items() if index == "alone"] == [1]


async def test_snapshot_from_new_version_disables_repository_after_rollback() -> None:
    cluster = RollbackCluster()
    await cluster.switch_image()
    await cluster.start()
    await cluster.engine.take_snapshot("simulated", "later", "*")
    await cluster.roll_back()
    with pytest.raises(EngineError, match="has been disabled"):
        await cluster.engine.list_snapshots("simulated")


async def test_errors_saving_or_restoring_rollback_data_include_cause(wording) -> None:
    cluster = RollbackCluster()
    first, second = cluster.nodes
    await cluster.driver.save_rollback_release(first, task_id="k")
    with pytest.raises(DriverError) as raised:
        await cluster.driver.save_rollback_data(first, task_id="k")
    assert raised.value.message == wording(name="running")
    await cluster.switch_image()
    cluster.world.fill_disk(first.name)
    with pytest.raises(DriverError, match="No space left"):
        await cluster.driver.save_rollback_data(first, task_id="k")
    cluster.world.nodes[first.name].kept["k"].damaged = True
    with pytest.raises(DriverError) as raised:
        await cluster.driver.restore_rollback_data(first, task_id="k", attempt="a")
    assert raised.value.message == wording(name="damaged")
    await cluster.driver.switch_image(second, NEW, task_id="replacement", fresh_data=True)
    with pytest.raises(DriverError) as raised:
        await cluster.driver.verify_rollback_data(second, task_id="k")
    assert raised.value.message == wording(name="replaced")
    await cluster.driver.delete_rollback_data(second, task_id="k")
    with pytest.raises(DriverError) as raised:
        await cluster.driver.verify_rollback_data(second, task_id="k")
    assert raised.value.message == wording(name="deleted")
    cluster.world.kill_host(first.name)
    with pytest.raises(HostUnreachableError):
        await cluster.driver.delete_rollback_data(first, task_id="k")
