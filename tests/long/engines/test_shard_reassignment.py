"""Tests of shard reassignment and unexpected cluster changes during manual tasks on three real nodes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

import pytest

from shardlift.backends.real import RealBackend
from shardlift.config.settings import Settings
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Access, Move, Node, Policy, Strategy, Task, TaskStatus
from shardlift.model.requests import RestartRequest, UpgradeRequest
from shardlift.service.startup import open_service
from shardlift.timing.clock import SystemClock
from tests.support.engine.blocking_states import (
    ALLOCATION,
    PIN,
    build_cluster_settings_request,
    build_create_index_request,
    build_index_settings_request,
)
from tests.support.engine.cluster import log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, extract_remedy_request, manage_cluster
from tests.support.remedies.remedy_parser import extract_shell_commands

pytestmark = pytest.mark.timeout(1800)

_TARGET = "opensearch:2.19.5"
_LIMIT = "index.routing.allocation.total_shards_per_node"
_DOCUMENTS = 60
_WAIT_TIMEOUT_S = 400


@dataclass
class ManuallyOperatedCluster:
    """An adopted cluster on whose hosts the test performs the operator's manual steps."""

    managed: ManagedCluster
    cluster_id: str

    def get_node(self, name: str) -> Node:
        return next(node for node in self.managed.real.nodes if node.name == name)

    @asynccontextmanager
    async def run_in_background(self) -> AsyncIterator[asyncio.Task[None]]:
        driving = asyncio.create_task(self.managed.run_tasks())
        try:
            yield driving
        finally:
            driving.cancel()
            with suppress(asyncio.CancelledError):
                await driving

    async def wait_for_message(self, task: Task, *words: str) -> str:
        """Wait until the running task's status message contains all the given phrases, and return the message."""
        last = ""
        async with asyncio.timeout(_WAIT_TIMEOUT_S):
            while True:
                now = await self.managed.service.load_task(task.id)
                assert now.status is TaskStatus.RUNNING, now.fail_message
                if (message := now.blocked_by or "") != last:
                    log_progress(f"waiting for {(last := message)}")
                if all(word in message for word in words):
                    return message
                await asyncio.sleep(0.1)

    async def stop_node(self, task: Task, name: str) -> None:
        await self.wait_for_message(task, f"you: on {name}")
        await self.managed.real.stop_node(self.get_node(name))
        await self.wait_for_message(task, f"{name} to rejoin running")

    async def count_documents(self, index: str) -> int:
        await self.managed.request_engine("POST", f"/{index}/_refresh")
        return int((await self.managed.request_engine("GET", f"/{index}/_count"))["count"])


@asynccontextmanager
async def open_adopted_cluster() -> AsyncIterator[ManuallyOperatedCluster]:
    async with run_real_cluster() as real, manage_cluster(real) as owned:
        settings = Settings(home=real.home / "adopting")
        backend = RealBackend(ImageCatalog(real.images), settings)
        async with open_service(settings, backend=backend, clock=SystemClock(), role="test") as service:
            project_id = (await service.create_project("prod")).project_id
            known = await service.adoption.adopt(project_id, "prod", Access((real.nodes[0].url,)))
            yield ManuallyOperatedCluster(replace(owned, service=service), known.cluster.id)


async def test_shards_are_reassigned_after_manual_restarts() -> None:
    async with open_adopted_cluster() as cluster:
        managed = cluster.managed
        await managed.request_engine(*build_create_index_request("books", shards=3, replicas=1))
        await managed.index_documents("books", _DOCUMENTS)
        await verify_allocation_settings_block_restart(cluster)
        await verify_restart_with_concurrent_changes(cluster)
        await verify_changed_address_remedy(cluster)
        await verify_canary_leaves_replicas_unassigned(cluster)
        assert await cluster.count_documents("books") == _DOCUMENTS


