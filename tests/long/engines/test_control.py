"""Tests that pause, abort, resume and approve upgrades of a real cluster under client load.

The first task upgrades one node and is aborted during the second. The second task upgrades the other two, with a
canary. The server is killed twice while a task is paused, and twice while one is running.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from typing import Any

import httpx
import pytest

from shardlift.demo.client import Call, ClusterClient
from shardlift.demo.stage import Stage, under_load, versions
from shardlift.model import Strategy
from shardlift.service.home.profile import read_credentials
from tests.support.engine.cluster import RATES, say
from tests.support.engine.sdk_upgrade import (
    Sdk,
    Server,
    assert_served,
    effects_of,
    processes,
    server_of,
    settings_of,
    stage_of,
    upgrade_of,
)

pytestmark = pytest.mark.timeout(600)

Document = dict[str, Any]

REBALANCE, ENABLE = "cluster.routing.rebalance.enable", "cluster.routing.allocation.enable"
RECOVERIES = "cluster.routing.allocation.node_concurrent_recoveries"
EXCLUDE_NAME = "cluster.routing.allocation.exclude._name"
# The operator's existing settings. Shardlift must restore each one as persistent or transient, as it was.
CHOSEN = {"persistent": {REBALANCE: "replicas"}, "transient": {ENABLE: "all"}}
_UNTIL_S = 900  # only catches a hung server; on a busy machine, one node can take minutes
# Longer than the server's polling interval.
_STILL_S = 4
_BOOT = 10
_STABLE = "/_cluster/health?wait_for_no_relocating_shards=true&wait_for_status=green&timeout=60s"


class Native:
    """A client for the native API that starts the server if it is not running."""

    def __init__(self, stage: Stage, server: Server) -> None:
        self._stage, self._server = stage, server

    async def ask(self, method: str, path: str, body: object = None) -> Document:
        keys = read_credentials(self._stage.settings.credentials_path)
        url = await self._server.url()
        async with httpx.AsyncClient(base_url=url, headers={"X-Auth-Token": keys.token}, timeout=90) as client:
            answer = await client.request(method, f"/api/v1{path}", json=body)
        assert answer.is_success, f"{method} {path}: {answer.text}"
        found: Document = answer.json()
        return found

    async def request(self, task_id: str, what: str) -> Document:
        return await self.ask("POST", f"/tasks/{task_id}/{what}")

    async def until(self, task_id: str, good: Callable[[Document], bool]) -> Document:
        """Long-poll the task until it satisfies the condition, and return it."""
        task = await self.ask("GET", f"/tasks/{task_id}")
        async with asyncio.timeout(_UNTIL_S):
            while not good(task):
                assert task["status"] == "RUNNING", task["fail_message"]
                task = await self.ask("GET", f"/tasks/{task_id}?wait_s=20&after_revision={task['revision']}")
        return task

    async def assert_unchanged(self, task: Document) -> None:
        """Assert that the task stays unchanged for longer than the server's polling interval."""
        later = await self.ask("GET", f"/tasks/{task['task_id']}?wait_s={_STILL_S}&after_revision={task['revision']}")
        assert later == task


def row_of(task: Document, node: str, order: int) -> Document:
    return next(row for row in task["steps"] if (row["node"], row["order"]) == (node, order))


def is_paused(task: Document) -> bool:
    return bool(task["at_rest"])


def waits_for_approval(task: Document) -> bool:
    return not task["at_rest"] and "approval" in (task["blocked_by"] or "")


async def copies_on(stage: Stage, node: str) -> list[Document]:
    async with ClusterClient(stage.urls) as client:
        found = await client.call(Call("GET", "/_cat/shards?format=json&h=index,shard,state,node"))
    # For a relocating copy, the node column is "from -> address id to".
    return [copy for copy in found.body if node in (copy["node"] or "").split()]


async def choose_settings(stage: Stage) -> None:
    async with ClusterClient(stage.urls) as client:
        put = await client.call(Call("PUT", "/_cluster/settings", json.dumps(CHOSEN).encode()))
    assert put.ok, put


async def until_stable(stage: Stage) -> None:
    """Wait until shard rebalancing finishes, because a new task cannot start before that."""
    async with ClusterClient(stage.urls, timeout_s=70, deadline_s=80) as client:
        health = await client.call(Call("GET", _STABLE))
    assert health.ok, health


async def killed_while_paused(stage: Stage, server: Server, native: Native, task_id: str) -> Document:
    """Wait until the task is paused. Restart the server, and assert that the task stays paused."""
    paused = await native.until(task_id, is_paused)
    assert (paused["status"], paused["paused"]) == ("RUNNING", True)
    assert f"task resume {task_id}" in paused["blocked_by"]
    settings, effects, running = await settings_of(stage), effects_of(stage), await processes(stage)
    await server.stop()
    await native.assert_unchanged(paused)
    assert (effects_of(stage), await processes(stage)) == (effects, running)
    assert await settings_of(stage) == settings
    return paused


