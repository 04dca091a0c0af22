"""Tests of shard reassignment and unexpected cluster changes during manual tasks on three real nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

import pytest

from shardlift.config.settings import Settings
from shardlift.images.catalogue import Catalogue
from shardlift.model import Access, Move, Node, Policy, Strategy, Task, TaskStatus
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.server.real_backend import RealBackend
from shardlift.service.opening import open_service
from shardlift.system.clock import SystemClock
from tests.support.engine.blocking_states import ALLOCATION, PIN, index_settings, new_index, persistent
from tests.support.engine.cluster import real_cluster, say
from tests.support.engine.managed_cluster import ManagedCluster, managed_cluster, request_in
from tests.support.remedies.reading import commands

pytestmark = pytest.mark.timeout(1800)

_TARGET = "opensearch:2.19.5"
_LIMIT = "index.routing.allocation.total_shards_per_node"
_DOCUMENTS = 60
_WAIT_S = 400


@dataclass
class Adopted:
    """An adopted cluster on whose hosts the test performs the operator's manual steps."""

    managed: ManagedCluster
    cluster_id: str

    def node(self, name: str) -> Node:
        return next(node for node in self.managed.real.nodes if node.name == name)

    @asynccontextmanager
    async def driven(self) -> AsyncIterator[asyncio.Task[None]]:
        driving = asyncio.create_task(self.managed.drive())
        try:
            yield driving
        finally:
            driving.cancel()
            with suppress(asyncio.CancelledError):
                await driving

    async def says(self, task: Task, *words: str) -> str:
        """Wait until the running task's status message contains all the given phrases, and return the message."""
        last = ""
        async with asyncio.timeout(_WAIT_S):
            while True:
                now = await self.managed.service.task(task.id)
                assert now.status is TaskStatus.RUNNING, now.fail_message
                if (said := now.blocked_by or "") != last:
                    say(f"waiting for {(last := said)}")
                if all(word in said for word in words):
                    return said
                await asyncio.sleep(0.1)

    async def stop(self, task: Task, name: str) -> None:
        await self.says(task, f"you: on {name}")
        await self.managed.real.stop(self.node(name))
        await self.says(task, f"{name} to rejoin running")

    async def documents(self, index: str) -> int:
        await self.managed.rest("POST", f"/{index}/_refresh")
        return int((await self.managed.rest("GET", f"/{index}/_count"))["count"])


@asynccontextmanager
async def adopted() -> AsyncIterator[Adopted]:
    async with real_cluster() as real, managed_cluster(real) as owned:
        settings = Settings(home=real.home / "adopting")
        backend = RealBackend(Catalogue(real.images), settings)
        async with open_service(settings, backend=backend, clock=SystemClock(), role="test") as service:
            project_id = (await service.create_project("prod")).project_id
            known = await service.adoption.adopt(project_id, "prod", Access((real.nodes[0].url,)))
            yield Adopted(replace(owned, service=service), known.cluster.id)


async def test_copies_return() -> None:
    async with adopted() as cluster:
        managed = cluster.managed
        await managed.rest(*new_index("books", shards=3, replicas=1))
        await managed.fill("books", _DOCUMENTS)
        await settings_that_hold_a_green_index(cluster)
        await a_restart_with_surprises(cluster)
        await a_member_at_another_address(cluster)
        await a_canary_that_keeps_replicas_away(cluster)
        assert await cluster.documents("books") == _DOCUMENTS


async def settings_that_hold_a_green_index(cluster: Adopted) -> None:
    managed, restart = cluster.managed, RestartRequest(cluster.cluster_id, policy=Policy(by_hand=True))
    for cause in (
        persistent(**{f"{ALLOCATION}.include._ip": "192.0.2.1"}),
        persistent(**{f"{ALLOCATION}.total_shards_per_node": 1}),
        index_settings("books", {PIN: managed.real.nodes[2].name}),
    ):
        await managed.rest(*cause)
        await managed.green()
        (finding,) = (await managed.service.check_move(restart)).blocking
        say(str(finding))
        assert finding.rule == "copies_can_return"
        await managed.rest(*request_in(finding.remedy))
        await managed.green()
        assert (await managed.service.check_move(restart)).blocking == ()


async def a_restart_with_surprises(cluster: Adopted) -> None:
    managed, real = cluster.managed, cluster.managed.real
    task = await managed.service.move(RestartRequest(cluster.cluster_id, policy=Policy(by_hand=True)))
    first, *others = task.total
    async with cluster.driven() as driving:
        await a_new_index_without_replicas(cluster, task, first)
        await cluster.stop(task, first)
        await managed.rest(*index_settings("books", {PIN: others[0]}))
        address = await another_address(cluster, cluster.node(first))
        said = await cluster.says(task, "remain unassigned", "remedy:", "PUT ")
        assert f"on {first}, the engine reports: node does not match index setting [index.routing" in said
        assert f"the setting is {PIN}" in said
        await managed.rest(*request_in(said.partition("remedy:")[2]))
        for name in others:
            await cluster.stop(task, name)
            await real.driver.start(cluster.node(name))
        await driving
    done = await managed.service.task(task.id)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (await managed.service.cluster(cluster.cluster_id)).node(first).address == address
    await managed.green()
    assert await cluster.documents("alerts") == _DOCUMENTS
    await managed.rest("DELETE", "/alerts")


