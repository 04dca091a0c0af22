"""Tests that pause, abort, resume and approve upgrades of a real cluster under client load.

The first task upgrades one node and is aborted during the second. The second task upgrades the other two, with a
canary. The server is killed twice while a task is paused, and twice while one is running.
"""

import asyncio
import json
from collections.abc import Callable
from typing import Any
from unittest.mock import ANY

import httpx
import pytest

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.environment import DemoEnvironment, fetch_node_versions, run_under_load
from shardlift.model import Strategy
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.service.home.profile import read_credentials
from tests.support.engine.cluster import RATES, log_progress
from tests.support.engine.sdk_upgrade import (
    CrashingServer,
    RetryingSdkClient,
    assert_no_client_impact,
    count_host_operations,
    fetch_cluster_settings,
    fetch_node_processes,
    make_demo_upgrade_request,
    open_crashing_server,
    open_demo_cluster,
)

pytestmark = pytest.mark.timeout(600)

Document = dict[str, Any]

REBALANCE, ENABLE = "cluster.routing.rebalance.enable", "cluster.routing.allocation.enable"
RECOVERIES = "cluster.routing.allocation.node_concurrent_recoveries"
EXCLUDE_NAME = "cluster.routing.allocation.exclude._name"
# The operator's existing settings. Shardlift must restore each one as persistent or transient, as it was.
OPERATOR_SETTINGS = {"persistent": {REBALANCE: "replicas"}, "transient": {ENABLE: "all"}}
_WAIT_TIMEOUT_S = 900  # only catches a hung server; on a busy machine, one node can take minutes
# Longer than the server's polling interval.
_QUIET_PERIOD_S = 4
_BOOT = 10
_STABLE = "/_cluster/health?wait_for_no_relocating_shards=true&wait_for_status=green&timeout=60s"


class ControlClient:
    """A client for the native API that starts the server if it is not running."""

    def __init__(self, environment: DemoEnvironment, server: CrashingServer) -> None:
        self._stage, self._server = environment, server

    async def send_request(self, method: str, path: str, body: object = None) -> Document:
        keys = read_credentials(self._stage.settings.credentials_path)
        url = await self._server.ensure_running()
        async with httpx.AsyncClient(base_url=url, headers={"X-Auth-Token": keys.token}, timeout=90) as client:
            response = await client.request(method, f"/api/v1{path}", json=body)
        assert response.is_success, f"{method} {path}: {response.text}"
        document: Document = response.json()
        return document

    async def send_task_action(self, task_id: str, what: str) -> Document:
        return await self.send_request("POST", f"/tasks/{task_id}/{what}")

    async def wait_for_task(self, task_id: str, condition: Callable[[Document], bool]) -> Document:
        """Long-poll the task until it satisfies the condition, and return it."""
        task = await self.send_request("GET", f"/tasks/{task_id}")
        async with asyncio.timeout(_WAIT_TIMEOUT_S):
            while not condition(task):
                assert task["status"] == "RUNNING", task["fail_message"]
                task = await self.send_request("GET", f"/tasks/{task_id}?wait_s=20&after_revision={task['revision']}")
        return task

    async def assert_unchanged(self, task: Document) -> None:
        """Assert that the task stays unchanged for longer than the server's polling interval."""
        later = await self.send_request(
            "GET", f"/tasks/{task['task_id']}?wait_s={_QUIET_PERIOD_S}&after_revision={task['revision']}"
        )
        assert later == task


def get_step(task: Document, node: str, order: int) -> Document:
    return next(row for row in task["steps"] if (row["node"], row["order"]) == (node, order))


def is_paused(task: Document) -> bool:
    return bool(task["at_rest"])


def is_awaiting_approval(task: Document) -> bool:
    return not task["at_rest"] and "approval" in (task["blocked_by"] or "")


async def fetch_node_shards(environment: DemoEnvironment, node: str) -> list[Document]:
    async with ClusterClient(environment.urls) as client:
        response = await client.send_request(ClientRequest("GET", "/_cat/shards?format=json&h=index,shard,state,node"))
    # For a relocating copy, the node column is "from -> address id to".
    return [copy for copy in response.body if node in (copy["node"] or "").split()]


