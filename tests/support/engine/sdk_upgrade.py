"""Helpers that upgrade a real cluster with the unmodified SDK, through a server that tests can kill."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss.v1 import (
    CssClient,
    ListImagesRequest,
    RetryUpgradeTaskRequest,
    ShowClusterDetailRequest,
    UpgradeCoreRequest,
    UpgradeDetailRequest,
    UpgradingTheKernelBody,
)

from shardlift.demo.client import Call, ClusterClient
from shardlift.demo.stage import DemoOptions, Probed, Stage, staged, versions
from shardlift.hosts.protocol import ProcessSeen
from shardlift.model import Strategy
from shardlift.service.home.profile import read_credentials, write_credentials
from tests.support.engine import crashing_serve
from tests.support.engine.cluster import say
from tests.support.quick_start import FORKS

_POLL_S = 0.3
_START_S = 300
ORDERS = list(range(13))


@asynccontextmanager
async def stage_of(strategy: Strategy) -> AsyncIterator[Stage]:
    async with staged(DemoOptions(documents=9_000, strategy=strategy), say) as stage:
        write_credentials(stage.settings.credentials_path, stage.credentials)
        try:
            yield stage
        except BaseException:
            for node in stage.cluster.nodes:
                say(f"---- log of {node.name} ----")
                say("\n".join(await stage.service.backend.driver("local").log_tail(node)))
            raise


class Server:
    """A server process that can kill itself at given events, and is restarted for the next request."""

    def __init__(self, stage: Stage) -> None:
        self._home = stage.settings.home
        self._points = self._home / "points.json"
        self._points.write_text("[]")
        self._process: BaseProcess | None = None
        self.deaths = 0

    def crash_at(self, points: list[tuple[str, str, int]]) -> None:
        self._points.write_text(json.dumps(points))

    @property
    def points_left(self) -> list[object]:
        return json.loads(self._points.read_text())

    async def url(self) -> str:
        """Start the server if it is not running, and return its URL."""
        if self._process is None or self._process.exitcode is not None:
            if self._process is not None:
                self.deaths += 1
                await asyncio.to_thread(crashing_serve.end_leases, self._home)
            await self._start()
        return str(json.loads((self._home / "serve.json").read_text())["url"])

    async def _start(self) -> None:
        log = self._home / "serve.log"
        self._process = FORKS.Process(target=_serve, args=(self._home, self._points, log), daemon=True)
        self._process.start()
        end, pause_s = time.monotonic() + _START_S, 0.05
        while time.monotonic() < end and self._process.exitcode is None:
            if await self._announced():
                return
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, 0.5)
        if self._process.exitcode is None:
            raise AssertionError(f"no server after {_START_S} s: {(self._home / 'serve.log').read_text()[-2000:]}")

    async def _announced(self) -> bool:
        assert self._process is not None
        try:
            announced = json.loads((self._home / "serve.json").read_text())
        except (OSError, ValueError):
            return False
        return bool(announced["pid"] == self._process.pid)

    async def died(self) -> None:
        """Wait until the server has killed itself."""
        assert self._process is not None
        await asyncio.to_thread(self._process.join)

    async def stop(self) -> None:
        """Kill the server with SIGKILL."""
        if self._process is not None and self._process.exitcode is None:
            self._process.kill()
            await self.died()


def _serve(home: Path, points: Path, log: Path) -> None:
    """Run the server in the child process, with its output redirected to the log file."""
    with log.open("ab") as sink:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(sink.fileno(), stream.fileno())
    sys.exit(crashing_serve.main(home, points))


@asynccontextmanager
async def server_of(stage: Stage) -> AsyncIterator[Server]:
    server = Server(stage)
    try:
        yield server
    finally:
        await server.stop()


class Sdk:
    """A wrapper that runs the unmodified, blocking SDK in threads and retries while the server restarts."""

    def __init__(self, stage: Stage, server: Server) -> None:
        self._stage, self._server = stage, server

    async def call(self, act: Callable[[CssClient], Any]) -> Any:
        for _ in range(20):
            url = await self._server.url()
            keys = read_credentials(self._stage.settings.credentials_path)
            client = (
                CssClient.new_builder()
                .with_credentials(BasicCredentials(keys.ak, keys.sk, keys.project_id))
                .with_endpoint(url)
                .build()
            )
            try:
                return await asyncio.to_thread(act, client)
            except (ConnectionError, OSError) as error:
                say(f"server away: {type(error).__name__}")
            except Exception as error:
                if "Connect" not in type(error).__name__:
                    raise
                say(f"server away: {type(error).__name__}")
        raise AssertionError("the server did not come back")

    async def detail(self) -> Any:
        answer = await self.call(lambda c: c.upgrade_detail(UpgradeDetailRequest(self._stage.cluster.id)))
        return answer.detail_list[0]

    async def upgrade(self) -> None:
        images = await self.call(lambda c: c.list_images(ListImagesRequest(self._stage.cluster.id, "cross")))
        target = next(one for one in images.image_info_list if one.datastore_version == "3.4.0")
        body = UpgradingTheKernelBody(target.id, "cross", False, "css_test_agency", cluster_load_check=False)
        await self.call(lambda c: c.upgrade_core(UpgradeCoreRequest(self._stage.cluster.id, "all", body)))
        assert (await self.detail()).status == "RUNNING", "the first answer already has the task"

    async def retry(self) -> None:
        task = await self.detail()
        await self.call(lambda c: c.retry_upgrade_task(RetryUpgradeTaskRequest(self._stage.cluster.id, task.id)))

    async def idle(self) -> None:
        shown = await self.call(lambda c: c.show_cluster_detail(ShowClusterDetailRequest(self._stage.cluster.id)))
        assert (shown.status, shown.actions, shown.action_progress) == ("200", [], {})
        assert shown.datastore.version == "3.4.0"
        assert {one.status for one in shown.instances} == {"200"}


async def followed(stage: Stage, sdk: Sdk) -> str:
    """Poll until the task ends, checking each response against earlier responses and the nodes' actual versions."""
    completed: set[str] = set()
    latest: dict[tuple[str, int], tuple[str, str]] = {}
    async with ClusterClient(stage.urls) as client:
        while True:  # bounded by the test's timeout
            task = await sdk.detail()
            rows = task.current_node_detail
            assert [row.order for row in rows] == ORDERS
            now_completed = {name for name in task.completed_nodes.split(",") if name}
            assert completed <= now_completed, "completedNodes only grows"
            fresh, completed = now_completed - completed, now_completed
            node = task.current_node_name or task.total_nodes.split(",")[-1]
            ends = [row.end_time for row in rows if row.status == "SUCCESS"]
            assert ends == sorted(ends)
            for row in rows:
                begin, end = latest.get((node, row.order), ("", ""))
                assert not begin or row.begin_time == begin, "begin_time never changes"
                assert row.end_time >= end or task.execute_times != "1", "end_time never changes"
                assert not row.end_time or row.end_time >= row.begin_time
                latest[node, row.order] = (row.begin_time, row.end_time)
            if fresh:
                running = await versions(client, stage.cluster)
                assert {running[name] for name in completed} == {"3.4.0"}, "completed nodes run the target"
            if task.status != "RUNNING":
                return str(task.status)
            await asyncio.sleep(_POLL_S)


