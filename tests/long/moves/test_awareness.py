"""Tests of allocation awareness on real engines: file settings, replica balance and auto-expanded indices."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from shardlift.demo.client import Call
from shardlift.engine.rest import open_engine
from shardlift.model import AWARE_OF, BALANCE, forced_setting
from shardlift.model.requests import MigrateRequest
from shardlift.planning.allocation.limits import zone_attribute
from tests.support.engine.cluster import RealCluster, real_cluster
from tests.support.engine.loaded_cluster import ess, loaded_cluster

pytestmark = pytest.mark.timeout(900)

A, B, C = "zone-a", "zone-b", "zone-c"


async def test_a_node_without_awareness_in_its_file_tells_that_of_the_master() -> None:
    async def boot(real: RealCluster) -> None:
        await real.create()
        master, other = (real.yml(node) for node in real.nodes)
        master.write_text(f"{master.read_text()}\n{AWARE_OF}: rack\n{forced_setting('rack')}: [a, b]\n")
        other.write_text(f"{other.read_text()}\nnode.roles: [data]\n")
        await real.driver.start(real.nodes[0], bootstrap=(real.nodes[0].name,))
        await real.start(real.nodes[1])

    async with real_cluster(count=2, boot=boot) as real, open_engine(real.nodes[1:]) as engine:
        for readiness in (False, True):
            settings = (await engine.observe(readiness=readiness)).settings
            assert (zone_attribute(settings), settings.effective(forced_setting("rack"))) == ("rack", "a,b")


async def test_indices_can_be_created_while_a_balanced_zone_moves() -> None:
    forced = forced_setting("zone")
    async with loaded_cluster(ess(3), zones=(A, B), settings={AWARE_OF: "zone", forced: f"{A},{B}"}) as real:
        await real.rest("PUT", "/.everywhere", {"settings": {"auto_expand_replicas": "0-all"}})
        await real.rest("PUT", "/_cluster/settings", {"persistent": {BALANCE: True}})
        await real.rest("GET", "/_cluster/health?wait_for_status=green&wait_for_no_relocating_shards=true&timeout=50s")
        before = await real.settings()
        await real.stage.service.move(MigrateRequest(real.stage.cluster.id, B, C))
        moving = asyncio.ensure_future(real.drive())
        for number in count():
            # A node can stop after creating the index but before responding, so a retry uses a different name.
            first, again = (f"/daily-{number}-{name}?wait_for_active_shards=0" for name in "ab")
            created = await real.client.call(Call("PUT", first, b'{"settings": {"number_of_replicas": 1}}', again))
            assert created.ok, created
            await real.rest("DELETE", f"/daily-{number}-a,daily-{number}-b?ignore_unavailable=true")
            if (await asyncio.wait([moving], timeout=5))[0]:
                break
        await moving
        assert await real.settings() == {**before, "persistent": {**before["persistent"], forced: f"{A},{C}"}}
