"""Test of the drain strategy on a real cluster, where one node fails to start until the operator repairs it."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from shardlift.demo.stage import Stage, under_load
from shardlift.model import Strategy
from shardlift.service.home.profile import read_credentials
from tests.support.engine.cluster import RATES, say
from tests.support.engine.sdk_upgrade import (
    NOTHING_LEFT,
    Sdk,
    Server,
    assert_served,
    effects_of,
    followed,
    server_of,
    settings_of,
    stage_of,
    upgrade_of,
)

pytestmark = pytest.mark.timeout(900)


async def test_drain_with_an_engine_that_does_not_start_at_first() -> None:
    async with stage_of(Strategy.DRAIN) as stage, server_of(stage) as server:
        sdk = Sdk(stage, server)

        async def act() -> str:
            report = await stage.service.check(upgrade_of(stage))
            assert report.plan is not None
            second = report.plan.nodes[1].name
            options = stage.settings.nodes_path / stage.cluster.id / second / "config" / "jvm.options.d" / "bad.options"
            await write_options(options, "-XX:+NoSuchFlagAtAll\n")
            await sdk.upgrade()
            assert await followed(stage, sdk) == "FAILED"
            await assert_failed_at_the_start(stage, server, sdk, second)
            assert await settings_of(stage) == NOTHING_LEFT
            await asyncio.to_thread(options.unlink)
            await sdk.retry()
            await sdk.retry()
            assert (await sdk.detail()).execute_times == "2", "the second request changed nothing"
            return await followed(stage, sdk)

        seen = await under_load(stage, act, say, RATES)
        assert_served(seen)
        await sdk.idle()
        assert await settings_of(stage) == NOTHING_LEFT
        task = (await stage.service.tasks(stage.cluster.id)).items[0]
        assert task.bytes_moved > 0, "a drain moves data"
        effects = effects_of(stage)
        assert all(effects[node.name, "stop"] == 1 for node in stage.cluster.nodes)


async def write_options(path: Path, text: str) -> None:
    def write() -> None:
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        path.chmod(0o644)

    await asyncio.to_thread(write)


async def assert_failed_at_the_start(stage: Stage, server: Server, sdk: Sdk, node: str) -> None:
    """Assert that the node failed to start, with the remedy in `desc` and the engine's log in the native API."""
    task = await sdk.detail()
    assert task.current_node_name == node
    row = task.current_node_detail[10]
    assert (row.name, row.status) == ("Node start", "FAILED")
    assert "remedy: fix the cause" in row.desc
    assert [one.status for one in task.current_node_detail[:10]] == ["SUCCESS"] * 10
    keys = read_credentials(stage.settings.credentials_path)
    async with httpx.AsyncClient(base_url=await server.url(), headers={"X-Auth-Token": keys.token}) as client:
        native = (await client.get(f"/api/v1/tasks/{task.id}")).json()
    (failed,) = [step for step in native["steps"] if step["status"] == "FAILED"]
    assert failed["node"] == node
    assert any("NoSuchFlagAtAll" in line for line in failed["evidence"]["log"])