async def settings_of(stage: Stage) -> dict[str, Any]:
    async with ClusterClient(stage.urls) as client:
        found = await client.call(Call("GET", "/_cluster/settings?flat_settings=true"))
        voting = await client.call(
            Call("GET", "/_cluster/state/metadata?filter_path=metadata.cluster_coordination.voting_config_exclusions")
        )
    left = voting.body.get("metadata", {}).get("cluster_coordination", {}).get("voting_config_exclusions", [])
    return {**found.body, "voting": left}


NOTHING_LEFT = {"persistent": {}, "transient": {}, "voting": []}


def effects_of(stage: Stage) -> Counter[tuple[str, str]]:
    """Count the (node, operation) pairs in the host logs, excluding the creation of the cluster."""
    out: Counter[tuple[str, str]] = Counter()
    for log in Path(stage.settings.nodes_path).glob("*/*/host.log"):
        lines = [json.loads(line) for line in log.read_text().splitlines()]
        assert [line["effect"] for line in lines[:2]] == ["create", "start"]
        out.update((log.parent.name, line["effect"]) for line in lines[2:])
    return out


async def processes(stage: Stage) -> dict[str, ProcessSeen | None]:
    driver = stage.service.backend.driver("local")
    return {node.name: await driver.process(node) for node in stage.cluster.nodes}


def assert_served(seen: Probed[str]) -> None:
    """Assert that no document was lost or duplicated, and that no request failed on every node."""
    assert seen.result == "SUCCESS"
    assert seen.verified.good, seen.verified
    assert seen.loaded_found == seen.loaded
    assert (seen.probe.writes.failed, seen.probe.searches.failed) == (0, 0), (
        seen.probe.writes.failures + seen.probe.searches.failures
    )
    assert len(seen.probe.acknowledged) > 100, "the client probed all the time"
    assert set(seen.versions.values()) == {"3.4.0"}


def upgrade_of(stage: Stage) -> Any:
    from shardlift.model.requests import UpgradeRequest  # noqa: PLC0415

    return UpgradeRequest(cluster_id=stage.cluster.id, image=stage.target.id)
