"""Test that the local driver upgrades a real node from 2.19.4 to 3.4.0."""

import asyncio
import contextlib
import json
import pickle
import subprocess
import sys
import time
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import psutil

from shardlift.config.settings import Settings
from shardlift.hosts.local import addresses
from shardlift.hosts.local.driver import LocalDriver
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import InstanceType, Node
from tests.support.fake_hosts.driver_fakes import create_readable_state_dir

_BOOT_TIMEOUT_S = 240
_STARTER = """
import asyncio, pickle, sys
from shardlift.hosts.local.driver import LocalDriver
from shardlift.images.store import ImageStore
settings, node = pickle.load(sys.stdin.buffer)
print("go", flush=True)
asyncio.run(LocalDriver(settings, ImageStore(settings.images_path)).start(node, bootstrap=(node.name,)))
"""


class LocalNodeHarness:
    """A state directory with a local driver and one node."""

    def __init__(self, home: Path, endpoint: addresses.Endpoint) -> None:
        self.settings = Settings(home=home, heap_mib=512)
        self.images = ImageCatalog(self.settings.images_path)
        self.store = ImageStore(self.settings.images_path)
        self.driver = LocalDriver(self.settings, self.store)
        self.source = self.images.find("opensearch:2.19.4")
        self.target = self.images.find("opensearch:3.4.0")
        address, http_port, transport_port = endpoint
        self.node = Node(
            id="id-1",
            cluster_id=str(uuid.uuid4()),
            name="real-1",
            instance_type=InstanceType.ESS,
            roles=(),
            zone="zone-a",
            address=address,
            http_port=http_port,
            transport_port=transport_port,
            image_id=self.source.id,
        )
        self.root = home / "nodes" / self.node.cluster_id / "real-1"

    async def wait_for_response(self, path: str) -> dict[str, object]:
        """Poll the path until the node returns 200, and return the JSON body. Fail if the engine process exits."""
        deadline = time.monotonic() + _BOOT_TIMEOUT_S
        async with httpx.AsyncClient(base_url=self.node.url, timeout=10) as client:
            while time.monotonic() < deadline:
                with contextlib.suppress(httpx.HTTPError):
                    response = await client.get(path)
                    if response.status_code == 200:
                        return dict(response.json())
                if await self.driver.find_process(self.node) is None:
                    raise AssertionError("\n".join(await self.driver.read_log_tail(self.node)))
                await asyncio.sleep(0.2)
        raise AssertionError(f"no response within {_BOOT_TIMEOUT_S} s")

    async def wait_for_exit(self) -> None:
        seen = await self.driver.find_process(self.node)
        if seen is not None:
            await asyncio.to_thread(psutil.wait_procs, [psutil.Process(seen.pid)], timeout=_BOOT_TIMEOUT_S)
        assert await self.driver.find_process(self.node) is None

    def count_effects(self, name: str) -> int:
        lines = (self.root / "host.log").read_text().splitlines()
        return sum(json.loads(line)["effect"] == name for line in lines)

    def get_version(self, response: dict[str, object]) -> object:
        version = response["version"]
        assert isinstance(version, dict)
        return version["number"]

    def is_alive(self, pid: int) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
        return False

    def interrupt_start(self) -> None:
        """Start the node from a subprocess, and kill that subprocess partway through."""
        starter = subprocess.Popen([sys.executable, "-c", _STARTER], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert starter.stdin is not None
        assert starter.stdout is not None
        starter.stdin.write(pickle.dumps((self.settings, self.node)))
        starter.stdin.close()
        assert starter.stdout.readline() == b"go\n"
        with contextlib.suppress(subprocess.TimeoutExpired):
            starter.wait(0.15)
        starter.kill()
        starter.wait()
        starter.stdout.close()


@contextlib.asynccontextmanager
async def open_harness() -> AsyncIterator[LocalNodeHarness]:
    with create_readable_state_dir() as home:
        harness = LocalNodeHarness(home, (await allocate_endpoint(home)))
        try:
            yield harness
        finally:
            await harness.driver.delete_node(harness.node)


async def allocate_endpoint(home: Path) -> addresses.Endpoint:
    return (await asyncio.to_thread(addresses.allocate_endpoints, home, 1, set()))[0]


async def test_local_driver_creates_upgrades_and_deletes_real_node() -> None:
    async with open_harness() as harness:
        driver, node = harness.driver, harness.node
        assert await driver.find_java_problem(harness.source) is None
        await driver.prepare_image(harness.source)
        await driver.create_node(node, harness.source, seeds=(node,), heap_mib=512)

        # One interrupted start and three concurrent starts launch the engine only once.
        await asyncio.to_thread(harness.interrupt_start)
        seen = await asyncio.gather(*(driver.start(node, bootstrap=(node.name,)) for _ in range(3)))
        assert len(set(seen)) == 1
        assert harness.count_effects("start") == 1
        assert harness.get_version(await harness.wait_for_response("/")) == "2.19.4"
        async with httpx.AsyncClient(base_url=node.url, timeout=60) as client:
            written = await client.put("/docs/_doc/1?refresh=true", json={"word": "kept"})
            assert written.status_code == 201
        assert await driver.find_process(node) == seen[0]

        # The upgrade to 3.4.0 keeps the data.
        await driver.prepare_image(harness.target)
        assert "opensearch.yml" in (await driver.back_up_config(node, task_id="task-1")).files
        stopped = await driver.stop(node, timeout_s=60)
        assert (stopped.already_done, stopped.killed) == (False, False)
        assert await driver.switch_image(node, harness.target, task_id="task-1", fresh_data=False)
        assert (
            "opensearch.keystore"
            in (await driver.restore_config(node, harness.target, task_id="task-1")).preserved_files
        )
        assert await driver.fetch_image_id(node) == harness.target.id
        await driver.start(node)
        assert harness.get_version(await harness.wait_for_response("/")) == "3.4.0"
        assert (await harness.wait_for_response("/docs/_doc/1"))["_source"] == {"word": "kept"}

        # An invalid JVM option makes the engine exit, and the log shows the cause.
        await driver.stop(node, timeout_s=60)
        bad = harness.root / "config" / "jvm.options.d" / "bad.options"
        bad.write_text("-XX:+UseMagicGC\n")
        bad.chmod(0o644)
        await driver.start(node)
        await harness.wait_for_exit()
        assert any("UseMagicGC" in line for line in await driver.read_log_tail(node))

        # Without the option, it starts again. Deleting the node removes all its files.
        bad.unlink()
        last = await driver.start(node)
        await harness.wait_for_response("/")
        await driver.delete_node(node)
        assert not harness.is_alive(last.pid)
        assert list((harness.root.parent.parent).iterdir()) == []