async def verify_allocation_settings_block_restart(cluster: ManuallyOperatedCluster) -> None:
    managed, restart = cluster.managed, RestartRequest(cluster.cluster_id, policy=Policy(by_hand=True))
    for cause in (
        build_cluster_settings_request(**{f"{ALLOCATION}.include._ip": "192.0.2.1"}),
        build_cluster_settings_request(**{f"{ALLOCATION}.total_shards_per_node": 1}),
        build_index_settings_request("books", {PIN: managed.real.nodes[2].name}),
    ):
        await managed.request_engine(*cause)
        await managed.wait_until_green()
        (finding,) = (await managed.service.check_move(restart)).blocking
        log_progress(str(finding))
        assert finding.rule == "copies_can_return"
        await managed.request_engine(*extract_remedy_request(finding.remedy))
        await managed.wait_until_green()
        assert (await managed.service.check_move(restart)).blocking == ()


async def verify_restart_with_concurrent_changes(cluster: ManuallyOperatedCluster) -> None:
    managed, real = cluster.managed, cluster.managed.real
    task = await managed.service.start_move(RestartRequest(cluster.cluster_id, policy=Policy(by_hand=True)))
    first, *others = task.total
    async with cluster.run_in_background() as driving:
        await verify_unreplicated_index_is_evacuated(cluster, task, first)
        await cluster.stop_node(task, first)
        await managed.request_engine(*build_index_settings_request("books", {PIN: others[0]}))
        address = await start_at_new_address(cluster, cluster.get_node(first))
        message = await cluster.wait_for_message(task, "remain unassigned", "remedy:", "PUT ")
        assert f"on {first}, the engine reports: node does not match index setting [index.routing" in message
        assert f"the setting is {PIN}" in message
        await managed.request_engine(*extract_remedy_request(message.partition("remedy:")[2]))
        for name in others:
            await cluster.stop_node(task, name)
            await real.driver.start(cluster.get_node(name))
        await driving
    done = await managed.service.load_task(task.id)
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (await managed.service.load_cluster(cluster.cluster_id)).get_node(first).address == address
    await managed.wait_until_green()
    assert await cluster.count_documents("alerts") == _DOCUMENTS
    await managed.request_engine("DELETE", "/alerts")


async def verify_unreplicated_index_is_evacuated(cluster: ManuallyOperatedCluster, task: Task, name: str) -> None:
    """Verify that a new index without replicas moves off the node before the node stops.

    The index is initially pinned to the node, so that the test can observe the task waiting.
    """
    managed = cluster.managed
    await cluster.wait_for_message(task, f"you: on {name}")
    await managed.request_engine(*build_create_index_request("alerts", shards=2, **{PIN: name}))
    await managed.index_documents("alerts", _DOCUMENTS)
    message = await cluster.wait_for_message(task, f"do not stop {name} yet", "alerts[0], alerts[1]", PIN)
    await managed.request_engine(*extract_remedy_request(message.partition("remedy:")[2]))
    await cluster.wait_for_message(task, f"you: on {name}")
    assert name not in {copy["node"] for copy in await managed.fetch_shards("alerts")}


async def start_at_new_address(cluster: ManuallyOperatedCluster, node: Node) -> str:
    """Start the node on an unused IP address, and return that address."""
    real = cluster.managed.real
    adopted = await cluster.managed.service.load_cluster(cluster.cluster_id)  # this node may have moved before
    used = frozenset(member.address for member in (*real.nodes, *adopted.nodes))
    ((address, _, _),) = await real.driver.allocate_endpoints(1, used)
    lines = real.get_config_path(node).read_text("utf-8").splitlines(keepends=True)
    changed = (f"network.host: {address}\n" if line.startswith("network.host") else line for line in lines)
    real.get_config_path(node).write_text("".join(changed), "utf-8")
    await real.driver.start(node)
    return address