async def apply_operator_settings(environment: DemoEnvironment) -> None:
    async with ClusterClient(environment.urls) as client:
        put = await client.send_request(
            ClientRequest("PUT", "/_cluster/settings", json.dumps(OPERATOR_SETTINGS).encode())
        )
    assert put.ok, put


async def wait_until_stable(environment: DemoEnvironment) -> None:
    """Wait until shard rebalancing finishes, because a new task cannot start before that."""
    async with ClusterClient(environment.urls, timeout_s=70, deadline_s=80) as client:
        health = await client.send_request(ClientRequest("GET", _STABLE))
    assert health.ok, health


async def assert_pause_survives_restart(
    environment: DemoEnvironment, server: CrashingServer, native: ControlClient, task_id: str
) -> Document:
    """Wait until the task is paused. Restart the server, and assert that the task stays paused."""
    paused = await native.wait_for_task(task_id, is_paused)
    assert (paused["status"], paused["paused"]) == ("RUNNING", True)
    assert f"task resume {task_id}" in paused["blocked_by"]
    settings, effects, running = (
        await fetch_cluster_settings(environment),
        count_host_operations(environment),
        await fetch_node_processes(environment),
    )
    await server.stop()
    await native.assert_unchanged(paused)
    assert (count_host_operations(environment), await fetch_node_processes(environment)) == (effects, running)
    assert await fetch_cluster_settings(environment) == settings
    return paused


async def pause_then_abort_upgrade(environment: DemoEnvironment, server: CrashingServer) -> None:
    """Pause the task while its first node boots. Resume it, and abort it during the second node."""
    native, sdk = ControlClient(environment, server), RetryingSdkClient(environment, server)
    await sdk.start_upgrade()
    task_id = (await sdk.fetch_upgrade_detail()).id
    first, second, third = (await sdk.fetch_upgrade_detail()).total_nodes.split(",")
    await native.wait_for_task(task_id, lambda task: get_step(task, first, _BOOT)["status"] == "RUNNING")
    pausing = await native.send_task_action(task_id, "pause")
    assert (pausing["paused"], pausing["at_rest"]) == (True, False), "Shardlift finishes the node first"

    paused = await assert_pause_survives_restart(environment, server, native, task_id)
    assert (paused["nodes_completed"], paused["current_nodes"]) == (1, [])
    assert get_step(paused, first, 12)["status"] == "SUCCESS"
    assert get_step(paused, second, 0)["status"] == "WAITING"
    assert (await sdk.fetch_upgrade_detail()).status == "RUNNING", "the CSS API has no paused status"
    paused_settings = await fetch_cluster_settings(environment)
    (claim,) = (name for name in paused_settings["persistent"] if name.startswith(CLAIM_PREFIX))
    # Rebalancing stays off while there are two versions.
    assert paused_settings["persistent"] == {REBALANCE: "none", RECOVERIES: "64", claim: ANY}
    assert paused_settings["transient"] == OPERATOR_SETTINGS["transient"]

    before = await fetch_node_processes(environment)
    server.set_crash_points([("begun", second, 5)])
    await native.send_task_action(task_id, "resume")
    await server.wait_for_exit()
    assert (await fetch_cluster_settings(environment))["transient"] == {ENABLE: "primaries"}, (
        "the second node's upgrade had started"
    )
    # Abort without a server, as the CLI does. The next server picks up the request.
    assert (await environment.service.abort(task_id)).aborting
    ended = await native.wait_for_task(task_id, lambda task: task["status"] != "RUNNING")
    assert ended["status"] == "PARTIAL_FAILED"
    assert (await sdk.fetch_upgrade_detail()).status == "PARTIAL_FAILED"
    message = ended["fail_message"]
    assert f"1 of 3 nodes run opensearch:3.4.0 ({first}); remaining: {second}, {third}" in message
    assert "settings restored" in message
    assert REBALANCE in message
    assert ENABLE in message
    assert await fetch_node_processes(environment) == before, "Shardlift changed no other node"
    async with ClusterClient(environment.urls) as client:
        assert await fetch_node_versions(client, environment.cluster) == {
            first: "3.4.0",
            second: "2.19.4",
            third: "2.19.4",
        }


