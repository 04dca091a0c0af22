"""Tests of the REST engine client against real nodes."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection

import httpx
import pytest

from shardlift.engine.rest import RestEngine
from shardlift.errors import EngineError
from shardlift.model import CopyState, EngineKind, Health, Observation, ObservedNode, RetentionLease, ShardCopy, Version
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster

_DOCS = 200
_SIZE_REFRESH_INTERVAL_S = 10.0


async def _create_test_indices(cluster: LocalEngineCluster) -> None:
    async with httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=60) as client:

        async def send(method: str, path: str, body: dict | None = None) -> None:
            (await client.request(method, path, json=body)).raise_for_status()

        settings = {"number_of_shards": 2, "number_of_replicas": 1}
        await send("PUT", "/books", {"settings": settings})
        await send("PUT", "/.dotted", {"settings": settings})
        await send("PUT", "/shut", {"settings": settings})
        # An exclusion cannot move this index.
        pinned = {"number_of_replicas": 0, "index.routing.allocation.require.zone": cluster.nodes[0].zone}
        await send("PUT", "/pinned", {"settings": pinned})
        await asyncio.gather(*(send("PUT", f"/books/_doc/{at}", {"n": at}) for at in range(_DOCS)))
        await send("POST", "/books/_refresh")
        await cluster.engine.fetch_health(wait_status=Health.GREEN, timeout_s=60)
        await send("POST", "/shut/_close")
    await cluster.engine.fetch_health(wait_stable=True, wait_status=Health.GREEN, timeout_s=60)


async def test_rest_client_operations_work_on_opensearch() -> None:
    async with run_real_cluster("opensearch:2.19.4") as cluster:
        await _create_test_indices(cluster)
        await _verify_observation(cluster)
        await _verify_retention_leases(cluster)
        await _verify_settings_round_trip(cluster)
        await _verify_allocation_explanation(cluster)
        await _verify_master_handover(cluster)
        await _verify_restart_detection(cluster)


async def _verify_observation(cluster: LocalEngineCluster) -> None:
    observation = await cluster.engine.observe(backups=True)
    assert observation.health.status is Health.GREEN
    assert observation.health.is_stable
    assert [node.name for node in observation.nodes] == ["test-1", "test-2", "test-3"]
    assert observation.elected_master in {node.name for node in cluster.nodes}
    for node in observation.nodes:
        _assert_node_fields_present(node, Version(2, 19, 4))
    indices = {index.name: index for index in observation.indices}
    assert {"books", ".dotted", "shut", "pinned"} <= set(indices)
    assert indices["shut"].closed
    assert indices["books"].created_on == Version(2, 19, 4)
    assert indices["books"].created_by is EngineKind.OPENSEARCH
    books = [copy for copy in observation.shards if copy.index == "books"]
    assert len(books) == 4
    # The engine refreshes sizes every 10 s, so a size can be stale.
    assert [copy for copy in books if copy.state is not CopyState.STARTED or copy.size_bytes is None] == []
    assert {copy.node for copy in observation.shards} <= {node.name for node in cluster.nodes}
    assert [copy.node for copy in observation.shards if copy.index == "pinned"] == ["test-1"]
    assert observation.voting is not None
    assert observation.voting.config_ids == {node.id for node in observation.nodes}
    _assert_cluster_fields_present(observation)


def _assert_cluster_fields_present(observation: Observation) -> None:
    """Assert that the observation has the remaining data that rules need.

    None means that the engine rejected a call.
    """
    assert (observation.running_snapshots, observation.snapshotted_indices, observation.backups) == (0, frozenset(), {})
    assert (observation.running_operations, observation.dangling, observation.shutdown_nodes) == ((), (), frozenset())
    assert observation.settings.get_effective_value("cluster.routing.allocation.disk.watermark.low")
    assert observation.settings.get_effective_value("cluster.max_shards_per_node") == "1000"
    assert all(node.rejected_total is not None and node.search_time_ms is not None for node in observation.nodes)
    assert all(node.write_total is not None for node in observation.nodes)


def _assert_node_fields_present(node: ObservedNode, version: Version) -> None:
    assert (node.engine, node.version) == (EngineKind.OPENSEARCH, version)
    assert node.is_data_node
    assert node.is_master_eligible
    assert node.attributes["zone"] in {"a", "b", "c"}
    assert node.disk_total_bytes
    assert node.disk_available_bytes
    assert node.heap_used_percent is not None
    assert node.processors
    assert (node.search_queue, node.write_queue) == (0, 0)


async def _wait_for_shard_sizes(
    cluster: LocalEngineCluster, node: str, held: Collection[tuple[str, int]]
) -> dict[tuple[str, int], RetentionLease]:
    """Return the node's copies once the engine has measured their sizes, which it does every 10 s."""
    deadline_s = time.monotonic() + 2 * _SIZE_REFRESH_INTERVAL_S
    while True:
        leases = {(entry.index, entry.shard): entry for entry in await cluster.engine.fetch_retention_leases(node)}
        if all(group in leases and leases[group].bytes for group in held) or time.monotonic() > deadline_s:
            return leases
        await asyncio.sleep(0.5)


