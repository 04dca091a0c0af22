"""Tests in which a task fails and an operator starts the partly upgraded node manually.

The operator runs the engine's start script in the node's directory, as the engine user. The retry must check the node,
hand over the master role and stop the node again before it continues.
"""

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

from shardlift.demo.client import ClientRequest
from shardlift.hosts.local import jvm
from shardlift.hosts.local.users import find_directory_owner
from shardlift.images.catalog import ImageCatalog
from shardlift.images.store import ImageStore
from shardlift.model import Image, Node, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from tests.support.engine import plugin
from tests.support.engine.cluster import log_progress
from tests.support.engine.loaded_cluster import OLD, LoadedCluster, make_data_node_group, run_loaded_cluster

pytestmark = pytest.mark.timeout(900)

UPGRADE_PATH = (OLD, "opensearch:3.4.0")
HANDOVER, SHUTDOWN, REPLACEMENT, PLUGINS = 2, 6, 7, 9
JOIN_TIMEOUT_S, POLL_INTERVAL_S = 240.0, 0.5


@dataclass
class ManualLauncher:
    """A helper that starts nodes outside Shardlift. `started` maps node names to their processes."""

    real: LoadedCluster
    started: dict[str, asyncio.subprocess.Process] = field(default_factory=dict)

    async def start(self, node: Node, image: Image) -> None:
        """Start the node's engine, which must match `image`, and wait until the node has joined and holds shards."""
        directory = self.real.get_node_dir(node)
        user = find_directory_owner(directory / "data")
        java = jvm.select_jvm(image, jvm.discover_jvms(self.real.stage.settings))
        tmp = directory / "run" / "tmp"
        log = tmp / "by-hand.log"
        user_options = {"user": user.uid, "group": user.gid, "extra_groups": []} if user.drops_privileges else {}
        with log.open("wb") as sink:
            self.started[node.name] = await asyncio.create_subprocess_exec(
                str(directory / "engine" / "bin" / "opensearch"),
                env={
                    "PATH": os.environ["PATH"],
                    "OPENSEARCH_JAVA_HOME": str(
                        jvm.ensure_jvm_accessible(java, user, self.real.stage.settings.home / "jvms").home
                    ),
                    "OPENSEARCH_PATH_CONF": str(directory / "config"),
                    "OPENSEARCH_TMPDIR": str(tmp),
                },
                cwd=tmp,
                stdout=sink,
                stderr=sink,
                **user_options,
            )
        deadline_s = time.monotonic() + JOIN_TIMEOUT_S
        while node.name not in await self.real.fetch_nodes():
            assert self.started[node.name].returncode is None, log.read_text()
            assert time.monotonic() < deadline_s, f"{node.name} did not join"
            await asyncio.sleep(POLL_INTERVAL_S)
        # After a minute, other nodes have rebuilt its copies. Rebalancing then moves some of them back.
        shards: list[str] = []
        while not shards:
            assert time.monotonic() < deadline_s, f"{node.name} got no copies"
            await asyncio.sleep(POLL_INTERVAL_S)
            health_path = "/_cluster/health?wait_for_status=green&wait_for_no_relocating_shards=true&timeout=20s"
            if not (await self.real.client.send_request(ClientRequest("GET", health_path))).ok:
                continue
            rows = await self.real.request_engine("GET", "/_cat/shards?format=json&h=index,shard,prirep,state,node")
            node_copies = [row for row in rows if row["node"] == node.name and row["state"] == "STARTED"]
            shards = [f"{row['index']}[{row['shard']}]{row['prirep']}" for row in node_copies]
        log_progress(f"{node.name} runs by hand as process {self.started[node.name].pid} with {', '.join(shards)}")


@asynccontextmanager
async def open_manual_launcher(real: LoadedCluster) -> AsyncIterator[ManualLauncher]:
    """Yield a launcher, and kill the processes that it started on exit."""
    operator = ManualLauncher(real)
    try:
        yield operator
    finally:
        for process in operator.started.values():
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


async def elect_master(real: LoadedCluster, node: Node) -> None:
    """Make the node the elected master by briefly excluding the others from voting."""
    others = ",".join(member.name for member in real.stage.cluster.nodes if member.name != node.name)
    await real.request_engine("POST", f"/_cluster/voting_config_exclusions?node_names={others}")
    await real.request_engine("DELETE", "/_cluster/voting_config_exclusions?wait_for_removal=false")
    assert await real.fetch_elected_master() == node.name


async def upgrade_until_failure(real: LoadedCluster, order: int) -> Node:
    """Run an in-place upgrade until it fails at the given sub-step, and return the stopped node."""
    await real.stage.service.upgrade(
        UpgradeRequest(real.stage.cluster.id, real.stage.target.id, strategy=Strategy.IN_PLACE)
    )
    failed = await real.run_tasks(status=TaskStatus.FAILED)
    node = real.stage.cluster.get_node(failed.plan.nodes[0].name)
    rows = failed.get_node_steps(node.name)
    log_progress(f"failed: {rows[order].desc}")
    assert [row.status for row in rows[: order + 1]] == [StepStatus.SUCCESS] * order + [StepStatus.FAILED]
    assert node.name not in await real.fetch_nodes()
    return node


