"""Test of an in-place upgrade of a real cluster under load, using the unmodified SDK and a real server.

The server is killed with `kill -9` after each of the 13 sub-steps of a node.
"""

import pytest

from shardlift.demo.environment import run_under_load
from shardlift.model import Strategy
from tests.support.engine.cluster import RATES, log_progress
from tests.support.engine.sdk_upgrade import (
    CLEAN_SETTINGS,
    ORDERS,
    RetryingSdkClient,
    assert_no_client_impact,
    count_host_operations,
    fetch_cluster_settings,
    fetch_node_processes,
    make_demo_upgrade_request,
    open_crashing_server,
    open_demo_cluster,
    poll_until_finished,
)


@pytest.mark.timeout(3600)  # takes 15 minutes on a busy machine
async def test_in_place_upgrade_survives_server_crash_after_each_sub_step() -> None:
    async with open_demo_cluster(Strategy.IN_PLACE) as environment, open_crashing_server(environment) as server:
        sdk = RetryingSdkClient(environment, server)

        async def run_upgrade() -> str:
            # The check provides the plan before the task starts.
            report = await environment.service.check(make_demo_upgrade_request(environment))
            assert report.plan is not None
            first, second, _ = (node.name for node in report.plan.nodes)
            server.set_crash_points(
                [("acted", first, order) for order in ORDERS] + [("journaled", second, order) for order in (0, 6, 10)]
            )
            await sdk.start_upgrade()
            return await poll_until_finished(environment, sdk)

        before = await fetch_node_processes(environment)
        seen = await run_under_load(environment, run_upgrade, log_progress, RATES)
        assert_no_client_impact(seen)
        assert server.remaining_crash_points == []
        assert server.crash_count == 16
        await sdk.assert_upgraded_and_idle()
        assert await fetch_cluster_settings(environment) == CLEAN_SETTINGS
        wanted = ("backup", "stop", "switch", "restore", "start")
        effects = count_host_operations(environment)
        for node in environment.cluster.nodes:
            counts = {effect: effects[node.name, effect] for effect in wanted}
            assert counts == dict.fromkeys(wanted, 1), (node.name, counts)
        after = await fetch_node_processes(environment)
        assert all(after.values()), "all nodes are running"
        assert not {process for process in before.values() if process} & {
            process for process in after.values() if process
        }