async def _verify_retention_leases(cluster: LocalEngineCluster) -> None:
    """Verify the reported number of operations that each copy lags behind. Exact values depend on engine timers."""
    for node in cluster.nodes:
        shard_groups = {
            copy.group
            for copy in await cluster.engine.fetch_shards()
            if copy.node == node.name and copy.index == "books"
        }
        leases = await _wait_for_shard_sizes(cluster, node.name, shard_groups)
        assert shard_groups <= set(leases)
        assert not {index for index, _ in leases} & {"pinned"}, "an index without replicas has no leases"
        for group in shard_groups:
            assert leases[group].docs > 0
            assert 0 <= leases[group].retained_operations <= leases[group].docs
            assert leases[group].bytes > 0
            assert -1 < leases[group].age_s < 3600
    assert await cluster.engine.fetch_retention_leases("nobody") == ()


async def _verify_settings_round_trip(cluster: LocalEngineCluster) -> None:
    key, engine = "cluster.routing.allocation.exclude._id", cluster.engine
    node = (await engine.fetch_nodes())[0]
    await engine.put_setting("transient", key, f"{node.id},not-a-node")
    assert (await engine.fetch_settings()).transient == {key: f"{node.id},not-a-node"}
    await engine.put_setting("transient", key, None)
    assert (await engine.fetch_settings()).get_effective_value(key) is None
    with pytest.raises(EngineError, match=r"no\.such\.setting") as refused:
        await engine.put_setting("persistent", "no.such.setting", "1")
    assert refused.value.status == 400
    await engine.fetch_health(wait_stable=True, timeout_s=60)


async def _verify_allocation_explanation(cluster: LocalEngineCluster) -> None:
    engine = cluster.engine
    before = {recovery.key for recovery in await engine.fetch_recoveries()}
    leaving = {copy.group for copy in await engine.fetch_shards() if copy.node == "test-1" and copy.index != "pinned"}
    assert leaving
    await engine.put_setting("transient", "cluster.routing.allocation.exclude._name", "test-1")
    stable = await engine.fetch_health(wait_stable=True, timeout_s=60)
    assert not stable.timed_out
    remaining = [copy for copy in await engine.fetch_shards() if copy.node == "test-1"]
    assert [copy.index for copy in remaining] == ["pinned"]
    explanation = await engine.explain_allocation(remaining[0])
    assert explanation.can_move == "no"
    assert {(decision.decider, decision.verdict, decision.node) for decision in explanation.decisions} >= {
        ("filter", "NO", "test-1"),
        ("filter", "NO", "test-2"),
    }
    moved = [recovery for recovery in await engine.fetch_recoveries() if recovery.key not in before]
    assert {(recovery.index, recovery.shard) for recovery in moved} == leaving
    assert all(recovery.done and recovery.bytes > 0 and recovery.target != "test-1" for recovery in moved)
    await engine.put_setting("transient", "cluster.routing.allocation.exclude._name", None)
    await engine.fetch_health(wait_stable=True, timeout_s=60)