async def verify_changed_address_remedy(cluster: ManuallyOperatedCluster) -> None:
    """Verify that a task fails if another node's address has changed, and succeeds after a new adoption and a retry."""
    managed, (first, moved, _) = cluster.managed, cluster.managed.real.nodes
    task = await managed.service.start_move(
        RestartRequest(cluster.cluster_id, "node", first.name, Policy(by_hand=True))
    )
    await managed.real.stop_node(moved)
    address = await start_at_new_address(cluster, moved)
    await managed.poll_until(
        lambda: managed.request_engine("GET", "/_cat/nodes?format=json&h=ip"), lambda nodes: {"ip": address} in nodes
    )
    await managed.wait_until_green()
    async with asyncio.timeout(_WAIT_TIMEOUT_S):
        await managed.run_tasks()
    failed = await managed.service.load_task(task.id)
    (adopt,) = extract_shell_commands(failed.get_node_steps(first.name)[6].desc)[:1]
    *args, name, url = adopt.split()
    assert args == ["shardlift", "cluster", "adopt"]
    await managed.service.adoption.adopt(failed.project_id, name, Access((url,)))
    await managed.service.retry(task.id)
    async with cluster.run_in_background() as driving:
        await cluster.stop_node(task, first.name)
        await managed.real.driver.start(first)
        await driving
    assert (await managed.service.load_task(task.id)).status is TaskStatus.SUCCESS


async def verify_canary_leaves_replicas_unassigned(cluster: ManuallyOperatedCluster) -> None:
    managed, real = cluster.managed, cluster.managed.real
    await managed.request_engine(
        *build_create_index_request("segments", replicas=1, index__replication__type="SEGMENT")
    )
    await managed.request_engine(*build_index_settings_request("books", {_LIMIT: 2}))
    await managed.wait_until_green()
    image = ImageCatalog(real.images).find(_TARGET)
    await real.driver.prepare_image(image)
    upgrade = UpgradeRequest(
        cluster.cluster_id, _TARGET, Strategy.AUTO, policy=Policy(by_hand=True, canary=True), snapshot=False
    )
    (warning,) = (
        finding for finding in (await managed.service.check(upgrade)).findings if finding.rule == "drain_can_end"
    )
    log_progress(str(warning))
    assert "replicas stay unassigned until you approve the canary" in warning.reason
    assert len(warning.subject.split(", ")) == 2, "it lists both replicas"
    task = await managed.service.upgrade(upgrade)
    canary = cluster.get_node(task.total[0])
    async with cluster.run_in_background() as driving:
        await cluster.stop_node(task, canary.name)
        await real.driver.switch_image(canary, image, task_id="person", fresh_data=False)
        await real.driver.start(canary)
        message = await cluster.wait_for_message(
            task, "approval", "2 replicas are unassigned", "only one copy of a shard: books"
        )
        unassigned = [copy for copy in await managed.fetch_shards("books") if copy["state"] == "UNASSIGNED"]
        assert [f"books[{copy['shard']}]" in message for copy in unassigned] == [True, True]
        await assert_only_exclusion_blocks_primary(managed, canary.name)
        await managed.request_engine(*extract_remedy_request(warning.remedy))
        await managed.poll_until(
            lambda: managed.fetch_shards("books"), lambda copies: {copy["state"] for copy in copies} == {"STARTED"}
        )
        assert canary.name not in {copy["node"] for copy in await managed.fetch_shards("books")}
        # An abort alone would reject the canary, and wait for the operator to revert it.
        for control in (managed.service.pause, managed.service.approve, managed.service.abort):
            await control(task.id)
        await driving


async def assert_only_exclusion_blocks_primary(managed: ManagedCluster, canary: str) -> None:
    """Assert that only the exclusion keeps a segment replication primary off the canary.

    The engine's version check allows the move, although the replica is on an older node.
    """
    (primary,) = (copy["node"] for copy in await managed.fetch_shards("segments") if copy["prirep"] == "p")
    (verdict,) = await managed.real.engine.validate_moves((Move("segments", 0, primary, canary),))
    assert {decision.decider for decision in verdict.decisions if decision.verdict == "NO"} == {"filter"}