async def retry_task(real: LoadedCluster) -> Task:
    await real.stage.service.retry((await real.load_latest_task()).id)
    return await real.run_tasks()


def read_host_effects(real: LoadedCluster, node: Node) -> list[str]:
    """Return the operations recorded in the node's host log, excluding those of cluster creation."""
    lines = [json.loads(line) for line in (real.get_node_dir(node) / "host.log").read_text().splitlines()]
    return [line["effect"] for line in lines[2:]]


async def assert_upgraded_again(
    real: LoadedCluster, task: Task, node: Node, order: int, launcher: ManualLauncher
) -> None:
    """Assert that Shardlift checked and stopped the node like any running node, and completed its upgrade."""
    rows = task.get_node_steps(node.name)
    twice = {*range(SHUTDOWN + 1), order}
    assert [row.attempts for row in rows] == [2 if at_order in twice else 1 for at_order in range(13)]
    assert rows[1].evidence["ephemeral_id"], "the safety check passed, and found the node in the cluster"
    assert rows[SHUTDOWN].evidence["killed"] is False
    assert await launcher.started[node.name].wait() == 128 + signal.SIGTERM, "the JVM exited on SIGTERM"
    assert read_host_effects(real, node).count("stop") == 2
    assert read_host_effects(real, node)[-1] == "start"
    assert await real.fetch_versions() == {str(real.stage.target.version)}
    assert {*await real.fetch_nodes()} == {member.name for member in real.stage.cluster.nodes}
    health = await real.request_engine("GET", "/_cluster/health?wait_for_status=green&timeout=60s")
    assert health["status"] == "green"


async def test_retry_succeeds_after_operator_starts_old_version(wording) -> None:
    """A leftover directory makes the engine replacement fail.

    The operator adds a setting, starts the old engine and removes the directory. The node becomes the elected master.
    """
    async with (
        run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=UPGRADE_PATH) as real,
        open_manual_launcher(real) as launcher,
    ):
        before = await real.fetch_settings()
        report = await real.stage.service.check(UpgradeRequest(real.stage.cluster.id, real.stage.target.id))
        assert report.plan is not None
        obstacle = real.get_node_dir(real.stage.cluster.get_node(report.plan.nodes[0].name)) / "run" / "engine"
        obstacle.mkdir()
        node: list[Node] = []

        async def fail_and_retry_upgrade() -> Task:
            node.append(await upgrade_until_failure(real, REPLACEMENT))
            _append_line(real.get_node_dir(node[0]) / "config" / "opensearch.yml", "node.attr.rack: r7\n")
            await launcher.start(node[0], ImageCatalog(real.stage.settings.images_path).find(OLD))
            assert (await real.fetch_nodes())[node[0].name]["attributes"]["rack"] == "r7"
            assert await real.fetch_versions() == {"2.19.4"}
            await elect_master(real, node[0])
            shutil.rmtree(obstacle)
            return await retry_task(real)

        task = await real.run_under_load(fail_and_retry_upgrade)
        await assert_upgraded_again(real, task, node[0], REPLACEMENT, launcher)
        assert task.get_node_steps(node[0].name)[HANDOVER].desc.partition(";")[0] == wording
        assert (await real.fetch_nodes())[node[0].name]["attributes"].get("rack") == "r7", (
            "the operator's setting is preserved"
        )
        assert await real.fetch_settings() == before


async def test_retry_succeeds_after_operator_starts_new_version() -> None:
    """The new engine lacks a plugin that was added to the old one.

    The operator starts the node on the new engine, and installs the plugin there.
    """
    async with (
        run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=UPGRADE_PATH) as real,
        open_manual_launcher(real) as launcher,
    ):
        before = await real.fetch_settings()
        images = ImageStore(real.stage.settings.images_path)
        plugin.install_minimal_plugin(
            images.get_engine_path(real.stage.cluster.image_id), name="tiny", version="2.19.4"
        )
        node: list[Node] = []

        async def fail_and_retry_upgrade() -> Task:
            node.append(await upgrade_until_failure(real, PLUGINS))
            await launcher.start(node[0], real.stage.target)
            assert await real.fetch_versions() == {"2.19.4", "3.4.0"}
            plugin.install_minimal_plugin(images.get_engine_path(real.stage.target.id), name="tiny", version="3.4.0")
            return await retry_task(real)

        task = await real.run_under_load(fail_and_retry_upgrade)
        await assert_upgraded_again(real, task, node[0], PLUGINS, launcher)
        plugins = await real.request_engine("GET", "/_cat/plugins?format=json&h=name,component,version")
        loaded = {(row["name"], row["component"], row["version"]) for row in plugins}
        assert loaded == {(member.name, "tiny", "3.4.0") for member in real.stage.cluster.nodes}
        assert await real.fetch_settings() == before


def _append_line(path: Path, line: str) -> None:
    with path.open("a") as sink:
        sink.write(line)
