"""Tests that slow hosts delay neither CSS API responses nor other clusters, using a real server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import httpx
import pytest

from shardlift.background.loops import Loops, running
from shardlift.config.settings import Settings
from shardlift.hosts.protocol import Hosts
from shardlift.model import Cluster, HostReport, Image, Node, UpgradePathStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.server.backends import open_backend
from shardlift.system.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_world import NEW, World, add_cluster, make_world
from tests.support.api.served import served_here


@dataclass
class Slow:
    """A test setup in which inspecting the hosts of `world.cluster` blocks until `release` is set."""

    world: World
    asked: asyncio.Event = field(default_factory=asyncio.Event)
    release: asyncio.Event = field(default_factory=asyncio.Event)
    tidied: asyncio.Event = field(default_factory=asyncio.Event)

    def slowed(self, hosts: Hosts) -> Hosts:
        slow = self

        class Slowed(type(hosts)):
            inspects = True

            async def inspect(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
                slow.asked.set()
                await slow.release.wait()
                return {}

            async def tidy(self, *, key: str, hosts: Collection[str] = ()) -> None:
                slow.tidied.set()

        made = Slowed.__new__(Slowed)
        vars(made).update(vars(hosts))
        return made

    async def upgrade(self, url: str) -> httpx.Response:
        body = {"target_image_id": self.world.target.id, "upgrade_type": "cross", "agency": "a"}
        async with httpx.AsyncClient(headers={"X-Auth-Token": self.world.mine.token}, timeout=60) as client:
            path = self.world.path("/inst-type/all/image/upgrade")
            return await client.post(url + path, json=body | {"indices_backup_check": False})


@pytest.fixture
async def slow(fast_home: Path) -> AsyncIterator[Slow]:
    backend = open_backend(Settings(home=fast_home))
    async with open_api(fast_home, backend, SystemClock()) as api, asyncio.timeout(120):
        made, usual = Slow(await make_world(api)), backend.hosts

        def hosts(cluster: Cluster) -> Hosts:
            return made.slowed(usual(cluster)) if cluster.id == made.world.cluster.id else usual(cluster)

        backend.hosts = hosts
        yield made


async def test_css_answers_before_the_hosts_are_ready(slow: Slow) -> None:
    slow.world.api.app.state.patience_s = 0.2
    async with served_here(slow.world.api.app) as url:
        assert (await slow.upgrade(url)).status_code == 200
    (task,) = (await slow.world.call("GET", slow.world.path("/upgrade/detail"))).json()["detailList"]
    first = task["currentNodeDetail"][0]
    assert (task["status"], first["status"], "hosts to be prepared" in first["desc"]) == ("RUNNING", "WAITING", True)


async def test_a_css_client_that_hangs_up_starts_no_upgrade(slow: Slow) -> None:
    async with served_here(slow.world.api.app) as url:
        asking = asyncio.create_task(slow.upgrade(url))
        await slow.asked.wait()
        asking.cancel()
        await asyncio.wait({asking})
        async with httpx.AsyncClient() as client:  # a response shows that the server has noticed the disconnect
            await client.get(url)
        slow.release.set()
        await slow.tidied.wait()
    assert (await slow.world.service.tasks(slow.world.cluster.id)).total == 0


async def test_one_slow_cluster_delays_no_other(slow: Slow) -> None:
    service, other = slow.world.service, await add_cluster(slow.world.api, slow.world.mine, "other", "a")
    await service.upgrades.queue([UpgradeRequest(slow.world.cluster.id, NEW)])
    async with running(service, service.runner(rest_s=0.05), Loops.RUNNER):
        await slow.asked.wait()
        await service.upgrades.queue([UpgradeRequest(other.id, NEW)])
        while (await service.upgrade_paths.newest(other)).status is UpgradePathStatus.RUNNING:
            await service.clock.sleep(0.1)
    assert (await service.upgrade_paths.newest(slow.world.cluster)).begun == 0
