"""Helpers that upgrade a real cluster with the unmodified SDK, through a server that tests can kill."""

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

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.environment import (
    DemoEnvironment,
    DemoOptions,
    LoadTestResult,
    fetch_node_versions,
    open_demo_environment,
)
from shardlift.hosts.protocol import EngineProcess
from shardlift.model import Strategy
from shardlift.service.home.profile import read_credentials, write_credentials
from tests.support.cli_process import FORKS
from tests.support.engine import crashing_serve
from tests.support.engine.cluster import log_progress

_POLL_INTERVAL_S = 0.3
_START_TIMEOUT_S = 300
ORDERS = list(range(13))


@asynccontextmanager
async def open_demo_cluster(strategy: Strategy) -> AsyncIterator[DemoEnvironment]:
    async with open_demo_environment(DemoOptions(documents=9_000, strategy=strategy), log_progress) as environment:
        write_credentials(environment.settings.credentials_path, environment.credentials)
        try:
            yield environment
        except BaseException:
            for node in environment.cluster.nodes:
                log_progress(f"---- log of {node.name} ----")
                log_progress("\n".join(await environment.service.backend.get_driver("local").read_log_tail(node)))
            raise


class CrashingServer:
    """A server process that can kill itself at given events, and is restarted for the next request."""

    def __init__(self, environment: DemoEnvironment) -> None:
        self._home = environment.settings.home
        self._points = self._home / "points.json"
        self._points.write_text("[]")
        self._process: BaseProcess | None = None
        self.crash_count = 0

    def set_crash_points(self, points: list[tuple[str, str, int]]) -> None:
        self._points.write_text(json.dumps(points))

    @property
    def remaining_crash_points(self) -> list[object]:
        return json.loads(self._points.read_text())

    async def ensure_running(self) -> str:
        """Start the server if it is not running, and return its URL."""
        if self._process is None or self._process.exitcode is not None:
            if self._process is not None:
                self.crash_count += 1
                await asyncio.to_thread(crashing_serve.expire_leases, self._home)
            await self._start()
        return str(json.loads((self._home / "serve.json").read_text())["url"])

    async def _start(self) -> None:
        log = self._home / "serve.log"
        self._process = FORKS.Process(target=_serve, args=(self._home, self._points, log), daemon=True)
        self._process.start()
        end, pause_s = time.monotonic() + _START_TIMEOUT_S, 0.05
        while time.monotonic() < end and self._process.exitcode is None:
            if await self._is_ready():
                return
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, 0.5)
        if self._process.exitcode is None:
            raise AssertionError(
                f"no server after {_START_TIMEOUT_S} s: {(self._home / 'serve.log').read_text()[-2000:]}"
            )

    async def _is_ready(self) -> bool:
        assert self._process is not None
        try:
            announced = json.loads((self._home / "serve.json").read_text())
        except OSError, ValueError:
            return False
        return bool(announced["pid"] == self._process.pid)

    async def wait_for_exit(self) -> None:
        """Wait until the server has killed itself."""
        assert self._process is not None
        await asyncio.to_thread(self._process.join)

    async def stop(self) -> None:
        """Kill the server with SIGKILL."""
        if self._process is not None and self._process.exitcode is None:
            self._process.kill()
            await self.wait_for_exit()


def _serve(home: Path, points: Path, log: Path) -> None:
    """Run the server in the child process, with its output redirected to the log file."""
    with log.open("ab") as sink:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(sink.fileno(), stream.fileno())
    sys.exit(crashing_serve.main(home, points))


@asynccontextmanager
async def open_crashing_server(environment: DemoEnvironment) -> AsyncIterator[CrashingServer]:
    server = CrashingServer(environment)
    try:
        yield server
    finally:
        await server.stop()