async def a_new_index_without_replicas(cluster: Adopted, task: Task, name: str) -> None:
    """Verify that a new index without replicas moves off the node before the node stops.

    The index is initially pinned to the node, so that the test can observe the task waiting.
    """
    managed = cluster.managed
    await cluster.says(task, f"you: on {name}")
    await managed.rest(*new_index("alerts", shards=2, **{PIN: name}))
    await managed.fill("alerts", _DOCUMENTS)
    said = await cluster.says(task, f"do not stop {name} yet", "alerts[0], alerts[1]", PIN)
    await managed.rest(*request_in(said.partition("remedy:")[2]))
    await cluster.says(task, f"you: on {name}")
    assert name not in {copy["node"] for copy in await managed.copies("alerts")}


async def another_address(cluster: Adopted, node: Node) -> str:
    """Start the node on an unused IP address, and return that address."""
    real = cluster.managed.real
    ((address, _, _),) = await real.driver.allocate(1, frozenset(one.address for one in real.nodes))
    lines = real.yml(node).read_text("utf-8").splitlines(keepends=True)
    changed = (f"network.host: {address}\n" if line.startswith("network.host") else line for line in lines)
    real.yml(node).write_text("".join(changed), "utf-8")
    await real.driver.start(node)
    return address


async def a_member_at_another_address(cluster: Adopted) -> None:
    """Verify that a task fails if another node's address has changed, and succeeds after a new adoption and a retry."""
    managed, (first, moved, _) = cluster.managed, cluster.managed.real.nodes
    task = await managed.service.move(RestartRequest(cluster.cluster_id, "node", first.name, Policy(by_hand=True)))
    await managed.real.stop(moved)
    await another_address(cluster, moved)
    await managed.green()
    await managed.drive()
    failed = await managed.service.task(task.id)
    (adopt,) = commands(failed.steps_of(first.name)[6].desc)[:1]
    *words, name, url = adopt.split()
    assert words == ["shardlift", "cluster", "adopt"]
    await managed.service.adoption.adopt(failed.project_id, name, Access((url,)))
    await managed.service.retry(task.id)
    async with cluster.driven() as driving:
        await cluster.stop(task, first.name)
        await managed.real.driver.start(first)
        await driving
    assert (await managed.service.task(task.id)).status is TaskStatus.SUCCESS


async def a_canary_that_keeps_replicas_away(cluster: Adopted) -> None:
    managed, real = cluster.managed, cluster.managed.real
    await managed.rest(*new_index("segments", replicas=1, index__replication__type="SEGMENT"))
    await managed.rest(*index_settings("books", {_LIMIT: 2}))
    await managed.green()
    image = Catalogue(real.images).find(_TARGET)
    await real.driver.prepare(image)
    upgrade = UpgradeRequest(cluster.cluster_id, _TARGET, Strategy.AUTO, policy=Policy(by_hand=True, canary=True))
    (warning,) = (one for one in (await managed.service.check(upgrade)).findings if one.rule == "drain_can_end")
    say(str(warning))
    assert "2 replicas stay unassigned until you approve the canary" in warning.reason
    task = await managed.service.upgrade(upgrade)
    canary = cluster.node(task.total[0])
    async with cluster.driven() as driving:
        await cluster.stop(task, canary.name)
        await real.driver.switch(canary, image, key="person", fresh_data=False)
        await real.driver.start(canary)
        said = await cluster.says(task, "approval", "2 replicas are unassigned", "2 shards have only one copy")
        away = [copy for copy in await managed.copies("books") if copy["state"] == "UNASSIGNED"]
        assert [f"books[{copy['shard']}]" in said for copy in away] == [True, True]
        await no_version_holds_a_primary_with_segment_replication(managed, canary.name)
        await managed.rest(*request_in(warning.remedy))
        await managed.until(
            lambda: managed.copies("books"), lambda copies: {copy["state"] for copy in copies} == {"STARTED"}
        )
        assert canary.name not in {copy["node"] for copy in await managed.copies("books")}
        await managed.service.abort(task.id)
        await driving


async def no_version_holds_a_primary_with_segment_replication(managed: ManagedCluster, canary: str) -> None:
    """Assert that only the exclusion keeps a segment replication primary off the canary.

    The engine's version check allows the move, although the replica is on an older node.
    """
    (primary,) = (copy["node"] for copy in await managed.copies("segments") if copy["prirep"] == "p")
    (verdict,) = await managed.real.engine.try_moves((Move("segments", 0, primary, canary),))
    assert {one.decider for one in verdict.decisions if one.verdict == "NO"} == {"filter"}
