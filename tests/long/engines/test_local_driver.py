"""Test that the local driver upgrades a real node from 2.19.4 to 3.4.0."""

from __future__ import annotations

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
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import InstanceType, Node
from tests.support.fake_hosts.driver_fakes import open_home

_BOOT_TIMEOUT_S = 240
_STARTER = """
import asyncio, pickle, sys
from shardlift.hosts.local.driver import LocalDriver
from shardlift.images.store import ImageStore
settings, node = pickle.load(sys.stdin.buffer)
print("go", flush=True)
asyncio.run(LocalDriver(settings, ImageStore(settings.images_path)).start(node, bootstrap=(node.name,)))
"""


class Lab:
    """A state directory with a local driver and one node."""

    def __init__(self, home: Path, endpoint: addresses.Endpoint) -> None:
        self.settings = Settings(home=home, heap_mib=512)
        self.images = Catalogue(self.settings.images_path)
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

    async def answer(self, path: str) -> dict[str, object]:
        """Poll the path until the node returns 200, and return the JSON body. Fail if the engine process exits."""
        deadline = time.monotonic() + _BOOT_TIMEOUT_S
        async with httpx.AsyncClient(base_url=self.node.url, timeout=10) as client:
            while time.monotonic() < deadline:
                with contextlib.suppress(httpx.HTTPError):
                    found = await client.get(path)
                    if found.status_code == 200:
                        return dict(found.json())
                if await self.driver.process(self.node) is None:
                    raise AssertionError("\n".join(await self.driver.log_tail(self.node)))
                await asyncio.sleep(0.2)
        raise AssertionError(f"no answer within {_BOOT_TIMEOUT_S} s")

    async def until_gone(self) -> None:
        seen = await self.driver.process(self.node)
        if seen is not None:
            await asyncio.to_thread(psutil.wait_procs, [psutil.Process(seen.pid)], timeout=_BOOT_TIMEOUT_S)
        assert await self.driver.process(self.node) is None

    def effects(self, name: str) -> int:
        lines = (self.root / "host.log").read_text().splitlines()
        return sum(json.loads(line)["effect"] == name for line in lines)

    def version_of(self, answer: dict[str, object]) -> object:
        version = answer["version"]
        assert isinstance(version, dict)
        return version["number"]

    def lives(self, pid: int) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
        return False

    def start_and_kill(self) -> None:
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
async def lab() -> AsyncIterator[Lab]:
    with open_home() as home:
        made = Lab(home, (await allocated(home)))
        try:
            yield made
        finally:
            await made.driver.delete(made.node)


async def allocated(home: Path) -> addresses.Endpoint:
    return (await asyncio.to_thread(addresses.allocate, home, 1, set()))[0]


async def test_the_life_of_a_real_node() -> None:
    async with lab() as it:
        driver, node = it.driver, it.node
        assert await driver.java_problem(it.source) is None
        await driver.prepare(it.source)
        await driver.create(node, it.source, seeds=(node,), heap_mib=512)

        # One interrupted start and three concurrent starts launch the engine only once.
        await asyncio.to_thread(it.start_and_kill)
        seen = await asyncio.gather(*(driver.start(node, bootstrap=(node.name,)) for _ in range(3)))
        assert len(set(seen)) == 1
        assert it.effects("start") == 1
        assert it.version_of(await it.answer("/")) == "2.19.4"
        async with httpx.AsyncClient(base_url=node.url, timeout=60) as client:
            written = await client.put("/docs/_doc/1?refresh=true", json={"word": "kept"})
            assert written.status_code == 201
        assert await driver.process(node) == seen[0]

        # The upgrade to 3.4.0 keeps the data.
        await driver.prepare(it.target)
        assert "opensearch.yml" in (await driver.backup(node, key="task-1")).files
        stopped = await driver.stop(node, timeout_s=60)
        assert (stopped.already, stopped.killed) == (False, False)
        assert await driver.switch(node, it.target, key="task-1", fresh_data=False)
        assert "opensearch.keystore" in (await driver.restore(node, it.target, key="task-1")).kept
        assert await driver.current_image(node) == it.target.id
        await driver.start(node)
        assert it.version_of(await it.answer("/")) == "3.4.0"
        assert (await it.answer("/docs/_doc/1"))["_source"] == {"word": "kept"}

        # An invalid JVM option makes the engine exit, and the log shows the cause.
        await driver.stop(node, timeout_s=60)
        bad = it.root / "config" / "jvm.options.d" / "bad.options"
        bad.write_text("-XX:+UseMagicGC\n")
        bad.chmod(0o644)
        await driver.start(node)
        await it.until_gone()
        assert any("UseMagicGC" in line for line in await driver.log_tail(node))

        # Without the option, it starts again. Deleting the node removes all its files.
        bad.unlink()
        last = await driver.start(node)
        await it.answer("/")
        await driver.delete(node)
        assert not it.lives(last.pid)
        assert list((it.root.parent.parent).iterdir()) == []
