"""Tests of an upgrade with OpenSearch's dedicated search nodes, which hold mounted indices without a data role."""

import asyncio
from dataclasses import replace

import pytest

from shardlift.model import Policy, Strategy, Task, TaskStatus, WaitKind
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster
from tests.support.engine.managed_cluster import manage_cluster

pytestmark = pytest.mark.timeout(1200)

_DOCUMENTS = 20
_NODE_TIMEOUT_S = 400
_WAIT = "?wait_for_completion=true"


async def boot_with_search_nodes(cluster: LocalEngineCluster) -> None:
    await cluster.create_nodes()
    for node in cluster.nodes[3:]:
        with cluster.get_config_path(node).open("a") as yml:
            yml.write("\nnode.roles: [search]\nnode.search.cache.size: 50mb\n")
    await cluster.bootstrap_nodes(*cluster.nodes)


async def test_drain_moves_unreplicated_mounted_shard_between_search_nodes() -> None:
    async with run_real_cluster(count=5, boot=boot_with_search_nodes) as real, manage_cluster(real) as managed:
        await managed.request_engine("PUT", "/cold", {"settings": {"number_of_shards": 2, "number_of_replicas": 0}})
        await managed.index_documents("cold", _DOCUMENTS)
        await managed.request_engine("PUT", "/_snapshot/main", {"type": "fs", "settings": {"location": "main"}})
        await managed.request_engine("PUT", f"/_snapshot/main/first{_WAIT}", {"indices": "cold"})
        await managed.request_engine("DELETE", "/cold")
        await managed.request_engine(
            "POST", f"/_snapshot/main/first/_restore{_WAIT}", {"storage_type": "remote_snapshot"}
        )
        await managed.wait_until_green()
        request = replace(managed.make_upgrade_request("opensearch:2.19.5", Strategy.DRAIN), policy=Policy(canary=True))
        task = await managed.service.upgrade(request)
        canary, second = task.total[:2]

        async def load_task() -> Task:
            await asyncio.sleep(1)
            current = await managed.service.load_task(task.id)
            assert current.status is TaskStatus.RUNNING, current.fail_message
            return current

        async def list_holders() -> set[str]:
            return {copy["node"] for copy in await managed.fetch_shards("cold")}

        assert await list_holders() == {canary, second}
        running = asyncio.create_task(managed.run_tasks())
        try:
            await managed.poll_until(
                load_task, lambda now: now.waits is not None and now.waits.kind is WaitKind.APPROVAL, _NODE_TIMEOUT_S
            )
            assert await list_holders() == {second}
            await managed.service.approve(task.id)
            await managed.poll_until(load_task, lambda now: second in now.completed, _NODE_TIMEOUT_S)
            await managed.service.pause(task.id)
            await running
        finally:
            running.cancel()
        assert (await managed.request_engine("GET", "/cold/_count"))["count"] == _DOCUMENTS