class RetryingSdkClient:
    """A wrapper that runs the unmodified, blocking SDK in threads and retries while the server restarts."""

    def __init__(self, environment: DemoEnvironment, server: CrashingServer) -> None:
        self._stage, self._server = environment, server

    async def call(self, act: Callable[[CssClient], Any]) -> Any:
        for _ in range(20):
            url = await self._server.ensure_running()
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
                log_progress(f"server away: {type(error).__name__}")
            except Exception as error:
                if "Connect" not in type(error).__name__:
                    raise
                log_progress(f"server away: {type(error).__name__}")
        raise AssertionError("the server did not come back")

    async def fetch_upgrade_detail(self) -> Any:
        response = await self.call(lambda c: c.upgrade_detail(UpgradeDetailRequest(self._stage.cluster.id)))
        return response.detail_list[0]

    async def start_upgrade(self) -> None:
        images = await self.call(lambda c: c.list_images(ListImagesRequest(self._stage.cluster.id, "cross")))
        target = next(image for image in images.image_info_list if image.datastore_version == "3.4.0")
        body = UpgradingTheKernelBody(target.id, "cross", False, "css_test_agency", cluster_load_check=False)
        await self.call(lambda c: c.upgrade_core(UpgradeCoreRequest(self._stage.cluster.id, "all", body)))
        assert (await self.fetch_upgrade_detail()).status == "RUNNING", "the first response already includes the task"

    async def retry_upgrade(self) -> None:
        task = await self.fetch_upgrade_detail()
        await self.call(lambda c: c.retry_upgrade_task(RetryUpgradeTaskRequest(self._stage.cluster.id, task.id)))

    async def assert_upgraded_and_idle(self) -> None:
        detail = await self.call(lambda c: c.show_cluster_detail(ShowClusterDetailRequest(self._stage.cluster.id)))
        assert (detail.status, detail.actions, detail.action_progress) == ("200", [], {})
        assert detail.datastore.version == "3.4.0"
        assert {instance.status for instance in detail.instances} == {"200"}


async def poll_until_finished(environment: DemoEnvironment, sdk: RetryingSdkClient) -> str:
    """Poll until the task ends, checking each response against earlier responses and the nodes' actual versions."""
    completed: set[str] = set()
    latest: dict[tuple[str, int], tuple[str, str]] = {}
    async with ClusterClient(environment.urls) as client:
        while True:  # bounded by the test's timeout
            task = await sdk.fetch_upgrade_detail()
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
                running = await fetch_node_versions(client, environment.cluster)
                assert {running[name] for name in completed} == {"3.4.0"}, "completed nodes run the target"
            if task.status != "RUNNING":
                return str(task.status)
            await asyncio.sleep(_POLL_INTERVAL_S)


async def fetch_cluster_settings(environment: DemoEnvironment) -> dict[str, Any]:
    async with ClusterClient(environment.urls) as client:
        response = await client.send_request(ClientRequest("GET", "/_cluster/settings?flat_settings=true"))
        voting = await client.send_request(
            ClientRequest(
                "GET", "/_cluster/state/metadata?filter_path=metadata.cluster_coordination.voting_config_exclusions"
            )
        )
    exclusions = voting.body.get("metadata", {}).get("cluster_coordination", {}).get("voting_config_exclusions", [])
    return {**response.body, "voting": exclusions}


CLEAN_SETTINGS = {"persistent": {}, "transient": {}, "voting": []}


def count_host_operations(environment: DemoEnvironment) -> Counter[tuple[str, str]]:
    """Count the (node, operation) pairs in the host logs, excluding the creation of the cluster."""
    out: Counter[tuple[str, str]] = Counter()
    for log in Path(environment.settings.nodes_path).glob("*/*/host.log"):
        lines = [json.loads(line) for line in log.read_text().splitlines()]
        assert [line["effect"] for line in lines[:2]] == ["create", "start"]
        out.update((log.parent.name, line["effect"]) for line in lines[2:])
    return out


async def fetch_node_processes(environment: DemoEnvironment) -> dict[str, EngineProcess | None]:
    driver = environment.service.backend.get_driver("local")
    return {node.name: await driver.find_process(node) for node in environment.cluster.nodes}


def assert_no_client_impact(probed: LoadTestResult[str]) -> None:
    """Assert that no document was lost or duplicated, and that no request failed on every node."""
    assert probed.result == "SUCCESS"
    assert probed.verified.is_successful, probed.verified
    assert probed.loaded_found == probed.loaded
    assert (probed.probe.writes.failed, probed.probe.searches.failed) == (0, 0), (
        probed.probe.writes.failures + probed.probe.searches.failures
    )
    assert len(probed.probe.acknowledged) > 100, "too few writes were acknowledged"
    assert set(probed.versions.values()) == {"3.4.0"}


def make_demo_upgrade_request(environment: DemoEnvironment) -> Any:
    from shardlift.model.requests import UpgradeRequest  # noqa: PLC0415

    return UpgradeRequest(cluster_id=environment.cluster.id, image=environment.target.id)
