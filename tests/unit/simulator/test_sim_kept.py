"""Tests that a simulated cluster behaves like a real one during a full-cluster restart and a rollback."""

from __future__ import annotations

import json
from collections.abc import Iterable

import pytest

from shardlift.errors import DriverError, EngineError
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Health, Image, Node
from shardlift.simulator import saved
from shardlift.simulator.build import build_world, sim_image
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters.worlds import OLD, make_cluster
from trials.time import VirtualClock

VIRTUAL_TIME = True
NEW = sim_image("3.4.0")
ENABLE, REBALANCE = "cluster.routing.allocation.enable", "cluster.routing.rebalance.enable"
SHAPES = {
    "one node": {"nodes": 1},
    "two nodes": {"nodes": 2},
    "one master": {"nodes": 3, "data_only": 2},
    "one data node": {"nodes": 1, "masters": ("a", "a", "a")},
}


class Small:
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

    async def switch(self, image: Image = NEW) -> None:
        for node in self.nodes:
            await self.driver.keep_release(node, key="k")
        await self.stop()
        for node in self.nodes:
            assert bool(await self.driver.keep_data(node, key="k")) == self.world.nodes[node.name].holds_data
            await self.driver.switch(node, image, key="k", fresh_data=False)

    async def roll_back(self, nodes: Iterable[Node] = ()) -> None:
        await self.stop()
        for node in nodes or self.nodes:
            await self.driver.return_to_kept(node, key="k", attempt="a")
        await self.start()

    async def untouched(self) -> bool:
        return all([await self.driver.data_untouched(node, key="k") for node in self.nodes])


@pytest.mark.parametrize("shape", SHAPES)
async def test_all_nodes_return_to_the_state_and_the_documents_of_their_stop(shape: str) -> None:
    small = Small(**SHAPES[shape])
    world = small.world
    world.put_cluster_setting("persistent", ENABLE, "primaries")
    world.put_cluster_setting("transient", REBALANCE, "none")
    await small.switch()
    assert await small.untouched()
    await small.start()
    assert (world.persistent, world.transient) == ({ENABLE: "primaries"}, {})
    assert not await small.untouched()
    world.put_cluster_setting("persistent", ENABLE, None)
    assert (await small.engine.health(wait_status=Health.GREEN, timeout_s=60)).status is Health.GREEN
    world.delete_index("old")
    world.create_index(IndexSpec("fresh", replicas=0))
    world.write()
    saved.restore(world, json.loads(json.dumps(saved.to_document(world))))

    await small.roll_back()
    assert {node.version for node in await small.engine.nodes()} == {OLD.version}
    assert (set(world.indices), world.persistent) == ({"books", "old"}, {ENABLE: "primaries"})
    world.put_cluster_setting("persistent", ENABLE, None)
    health = await small.engine.health(wait_status=Health.GREEN, timeout_s=60)
    assert (health.status, health.nodes) == (Health.GREEN, len(small.nodes))
    assert {copy.documents for copy in world.copies} == {3}
    assert (world.undone_writes, world.lost()) == (3, {})
    assert await small.engine.snapshots("simulated") == ()


async def test_the_old_version_does_not_start_on_data_that_the_new_one_has_opened() -> None:
    small = Small(1)
    (node,) = small.nodes
    small.world.nodes[node.name].fails_with = NEW.id
    await small.switch()
    await small.start()
    assert await small.driver.process(node) is None
    assert await small.untouched()
    await small.driver.switch(node, OLD, key="back", fresh_data=False)
    await small.start()
    assert "cannot downgrade" in (await small.driver.log_tail(node))[-1]
    await small.roll_back()
    assert (await small.engine.health()).status is Health.GREEN


async def test_a_single_node_that_returns_counts_as_in_sync_and_lacks_writes() -> None:
    small = Small(3, data_only=2)
    small.world.create_index(IndexSpec("alone", 3, 0))
    await small.switch(sim_image("2.19.5"))
    await small.start()
    small.world.write()
    await small.roll_back(small.nodes[:1])
    assert (await small.engine.health()).status is not Health.RED
    small.world.write()
    assert [count for (index, _), count in small.world.lost().items() if index == "alone"] == [1]


async def test_a_snapshot_of_the_new_version_disables_the_repository_after_the_return() -> None:
    small = Small()
    await small.switch()
    await small.start()
    await small.engine.take_snapshot("simulated", "later", "*")
    await small.roll_back()
    with pytest.raises(EngineError, match="has been disabled"):
        await small.engine.snapshots("simulated")


async def test_a_host_says_why_it_cannot_keep_or_return() -> None:
    small = Small()
    first, second = small.nodes
    await small.driver.keep_release(first, key="k")
    with pytest.raises(DriverError, match="is running"):
        await small.driver.keep_data(first, key="k")
    await small.switch()
    small.world.fill_disk(first.name)
    with pytest.raises(DriverError, match="No space left"):
        await small.driver.keep_data(first, key="k")
    small.world.nodes[first.name].kept["k"].damaged = True
    with pytest.raises(DriverError, match="has changed"):
        await small.driver.return_to_kept(first, key="k", attempt="a")
    await small.driver.switch(second, NEW, key="replacement", fresh_data=True)
    with pytest.raises(DriverError, match="another node"):
        await small.driver.verify_kept(second, key="k")
    await small.driver.free_kept(second, key="k")
    with pytest.raises(DriverError, match="no kept data"):
        await small.driver.verify_kept(second, key="k")
    small.world.kill_host(first.name)
    with pytest.raises(HostUnreachableError):
        await small.driver.free_kept(first, key="k")
