"""Tests on real nodes that an upgrade keeps the copies of each shard, and reports those that it cannot keep."""

import asyncio
import os
import signal
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest

from shardlift.model import Policy, Strategy, SubStep, Task, TaskStatus, Wait, WaitKind
from shardlift.model.wait import ABSENT_NODES, IS_REPLICATED
from tests.support.engine.blocking_states import build_cluster_settings_request
from tests.support.engine.cluster import log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster

pytestmark = pytest.mark.timeout(1800)

_TARGET = "opensearch:3.4.0"
_DOCUMENTS = 2000
_NODE_TIMEOUT_S = 600


async def wait_for(managed: ManagedCluster, task: Task, condition: Callable[[Wait], object]) -> Task:
    def is_met(current: Task) -> bool:
        assert current.status is TaskStatus.RUNNING, current.fail_message
        return current.waits is not None and bool(condition(current.waits))

    current = await managed.poll_until(lambda: managed.service.load_task(task.id), is_met, _NODE_TIMEOUT_S)
    log_progress(f"waiting for {current.blocked_by}")
    return current


async def count_started_copies(managed: ManagedCluster, index: str) -> set[int]:
    shards = await managed.fetch_shards(index)
    return {*Counter(copy["shard"] for copy in shards if copy["state"] in {"STARTED", "RELOCATING"}).values()}


@pytest.mark.parametrize("strategy", [Strategy.AUTO, Strategy.DRAIN], ids=["before the evacuation", "during it"])
async def test_shards_stay_on_old_version_while_old_node_is_down(strategy: Strategy) -> None:
    async with run_real_cluster() as real, manage_cluster(real, recovery_raise_max=1) as managed:
        settings = {"index.number_of_shards": 2, "index.unassigned.node_left.delayed_timeout": "10m"}
        await managed.request_engine("PUT", "/books", {"settings": settings})
        await managed.wait_until_green()
        await managed.index_documents("books", _DOCUMENTS)
        request = replace(managed.make_upgrade_request(_TARGET, strategy), policy=Policy(canary=True))
        task = await managed.service.upgrade(request)
        _, second, third = task.total
        victim = next(node for node in real.nodes if node.name == third)

        async def kill_victim() -> None:
            os.kill((await real.driver.find_process(victim)).pid, signal.SIGKILL)

        running = asyncio.create_task(managed.run_tasks())
        await wait_for(managed, task, lambda wait: wait.kind is WaitKind.APPROVAL)
        await managed.request_engine(*build_cluster_settings_request(indices__recovery__max_bytes_per_sec="10kb"))
        if strategy is Strategy.DRAIN:
            await managed.service.approve(task.id)
            await wait_for(managed, task, lambda wait: "in progress" in wait.reason)
            assert "RELOCATING" in {copy["state"] for copy in await managed.fetch_shards("books")}
            await kill_victim()
        else:
            await managed.service.approve(task.id)
            await managed.service.pause(task.id)
            await running
            assert (await managed.service.load_task(task.id)).completed == task.total[:1]
            await kill_victim()
            await managed.poll_until(real.engine.fetch_members, lambda members: third not in members)
            await managed.service.resume(task.id)
            running = asyncio.create_task(managed.run_tasks())
        await wait_for(managed, task, lambda wait: wait.evidence.get(ABSENT_NODES) == [third])
        await managed.request_engine(*build_cluster_settings_request(indices__recovery__max_bytes_per_sec=None))
        await asyncio.sleep(10)  # a move that was still running would finish now
        assert {(copy["state"], copy["node"]) for copy in await managed.fetch_shards("books")} == {
            ("STARTED", second),
            ("UNASSIGNED", None),
        }

        await real.start_node(victim)
        await managed.poll_until(
            lambda: managed.service.load_task(task.id),
            lambda now: now.get_node_steps(second)[SubStep.NODE_SHUTDOWN].begin or now.status is not TaskStatus.RUNNING,
            _NODE_TIMEOUT_S,
        )
        assert [copy["state"] for copy in await managed.fetch_shards("books") if copy["node"] == third] == [
            "STARTED"
        ] * 2
        await running
        task = await managed.service.load_task(task.id)
        assert (task.status, task.execute_times) == (TaskStatus.SUCCESS, 1), task.fail_message
        assert await count_started_copies(managed, "books") == {2}
        await managed.request_engine("POST", "/books/_refresh")
        assert (await managed.request_engine("GET", "/books/_count"))["count"] == _DOCUMENTS


async def test_canary_that_removes_auto_expanded_replica_is_reported() -> None:
    async with run_real_cluster() as real, manage_cluster(real) as managed:
        request = replace(managed.make_upgrade_request(_TARGET, Strategy.AUTO), policy=Policy(canary=True))
        *_, outsider = (await managed.service.check(request)).plan.nodes  # the master, which cannot be the canary
        expanding = {"index.auto_expand_replicas": "0-1"}
        await managed.request_engine("PUT", "/anywhere", {"settings": expanding})
        two_nodes = {**expanding, "index.routing.allocation.exclude._name": outsider.name}
        await managed.request_engine("PUT", "/pair", {"settings": two_nodes})
        await managed.wait_until_green()
        assert await count_started_copies(managed, "pair") == {2}
        findings = (await managed.service.check(request)).findings
        assert [finding.subject for finding in findings if finding.rule == "canary_keeps_replicas"] == ["pair"]

        task = await managed.service.upgrade(request)
        running = asyncio.create_task(managed.run_tasks())
        task = await wait_for(managed, task, lambda wait: wait.kind is WaitKind.APPROVAL and "copy" in wait.reason)
        assert (await managed.request_engine("GET", "/_cluster/health"))["status"] == "green"
        assert [await count_started_copies(managed, index) for index in ("pair", "anywhere")] == [{1}, {2}]
        assert task.waits.reason.endswith("only one copy of a shard: pair")
        assert IS_REPLICATED not in task.waits.evidence
        assert "removed 1 copy" in task.get_node_steps(task.total[0])[SubStep.DATA_MIGRATION].desc
        await managed.service.abort(task.id)
        await running
        await managed.wait_until_green()
        assert await count_started_copies(managed, "pair") == {2}
