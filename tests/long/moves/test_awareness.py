"""Tests of allocation awareness on real engines: file settings, replica balance and auto-expanded indices."""

import asyncio
from itertools import count

import pytest

from shardlift.demo.client import ClientRequest
from shardlift.engine.clients import open_engine
from shardlift.model import AWARENESS_ATTRIBUTES, BALANCE, get_forced_awareness_key
from shardlift.model.requests import MigrateRequest
from shardlift.planning.allocation.limits import detect_zone_attribute
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster
from tests.support.engine.loaded_cluster import make_data_node_group, run_loaded_cluster

pytestmark = pytest.mark.timeout(900)

A, B, C = "zone-a", "zone-b", "zone-c"


async def test_awareness_settings_are_read_from_master_node() -> None:
    async def boot(real: LocalEngineCluster) -> None:
        await real.create_nodes()
        master, other = (real.get_config_path(node) for node in real.nodes)
        master.write_text(
            f"{master.read_text()}\n{AWARENESS_ATTRIBUTES}: rack\n{get_forced_awareness_key('rack')}: [a, b]\n"
        )
        other.write_text(f"{other.read_text()}\nnode.roles: [data]\n")
        await real.driver.start(real.nodes[0], bootstrap=(real.nodes[0].name,))
        await real.start_node(real.nodes[1])

    async with run_real_cluster(count=2, boot=boot) as real, open_engine(real.nodes[1:]) as engine:
        for readiness in (False, True):
            settings = (await engine.observe(readiness=readiness)).settings
            assert (
                detect_zone_attribute(settings),
                settings.get_effective_value(get_forced_awareness_key("rack")),
            ) == ("rack", "a,b")


async def test_indices_can_be_created_during_balanced_zone_migration() -> None:
    forced = get_forced_awareness_key("zone")
    async with run_loaded_cluster(
        make_data_node_group(3), zones=(A, B), settings={AWARENESS_ATTRIBUTES: "zone", forced: f"{A},{B}"}
    ) as real:
        await real.request_engine("PUT", "/.everywhere", {"settings": {"auto_expand_replicas": "0-all"}})
        await real.request_engine("PUT", "/_cluster/settings", {"persistent": {BALANCE: True}})
        await real.request_engine(
            "GET", "/_cluster/health?wait_for_status=green&wait_for_no_relocating_shards=true&timeout=50s"
        )
        before = await real.fetch_settings()
        await real.stage.service.start_move(MigrateRequest(real.stage.cluster.id, B, C))
        moving = asyncio.ensure_future(real.run_tasks())
        for number in count():
            # A node can stop after creating the index but before responding, so a retry uses a different name.
            first, retry_path = (f"/daily-{number}-{name}?wait_for_active_shards=0" for name in "ab")
            created = await real.client.send_request(
                ClientRequest("PUT", first, b'{"settings": {"number_of_replicas": 1}}', retry_path)
            )
            assert created.ok, created
            await real.request_engine("DELETE", f"/daily-{number}-a,daily-{number}-b?ignore_unavailable=true")
            if (await asyncio.wait([moving], timeout=5))[0]:
                break
        await moving
        assert await real.fetch_settings() == {**before, "persistent": {**before["persistent"], forced: f"{A},{C}"}}
