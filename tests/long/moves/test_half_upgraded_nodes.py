"""Tests in which a task fails and an operator starts the partly upgraded node manually.

The operator runs the engine's start script in the node's directory, as the engine user. The retry must check the node,
hand over the master role and stop the node again before it continues.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from shardlift.demo.client import Call
from shardlift.hosts.local import jvm
from shardlift.hosts.local.users import owner
from shardlift.images.catalogue import Catalogue
from shardlift.images.store import ImageStore
from shardlift.model import Image, Node, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.engine import plugin
from tests.support.engine.cluster import say
from tests.support.engine.loaded_cluster import OLD, LoadedCluster, ess, loaded_cluster

pytestmark = pytest.mark.timeout(900)

WAY = (OLD, "opensearch:3.4.0")
HANDOVER, SHUTDOWN, REPLACEMENT, PLUGINS = 2, 6, 7, 9
JOINS_WITHIN_S, LOOK_S = 240.0, 0.5


@dataclass
class ByHand:
    """A helper that starts nodes outside Shardlift. `started` maps node names to their processes."""

    real: LoadedCluster
    started: dict[str, asyncio.subprocess.Process] = field(default_factory=dict)

    async def start(self, node: Node, image: Image) -> None:
        """Start the node's engine, which must match `image`, and wait until the node has joined and holds shards."""
        folder = self.real.folder(node)
        user = owner(folder / "data")
        java = jvm.choose(image, jvm.find(self.real.stage.settings))
        tmp = folder / "run" / "tmp"
        log = tmp / "by-hand.log"
        own = {"user": user.uid, "group": user.gid, "extra_groups": []} if user.drops else {}
        with log.open("wb") as sink:
            self.started[node.name] = await asyncio.create_subprocess_exec(
                str(folder / "engine" / "bin" / "opensearch"),
                env={
                    "PATH": os.environ["PATH"],
                    "OPENSEARCH_JAVA_HOME": str(jvm.reachable(java, user, self.real.stage.settings.home / "jvms").home),
                    "OPENSEARCH_PATH_CONF": str(folder / "config"),
                    "OPENSEARCH_TMPDIR": str(tmp),
                },
                cwd=tmp,
                stdout=sink,
                stderr=sink,
                **own,
            )
        end_s = time.monotonic() + JOINS_WITHIN_S
        while node.name not in await self.real.members():
            assert self.started[node.name].returncode is None, log.read_text()
            assert time.monotonic() < end_s, f"{node.name} did not join"
            await asyncio.sleep(LOOK_S)
        # After a minute, other nodes have rebuilt its copies. Rebalancing then moves some of them back.
        mine: list[str] = []
        while not mine:
            assert time.monotonic() < end_s, f"{node.name} got no copies"
            await asyncio.sleep(LOOK_S)
            calm = "/_cluster/health?wait_for_status=green&wait_for_no_relocating_shards=true&timeout=20s"
            if not (await self.real.client.call(Call("GET", calm))).ok:
                continue
            rows = await self.real.rest("GET", "/_cat/shards?format=json&h=index,shard,prirep,state,node")
            held = [row for row in rows if row["node"] == node.name and row["state"] == "STARTED"]
            mine = [f"{row['index']}[{row['shard']}]{row['prirep']}" for row in held]
        say(f"{node.name} runs by hand as process {self.started[node.name].pid} with {', '.join(mine)}")


@asynccontextmanager
async def by_hand(real: LoadedCluster) -> AsyncIterator[ByHand]:
    """Yield a launcher, and kill the processes that it started on exit."""
    operator = ByHand(real)
    try:
        yield operator
    finally:
        for process in operator.started.values():
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


async def made_master(real: LoadedCluster, node: Node) -> None:
    """Make the node the elected master by briefly excluding the others from voting."""
    others = ",".join(one.name for one in real.stage.cluster.nodes if one.name != node.name)
    await real.rest("POST", f"/_cluster/voting_config_exclusions?node_names={others}")
    await real.rest("DELETE", "/_cluster/voting_config_exclusions?wait_for_removal=false")
    assert await real.elected() == node.name


async def failed_at(real: LoadedCluster, order: int) -> Node:
    """Run an in-place upgrade until it fails at the given sub-step, and return the stopped node."""
    await real.stage.service.upgrade(
        UpgradeRequest(real.stage.cluster.id, real.stage.target.id, strategy=Strategy.IN_PLACE)
    )
    failed = await real.drive(status=TaskStatus.FAILED)
    node = real.stage.cluster.node(failed.plan.nodes[0].name)
    rows = failed.steps_of(node.name)
    say(f"failed: {rows[order].desc}")
    assert [row.status for row in rows[: order + 1]] == [StepStatus.SUCCESS] * order + [StepStatus.FAILED]
    assert node.name not in await real.members()
    return node


