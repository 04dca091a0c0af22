"""Test of the `surge` strategy on real nodes, where the spare node dies with the only copy of a shard."""

import asyncio
import os
import signal

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep
from shardlift.model.requests import UpgradeRequest
from tests.support.engine.loaded_cluster import make_data_node_group, run_loaded_cluster

pytestmark = pytest.mark.timeout(900)

DOCUMENTS = 30


async def test_upgrade_restarts_killed_spare_node() -> None:
    async with run_loaded_cluster(make_data_node_group(3), zones=("zone-a",)) as real:
        service, cluster = real.stage.service, real.stage.cluster
        await real.request_engine("PUT", "/single", {"settings": {"number_of_shards": 6, "number_of_replicas": 0}})
        for number in range(DOCUMENTS):
            await real.request_engine("PUT", f"/single/_doc/{number}?refresh", {"number": number})
        await service.upgrade(UpgradeRequest(cluster.id, real.stage.target.id, strategy=Strategy.SURGE))
        first = (await real.load_latest_task()).plan.nodes[0]
        evacuated = asyncio.Event()
        pids: list[int] = []

        def kill_spare_once_node_is_down(event: StepEvent) -> None:
            if event == StepEvent("journaled", first.name, SubStep.DATA_MIGRATION):
                evacuated.set()
            elif event == StepEvent("journaled", first.name, SubStep.NODE_SHUTDOWN):
                os.kill(pids.pop(), signal.SIGKILL)

        async with asyncio.TaskGroup() as group:
            group.create_task(real.run_tasks(kill_spare_once_node_is_down))
            await evacuated.wait()
            (spare,) = await service.store.list_spare_nodes(cluster.id)
            pids.append((await service.backend.get_driver("local").find_process(spare)).pid)
            assert spare.name in {
                row["node"] for row in await real.request_engine("GET", "/_cat/shards/single?format=json")
            }
        assert pids == [], "the spare node was killed"
        assert await real.fetch_versions() == {str(real.stage.target.version)}
        assert (await real.request_engine("GET", "/single/_count"))["count"] == DOCUMENTS
        assert await service.store.list_spare_nodes(cluster.id) == ()