async def paused_after_a_node_then_aborted(stage: Stage, server: Server) -> None:
    """Pause the task while its first node boots. Resume it, and abort it during the second node."""
    native, sdk = Native(stage, server), Sdk(stage, server)
    await sdk.upgrade()
    task_id = (await sdk.detail()).id
    first, second, third = (await sdk.detail()).total_nodes.split(",")
    await native.until(task_id, lambda task: row_of(task, first, _BOOT)["status"] == "RUNNING")
    asked = await native.request(task_id, "pause")
    assert (asked["paused"], asked["at_rest"]) == (True, False), "Shardlift finishes the node first"

    paused = await killed_while_paused(stage, server, native, task_id)
    assert (paused["nodes_completed"], paused["current_nodes"]) == (1, [])
    assert row_of(paused, first, 12)["status"] == "SUCCESS"
    assert row_of(paused, second, 0)["status"] == "WAITING"
    assert (await sdk.detail()).status == "RUNNING", "the CSS API has no word for a pause"
    held = await settings_of(stage)
    # Rebalancing stays off while there are two versions.
    assert held["persistent"] == {REBALANCE: "none", RECOVERIES: "64"}
    assert held["transient"] == CHOSEN["transient"]

    before = await processes(stage)
    server.crash_at([("begun", second, 5)])
    await native.request(task_id, "resume")
    await server.died()
    assert (await settings_of(stage))["transient"] == {ENABLE: "primaries"}, "the second node had begun"
    # Abort without a server, as the CLI does. The next server picks up the request.
    assert (await stage.service.abort(task_id)).aborting
    ended = await native.until(task_id, lambda task: task["status"] != "RUNNING")
    assert ended["status"] == "PARTIAL_FAILED"
    assert (await sdk.detail()).status == "PARTIAL_FAILED"
    message = ended["fail_message"]
    assert f"1 of 3 nodes run opensearch:3.4.0 ({first}), {second}, {third} unchanged" in message
    assert "settings restored" in message
    assert REBALANCE in message
    assert ENABLE in message
    assert await processes(stage) == before, "Shardlift changed no other node"
    async with ClusterClient(stage.urls) as client:
        assert await versions(client, stage.cluster) == {first: "3.4.0", second: "2.19.4", third: "2.19.4"}


async def canary_paused_then_approved(stage: Stage, server: Server) -> str:
    """Upgrade the remaining nodes with a canary, asserting that it stays empty across server crashes until approval."""
    native = Native(stage, server)
    asked = {"image": "opensearch:3.4.0", "policy": {"canary": True}}
    task = await native.ask("POST", f"/clusters/{stage.cluster.id}/upgrade", asked)
    task_id = task["task_id"]
    (canary,), (_last,) = task["batches"]
    waits = await native.until(task_id, waits_for_approval)
    assert f"task approve {task_id}" in waits["blocked_by"]
    assert row_of(waits, canary, 11)["status"] == "RUNNING"
    await assert_empty_canary(stage, canary)

    await native.request(task_id, "pause")
    await killed_while_paused(stage, server, native, task_id)
    await assert_empty_canary(stage, canary)
    await native.request(task_id, "resume")
    await until_a_server_works(stage)
    await native.until(task_id, waits_for_approval)
    await server.stop()
    await assert_empty_canary(stage, canary)

    begun = await native.ask("GET", f"/tasks/{task_id}")
    assert (begun["status"], begun["approved"], begun["nodes_completed"]) == ("RUNNING", False, 0)
    assert (await native.request(task_id, "approve"))["approved"]
    ended = await native.until(task_id, lambda task: task["status"] != "RUNNING")
    assert ended["nodes_completed"] == ended["nodes_total"] == 2, ended["fail_message"]
    return str(ended["status"])


async def assert_empty_canary(stage: Stage, canary: str) -> None:
    async with ClusterClient(stage.urls) as client:
        assert (await versions(client, stage.cluster))[canary] == "3.4.0"
    assert await copies_on(stage, canary) == []
    assert (await settings_of(stage))["persistent"][EXCLUDE_NAME] == canary


async def until_a_server_works(stage: Stage) -> None:
    """Poll until a server holds the cluster lease, because no event signals this."""
    pause_s = 0.05
    async with asyncio.timeout(_UNTIL_S):
        while await stage.service.leases.claimable():
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, 0.5)


async def test_pause_abort_and_approve_while_the_server_dies() -> None:
    async with stage_of(Strategy.IN_PLACE) as stage, server_of(stage) as server:
        await choose_settings(stage)
        before = await settings_of(stage)
        booted = await processes(stage)
        assert before == {**CHOSEN, "voting": []}

        async def act() -> str:
            report = await stage.service.check(upgrade_of(stage))
            assert report.plan is not None, [str(one) for one in report.blocking]
            await paused_after_a_node_then_aborted(stage, server)
            assert await settings_of(stage) == before
            await until_stable(stage)
            return await canary_paused_then_approved(stage, server)

        seen = await under_load(stage, act, say, RATES)
        assert_served(seen)
        assert server.points_left == []
        assert server.deaths == 4
        await Sdk(stage, server).idle()
        assert await settings_of(stage) == before
        effects = effects_of(stage)
        for node in stage.cluster.nodes:
            counts = {effect: effects[node.name, effect] for effect in ("backup", "stop", "switch", "restore", "start")}
            assert set(counts.values()) == {1}, (node.name, counts)
        after = await processes(stage)
        assert all(after[name] not in {None, process} for name, process in booted.items()), "new processes"