async def retried(real: LoadedCluster) -> Task:
    await real.stage.service.retry((await real.task()).id)
    return await real.drive()


def effects(real: LoadedCluster, node: Node) -> list[str]:
    """Return the operations recorded in the node's host log, excluding those of cluster creation."""
    lines = [json.loads(line) for line in (real.folder(node) / "host.log").read_text().splitlines()]
    return [line["effect"] for line in lines[2:]]


async def assert_upgraded_again(real: LoadedCluster, task: Task, node: Node, order: int, hand: ByHand) -> None:
    """Assert that Shardlift checked and stopped the node like any running node, and completed its upgrade."""
    rows = task.steps_of(node.name)
    twice = {*range(SHUTDOWN + 1), order}
    assert [row.attempts for row in rows] == [2 if at_order in twice else 1 for at_order in range(13)]
    assert "All checks passed" in rows[1].desc
    assert rows[SHUTDOWN].desc.startswith("The engine process exited "), rows[SHUTDOWN].desc
    assert rows[SHUTDOWN].evidence["killed"] is False
    assert await hand.started[node.name].wait() == 128 + signal.SIGTERM, "the JVM ended on SIGTERM"
    assert effects(real, node).count("stop") == 2
    assert effects(real, node)[-1] == "start"
    assert await real.versions() == {str(real.stage.target.version)}
    assert {*await real.members()} == {one.name for one in real.stage.cluster.nodes}
    health = await real.rest("GET", "/_cluster/health?wait_for_status=green&timeout=60s")
    assert health["status"] == "green"


async def test_an_operator_starts_the_old_engine() -> None:
    """A leftover directory makes the engine replacement fail.

    The operator adds a setting, starts the old engine and removes the directory. The node becomes the elected master.
    """
    async with loaded_cluster(ess(3), zones=("zone-a",), way=WAY) as real, by_hand(real) as hand:
        before = await real.settings()
        report = await real.stage.service.check(UpgradeRequest(real.stage.cluster.id, real.stage.target.id))
        assert report.plan is not None
        in_the_way = real.folder(real.stage.cluster.node(report.plan.nodes[0].name)) / "run" / "engine"
        in_the_way.mkdir()
        node: list[Node] = []

        async def act() -> Task:
            node.append(await failed_at(real, REPLACEMENT))
            _add(real.folder(node[0]) / "config" / "opensearch.yml", "node.attr.rack: r7\n")
            await hand.start(node[0], Catalogue(real.stage.settings.images_path).find(OLD))
            assert (await real.members())[node[0].name]["attributes"]["rack"] == "r7"
            assert await real.versions() == {"2.19.4"}
            await made_master(real, node[0])
            shutil.rmtree(in_the_way)
            return await retried(real)

        task = await real.under_load(act)
        await assert_upgraded_again(real, task, node[0], REPLACEMENT, hand)
        assert task.steps_of(node[0].name)[HANDOVER].desc.startswith("The node was the elected master")
        assert (await real.members())[node[0].name]["attributes"].get("rack") == "r7", "the operator's setting stays"
        assert await real.settings() == before


async def test_an_operator_starts_the_new_engine() -> None:
    """The new engine lacks a plugin that was added to the old one.

    The operator starts the node on the new engine, and installs the plugin there.
    """
    async with loaded_cluster(ess(3), zones=("zone-a",), way=WAY) as real, by_hand(real) as hand:
        before = await real.settings()
        images = ImageStore(real.stage.settings.images_path)
        plugin.install(images.engine_path(real.stage.cluster.image_id), name="tiny", version="2.19.4")
        node: list[Node] = []

        async def act() -> Task:
            node.append(await failed_at(real, PLUGINS))
            await hand.start(node[0], real.stage.target)
            assert await real.versions() == {"2.19.4", "3.4.0"}
            plugin.install(images.engine_path(real.stage.target.id), name="tiny", version="3.4.0")
            return await retried(real)

        task = await real.under_load(act)
        await assert_upgraded_again(real, task, node[0], PLUGINS, hand)
        plugins = await real.rest("GET", "/_cat/plugins?format=json&h=name,component,version")
        loaded = {(row["name"], row["component"], row["version"]) for row in plugins}
        assert loaded == {(one.name, "tiny", "3.4.0") for one in real.stage.cluster.nodes}
        assert await real.settings() == before


def _add(path: Path, line: str) -> None:
    with path.open("a") as sink:
        sink.write(line)
