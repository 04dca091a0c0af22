"""Test of the drain strategy on a real cluster, where one node fails to start until the operator repairs it."""

import asyncio
from pathlib import Path

import httpx
import pytest

from shardlift.demo.environment import DemoEnvironment, run_under_load
from shardlift.model import Strategy
from shardlift.service.home.profile import read_credentials
from tests.support.engine.cluster import RATES, log_progress
from tests.support.engine.sdk_upgrade import (
    CLEAN_SETTINGS,
    CrashingServer,
    RetryingSdkClient,
    assert_no_client_impact,
    count_host_operations,
    fetch_cluster_settings,
    make_demo_upgrade_request,
    open_crashing_server,
    open_demo_cluster,
    poll_until_finished,
)

pytestmark = pytest.mark.timeout(900)


async def test_drain_upgrade_succeeds_on_retry_after_failed_node_start() -> None:
    async with open_demo_cluster(Strategy.DRAIN) as environment, open_crashing_server(environment) as server:
        sdk = RetryingSdkClient(environment, server)

        async def run_upgrade() -> str:
            report = await environment.service.check(make_demo_upgrade_request(environment))
            assert report.plan is not None
            second = report.plan.nodes[1].name
            options = (
                environment.settings.nodes_path
                / environment.cluster.id
                / second
                / "config"
                / "jvm.options.d"
                / "bad.options"
            )
            await write_options(options, "-XX:+NoSuchFlagAtAll\n")
            await sdk.start_upgrade()
            assert await poll_until_finished(environment, sdk) == "FAILED"
            await assert_node_start_failed(environment, server, sdk, second)
            assert await fetch_cluster_settings(environment) == CLEAN_SETTINGS
            await asyncio.to_thread(options.unlink)
            await sdk.retry_upgrade()
            await sdk.retry_upgrade()
            assert (await sdk.fetch_upgrade_detail()).execute_times == "2", "the second request changed nothing"
            return await poll_until_finished(environment, sdk)

        seen = await run_under_load(environment, run_upgrade, log_progress, RATES)
        assert_no_client_impact(seen)
        await sdk.assert_upgraded_and_idle()
        assert await fetch_cluster_settings(environment) == CLEAN_SETTINGS
        task = (await environment.service.list_tasks(environment.cluster.id)).items[0]
        assert task.bytes_moved > 0, "a drain moves data"
        effects = count_host_operations(environment)
        assert all(effects[node.name, "stop"] == 1 for node in environment.cluster.nodes)


async def write_options(path: Path, text: str) -> None:
    def write() -> None:
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        path.chmod(0o644)

    await asyncio.to_thread(write)


async def assert_node_start_failed(
    environment: DemoEnvironment, server: CrashingServer, sdk: RetryingSdkClient, node: str
) -> None:
    """Assert that the node failed to start, with the remedy in `desc` and the engine's log in the native API."""
    task = await sdk.fetch_upgrade_detail()
    assert task.current_node_name == node
    row = task.current_node_detail[10]
    assert (row.name, row.status) == ("Node start", "FAILED")
    assert "remedy: fix the cause" in row.desc
    assert [step.status for step in task.current_node_detail[:10]] == ["SUCCESS"] * 10
    keys = read_credentials(environment.settings.credentials_path)
    async with httpx.AsyncClient(
        base_url=await server.ensure_running(), headers={"X-Auth-Token": keys.token}
    ) as client:
        native = (await client.get(f"/api/v1/tasks/{task.id}")).json()
    (failed,) = [step for step in native["steps"] if step["status"] == "FAILED"]
    assert failed["node"] == node
    assert any("NoSuchFlagAtAll" in line for line in failed["evidence"]["log"])