async def _verify_master_handover(cluster: LocalEngineCluster) -> None:
    engine = cluster.engine
    before = await engine.fetch_elected_master()
    assert before is not None
    assert await engine.exclude_from_voting(before)
    voting = await engine.fetch_voting_config()
    assert voting is not None
    assert voting.excluded_names == {before}
    after = await _wait_for_new_master(before, engine)
    await engine.clear_voting_exclusions()
    voting = await engine.fetch_voting_config()
    assert voting is not None
    assert voting.excluded_names == frozenset()
    assert await engine.fetch_elected_master() == after


async def _verify_restart_detection(cluster: LocalEngineCluster) -> None:
    """Verify that the client fails over when the first node stops, and sees a new ephemeral ID when it rejoins."""
    engine, node = cluster.engine, cluster.nodes[0]
    old = next(member for member in await engine.fetch_nodes() if member.name == node.name)
    await engine.flush()
    assert await engine.count_in_flight_requests(node.name) == 0
    await cluster.stop_node(node)
    assert not await engine.is_reachable(node.name)
    assert await engine.count_in_flight_requests(node.name) is None
    assert node.name not in {member.name for member in await engine.fetch_nodes()}
    gone = await _wait_for_unassigned_shards(engine)
    assert {copy.unassigned_reason for copy in gone} == {"NODE_LEFT"}
    assert (await engine.explain_allocation(next(copy for copy in gone if not copy.primary))).can_move
    late = await engine.fetch_health(wait_status=Health.GREEN, timeout_s=0.2)
    assert late.timed_out
    await cluster.start_node(node)
    new = next(member for member in await engine.fetch_nodes() if member.name == node.name)
    assert (new.id, new.ephemeral_id != old.ephemeral_id) == (old.id, True)


async def _wait_for_new_master(before: str, engine: RestEngine) -> str:
    """Wait for a new master and return its name. The old master steps down shortly after its exclusion."""

    async def fetch_new_master() -> str | None:
        now = await engine.fetch_elected_master()
        return now if now != before else None

    return await _poll_until_truthy(fetch_new_master)


async def _wait_for_unassigned_shards(engine: RestEngine) -> list[ShardCopy]:
    """Return the unassigned copies once the master has noticed the missing node."""

    async def fetch_unassigned_shards() -> list[ShardCopy]:
        return [copy for copy in await engine.fetch_shards() if copy.state is CopyState.UNASSIGNED]

    return await _poll_until_truthy(fetch_unassigned_shards)


async def _poll_until_truthy[T](read: Callable[[], Awaitable[T | None]]) -> T:
    """Call `read` with exponential backoff until it returns a truthy value, and return that value."""
    pause_s = 0.05
    async with asyncio.timeout(60):
        while True:
            if result := await read():
                return result
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, 1)


async def test_shardlift_can_observe_last_open_source_elasticsearch() -> None:
    """`unit/engine/test_recorded_responses.py` covers the other releases."""
    async with run_real_cluster("elasticsearch:7.10.2", count=1) as cluster:
        engine = cluster.engine
        observation = await engine.observe(backups=True)
        assert observation.nodes[0].version == cluster.image.version
        assert observation.nodes[0].engine is cluster.image.engine
        assert observation.elected_master == "test-1"
        assert observation.voting is not None
        _assert_cluster_fields_present(observation)
        await engine.flush()
        await engine.clear_voting_exclusions()
        assert await engine.fetch_recoveries() == ()
        assert await engine.fetch_retention_leases("test-1") == ()
        assert await engine.count_in_flight_requests("test-1") == 0
        assert isinstance(engine, RestEngine)
