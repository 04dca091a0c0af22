"""Tests that slow hosts delay neither CSS API responses nor other clusters, using a real server."""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import httpx
import pytest

from shardlift.backends.composite import open_backend
from shardlift.background.loops import Loops, run_loops
from shardlift.config.settings import Settings
from shardlift.hosts.protocol import Hosts
from shardlift.model import Cluster, HostReport, Image, Node, UpgradePathStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_project import NEW, ApiProject, add_cluster, make_api_project
from tests.support.api.uvicorn_server import serve_in_event_loop

pytestmark = pytest.mark.slow


@dataclass
class SlowHostScenario:
    """A test setup in which inspecting the hosts of `world.cluster` blocks until `release` is set."""

    world: ApiProject
    requested: asyncio.Event = field(default_factory=asyncio.Event)
    release: asyncio.Event = field(default_factory=asyncio.Event)
    tidied: asyncio.Event = field(default_factory=asyncio.Event)

    def make_blocking_driver(self, hosts: Hosts) -> Hosts:
        slow = self

        class BlockingDriver(type(hosts)):
            inspects = True

            async def inspect_hosts(
                self, nodes: Collection[Node], rehearse: Image | None = None
            ) -> Mapping[str, HostReport]:
                slow.requested.set()
                await slow.release.wait()
                return {}

            async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
                slow.tidied.set()

        driver = BlockingDriver.__new__(BlockingDriver)
        vars(driver).update(vars(hosts))
        return driver

    async def request_upgrade(self, url: str) -> httpx.Response:
        body = {"target_image_id": self.world.target.id, "upgrade_type": "cross", "agency": "a"}
        async with httpx.AsyncClient(headers={"X-Auth-Token": self.world.credentials.token}, timeout=60) as client:
            path = self.world.get_cluster_path("/inst-type/all/image/upgrade")
            return await client.post(url + path, json=body | {"indices_backup_check": False})


@pytest.fixture
async def slow(fast_home: Path) -> AsyncIterator[SlowHostScenario]:
    backend = open_backend(Settings(home=fast_home))
    async with open_api(fast_home, backend, SystemClock()) as api, asyncio.timeout(120):
        scenario, original = SlowHostScenario(await make_api_project(api)), backend.get_cluster_driver

        def get_driver(cluster: Cluster) -> Hosts:
            return (
                scenario.make_blocking_driver(original(cluster))
                if cluster.id == scenario.world.cluster.id
                else original(cluster)
            )

        backend.get_cluster_driver = get_driver
        yield scenario


async def test_css_api_responds_before_hosts_are_ready(slow: SlowHostScenario) -> None:
    slow.world.api.app.state.preparation_timeout_s = 0.2
    async with serve_in_event_loop(slow.world.api.app) as url:
        assert (await slow.request_upgrade(url)).status_code == 200
    (task,) = (await slow.world.call("GET", slow.world.get_cluster_path("/upgrade/detail"))).json()["detailList"]
    first = task["currentNodeDetail"][0]
    assert (task["status"], first["status"], "hosts to be prepared" in first["desc"]) == ("RUNNING", "WAITING", True)


async def test_upgrade_is_not_started_if_css_client_disconnects(slow: SlowHostScenario) -> None:
    async with serve_in_event_loop(slow.world.api.app) as url:
        request = asyncio.create_task(slow.request_upgrade(url))
        await slow.requested.wait()
        request.cancel()
        await asyncio.wait({request})
        async with httpx.AsyncClient() as client:  # a response shows that the server has noticed the disconnect
            await client.get(url)
        slow.release.set()
        await slow.tidied.wait()
    assert (await slow.world.service.list_tasks(slow.world.cluster.id)).total == 0


async def test_slow_cluster_does_not_delay_other_clusters(slow: SlowHostScenario) -> None:
    service, other = slow.world.service, await add_cluster(slow.world.api, slow.world.credentials, "other", "a")
    await service.upgrades.enqueue([UpgradeRequest(slow.world.cluster.id, NEW)])
    async with run_loops(service, service.create_runner(min_poll_interval_s=0.05), Loops.RUNNER):
        await slow.requested.wait()
        await service.upgrades.enqueue([UpgradeRequest(other.id, NEW)])
        while (await service.upgrade_paths.load_latest(other)).status is UpgradePathStatus.RUNNING:
            await service.clock.sleep(0.1)
    assert (await service.upgrade_paths.load_latest(slow.world.cluster)).begun == 0
