"""Test of an in-place upgrade of a real cluster under load, using the unmodified SDK and a real server.

The server is killed with `kill -9` after each of the 13 sub-steps of a node.
"""

from __future__ import annotations

import pytest

from shardlift.demo.stage import under_load
from shardlift.model import Strategy
from tests.support.engine.cluster import RATES, say
from tests.support.engine.sdk_upgrade import (
    NOTHING_LEFT,
    ORDERS,
    Sdk,
    assert_served,
    effects_of,
    followed,
    processes,
    server_of,
    settings_of,
    stage_of,
    upgrade_of,
)


@pytest.mark.timeout(3600)  # takes 15 minutes on a busy machine
async def test_in_place_while_the_server_dies_after_each_sub_step() -> None:
    async with stage_of(Strategy.IN_PLACE) as stage, server_of(stage) as server:
        sdk = Sdk(stage, server)

        async def act() -> str:
            # The check provides the plan before the task starts.
            report = await stage.service.check(upgrade_of(stage))
            assert report.plan is not None
            first, second, _ = (node.name for node in report.plan.nodes)
            server.crash_at(
                [("acted", first, order) for order in ORDERS] + [("journaled", second, order) for order in (0, 6, 10)]
            )
            await sdk.upgrade()
            return await followed(stage, sdk)

        before = await processes(stage)
        seen = await under_load(stage, act, say, RATES)
        assert_served(seen)
        assert server.points_left == []
        assert server.deaths == 16
        await sdk.idle()
        assert await settings_of(stage) == NOTHING_LEFT
        wanted = ("backup", "stop", "switch", "restore", "start")
        effects = effects_of(stage)
        for node in stage.cluster.nodes:
            counts = {effect: effects[node.name, effect] for effect in wanted}
            assert counts == dict.fromkeys(wanted, 1), (node.name, counts)
        after = await processes(stage)
        assert all(after.values()), "all engines run"
        assert not {one for one in before.values() if one} & {one for one in after.values() if one}
