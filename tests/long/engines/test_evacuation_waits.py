"""Tests on real nodes that an evacuation waits only for copies that the engine is going to move."""

import asyncio
from dataclasses import replace

import pytest

from shardlift.model import Policy, Strategy, SubStep, Task, TaskStatus
from tests.support.engine.blocking_states import build_cluster_settings_request
from tests.support.engine.cluster import LocalEngineCluster, log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster

pytestmark = pytest.mark.timeout(1200)

_TARGET = "opensearch:2.19.5"
_DOCUMENTS = 20
_EVACUATION_TIMEOUT_S = 180
_WAIT = "?wait_for_completion=true"


async def boot_two_search_nodes(cluster: LocalEngineCluster) -> None:
    await cluster.create_nodes()
    search = "node.roles: [cluster_manager, data, search]\nnode.search.cache.size: 50mb"
    for node, settings in zip(cluster.nodes, (search, search, "node.roles: [cluster_manager]"), strict=True):
        with cluster.get_config_path(node).open("a") as yml:
            yml.write(f"\n{settings}\n")
    await cluster.bootstrap_nodes(*cluster.nodes)


async def mount_replicated_index(managed: ManagedCluster, name: str) -> None:
    await managed.request_engine("PUT", f"/{name}", {"settings": {"number_of_shards": 1, "number_of_replicas": 1}})
    await managed.index_documents(name, _DOCUMENTS)
    await managed.request_engine("PUT", "/_snapshot/main", {"type": "fs", "settings": {"location": "main"}})
    await managed.request_engine("PUT", f"/_snapshot/main/first{_WAIT}", {"indices": name})
    await managed.request_engine("DELETE", f"/{name}")
    await managed.request_engine("POST", f"/_snapshot/main/first/_restore{_WAIT}", {"storage_type": "remote_snapshot"})
    await managed.wait_until_green()


async def test_canary_does_not_wait_for_mounted_copy_that_no_other_node_can_hold() -> None:
    """OpenSearch explains a started copy of a mounted index without a decision, as if it were initializing."""
    async with run_real_cluster(boot=boot_two_search_nodes) as real, manage_cluster(real) as managed:
        await mount_replicated_index(managed, "cold")
        request = replace(managed.make_upgrade_request(_TARGET, Strategy.AUTO), policy=Policy(canary=True))
        task = await managed.service.upgrade(request)
        canary = task.total[0]
        assert canary in {copy["node"] for copy in await managed.fetch_shards("cold")}

        async def load_task() -> Task:
            await asyncio.sleep(1)
            current = await managed.service.load_task(task.id)
            assert current.status is TaskStatus.RUNNING, current.fail_message
            log_progress(f"waiting for {current.blocked_by}")
            return current

        running = asyncio.create_task(managed.run_tasks())
        try:
            evacuated = await managed.poll_until(
                load_task,
                lambda now: bool(now.get_node_steps(canary)[SubStep.DATA_MIGRATION].end),
                _EVACUATION_TIMEOUT_S,
            )
            await managed.service.approve(task.id)
            await running
        finally:
            running.cancel()
        assert evacuated.get_node_steps(canary)[SubStep.DATA_MIGRATION].evidence["copies_kept"] == ["cold[0]"]
        task = await managed.service.load_task(task.id)
        assert (task.status, task.execute_times) == (TaskStatus.SUCCESS, 1), task.fail_message
        await managed.wait_until_green()
        assert (await managed.request_engine("GET", "/cold/_count"))["count"] == _DOCUMENTS


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:9.5.3"])
async def test_copy_that_waits_for_recovery_slot_is_explained_as_throttled(reference: str) -> None:
    """The engines report `can_move_to_other_node: no`, and mention the throttling only for each target node."""
    async with run_real_cluster(reference, count=2) as real, manage_cluster(real) as managed:
        await managed.request_engine("PUT", "/books", {"settings": {"number_of_shards": 1, "number_of_replicas": 0}})
        await managed.wait_until_green()
        (copy,) = await real.engine.fetch_shards()
        await managed.request_engine(
            *build_cluster_settings_request(
                cluster__routing__allocation__node_concurrent_recoveries="0",
                cluster__routing__allocation__exclude___name=copy.node,
            )
        )
        assert (await real.engine.explain_allocation(copy)).can_move == "throttled"