async def pause_then_approve_canary(environment: DemoEnvironment, server: CrashingServer) -> str:
    """Upgrade the remaining nodes with a canary, asserting that it stays empty across server crashes until approval."""
    native = ControlClient(environment, server)
    body = {"image": "opensearch:3.4.0", "policy": {"canary": True}}
    task = await native.send_request("POST", f"/clusters/{environment.cluster.id}/upgrade", body)
    task_id = task["task_id"]
    (canary,), (_last,) = task["batches"]
    waits = await native.wait_for_task(task_id, is_awaiting_approval)
    assert f"task approve {task_id}" in waits["blocked_by"]
    assert get_step(waits, canary, 11)["status"] == "RUNNING"
    await assert_empty_canary(environment, canary)

    await native.send_task_action(task_id, "pause")
    await assert_pause_survives_restart(environment, server, native, task_id)
    await assert_empty_canary(environment, canary)
    await native.send_task_action(task_id, "resume")
    await wait_until_lease_acquired(environment)
    await native.wait_for_task(task_id, is_awaiting_approval)
    await server.stop()
    await assert_empty_canary(environment, canary)

    current = await native.send_request("GET", f"/tasks/{task_id}")
    assert (current["status"], current["approved"], current["nodes_completed"]) == ("RUNNING", False, 0)
    assert (await native.send_task_action(task_id, "approve"))["approved"]
    ended = await native.wait_for_task(task_id, lambda task: task["status"] != "RUNNING")
    assert ended["nodes_completed"] == ended["nodes_total"] == 2, ended["fail_message"]
    return str(ended["status"])


async def assert_empty_canary(environment: DemoEnvironment, canary: str) -> None:
    async with ClusterClient(environment.urls) as client:
        assert (await fetch_node_versions(client, environment.cluster))[canary] == "3.4.0"
    assert await fetch_node_shards(environment, canary) == []
    assert (await fetch_cluster_settings(environment))["persistent"][EXCLUDE_NAME] == canary


async def wait_until_lease_acquired(environment: DemoEnvironment) -> None:
    """Poll until a server holds the cluster lease, because no event signals this."""
    pause_s = 0.05
    async with asyncio.timeout(_WAIT_TIMEOUT_S):
        while await environment.service.leases.list_claimable():
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, 0.5)


async def test_pause_abort_and_approval_survive_server_crashes() -> None:
    async with open_demo_cluster(Strategy.IN_PLACE) as environment, open_crashing_server(environment) as server:
        await apply_operator_settings(environment)
        before = await fetch_cluster_settings(environment)
        booted = await fetch_node_processes(environment)
        assert before == {**OPERATOR_SETTINGS, "voting": []}

        async def run_upgrades() -> str:
            report = await environment.service.check(make_demo_upgrade_request(environment))
            assert report.plan is not None, [str(finding) for finding in report.blocking]
            await pause_then_abort_upgrade(environment, server)
            assert await fetch_cluster_settings(environment) == before
            await wait_until_stable(environment)
            return await pause_then_approve_canary(environment, server)

        seen = await run_under_load(environment, run_upgrades, log_progress, RATES)
        assert_no_client_impact(seen)
        assert server.remaining_crash_points == []
        assert server.crash_count == 4
        await RetryingSdkClient(environment, server).assert_upgraded_and_idle()
        assert await fetch_cluster_settings(environment) == before
        effects = count_host_operations(environment)
        for node in environment.cluster.nodes:
            counts = {effect: effects[node.name, effect] for effect in ("backup", "stop", "switch", "restore", "start")}
            assert set(counts.values()) == {1}, (node.name, counts)
        after = await fetch_node_processes(environment)
        assert all(after[name] not in {None, process} for name, process in booted.items()), "all nodes were restarted"
