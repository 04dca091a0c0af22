"""Tests that the probe detects lost, duplicated and modified documents."""

import asyncio
import socket

import pytest

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.probe import Probe, Rates, RequestStats
from shardlift.demo.verification import WriteVerification, verify_probe_writes
from shardlift.errors import EngineError
from tests.support.clusters.fake_cluster import DocumentFaults, FakeDocumentCluster
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

pytestmark = pytest.mark.slow

RATES = Rates(writes=300, searches=100)
# How long the client retries a request. Requests that must succeed get more time, because the machine may be busy.
LONG_DEADLINE_S, SHORT_DEADLINE_S = 20.0, 1.0


async def run_and_verify_probe(
    cluster: FakeDocumentCluster, *, deadline_s: float = LONG_DEADLINE_S
) -> tuple[Probe, WriteVerification]:
    """Run the probe until the cluster has received enough writes, then verify the documents."""
    async with ClusterClient(cluster.urls, timeout_s=5, deadline_s=deadline_s) as client:
        probe = await run_probe(client, cluster)
        return probe, await verify_probe_writes(client, cluster.urls, probe)


async def run_probe(client: ClusterClient, cluster: FakeDocumentCluster) -> Probe:
    probe = Probe(client, ["a", "b"], RATES)
    stop = asyncio.Event()
    running = asyncio.create_task(probe.run(stop))
    assert await asyncio.to_thread(cluster.reached.wait, 30)
    stop.set()
    async with asyncio.timeout(30):
        await running
    return probe


async def test_probe_reports_no_loss_on_healthy_cluster():
    with FakeDocumentCluster() as cluster:
        probe, result = await run_and_verify_probe(cluster)
    assert result.is_successful
    assert result.found == result.acknowledged == probe.writes.sent == len(cluster.docs)
    assert probe.writes.failed == probe.writes.first_try_failed == probe.searches.failed == 0
    assert probe.searches.succeeded == probe.searches.sent > 0
    assert probe.writes.get_latency_s(0.99) >= probe.writes.get_latency_s(0.5) > 0
    assert probe.writes.longest_gap_s > 0


async def test_probe_reports_lost_writes():
    with FakeDocumentCluster(faults=DocumentFaults(lose_every=7)) as cluster:
        probe, result = await run_and_verify_probe(cluster)
        stored = {doc_id for _, doc_id in cluster.docs}
    assert not result.is_successful
    assert len(result.lost) == probe.writes.sent // 7
    assert not stored & set(result.lost)
    assert result.found == result.acknowledged - len(result.lost)


async def test_probe_counts_duplicate_documents():
    with FakeDocumentCluster(faults=DocumentFaults(double_every=10)) as cluster:
        probe, result = await run_and_verify_probe(cluster)
    assert not result.is_successful
    assert result.surplus == probe.writes.sent // 10


async def test_modified_document_counts_as_lost():
    with FakeDocumentCluster(faults=DocumentFaults(alter_every=9)) as cluster:
        probe, result = await run_and_verify_probe(cluster)
    assert len(result.lost) == probe.writes.sent // 9


async def test_writes_rejected_by_one_node_succeed_on_retry():
    with FakeDocumentCluster(faults=DocumentFaults(refuse_writes=frozenset({1}))) as cluster:
        probe, result = await run_and_verify_probe(cluster)
    assert result.is_successful
    assert probe.writes.failed == 0
    assert probe.writes.first_try_failed > 0
    assert "500" in probe.writes.errors[0]


async def test_write_with_lost_response_is_counted_once():
    with FakeDocumentCluster(faults=DocumentFaults(apply_then_hang_up=frozenset({0}))) as cluster:
        probe, result = await run_and_verify_probe(cluster)
    assert result.is_successful
    assert probe.writes.failed == 0
    assert probe.writes.first_try_failed > 0


async def test_client_does_not_silently_retry_request():
    with FakeDocumentCluster(faults=DocumentFaults(apply_then_hang_up=frozenset({0}))) as cluster:
        async with ClusterClient(cluster.urls) as client:
            outcome = await client.send_to_node(
                cluster.urls[0], ClientRequest("PUT", "/a/_doc/1?op_type=create", b"{}")
            )
    assert (outcome.status, outcome.unsent) == (0, False)
    assert cluster.puts == 1


async def test_writes_rejected_by_all_nodes_do_not_count_as_lost():
    with FakeDocumentCluster(faults=DocumentFaults(refuse_writes=frozenset({0, 1, 2}))) as cluster:
        probe, result = await run_and_verify_probe(cluster, deadline_s=SHORT_DEADLINE_S)
    assert probe.writes.failed == probe.writes.sent
    assert probe.writes.longest_gap_s > 0
    assert result.acknowledged == 0
    assert result.is_successful


async def test_partial_search_result_counts_as_failure():
    with FakeDocumentCluster(faults=DocumentFaults(partial_searches=frozenset({0, 1, 2}))) as cluster:
        probe, _ = await run_and_verify_probe(cluster, deadline_s=SHORT_DEADLINE_S)
    assert probe.searches.failed == probe.searches.sent > 0


async def test_unreadable_node_raises_error_instead_of_reporting_loss(wording):
    with FakeDocumentCluster() as cluster:
        async with ClusterClient(cluster.urls, timeout_s=5, deadline_s=SHORT_DEADLINE_S) as client:
            probe = await run_probe(client, cluster)
            cluster.faults = DocumentFaults(hang_up=frozenset({2}))
            with pytest.raises(EngineError) as raised:
                await verify_probe_writes(client, cluster.urls, probe)
            problem, _, _client_error = raised.value.message.partition(": ")
            assert problem == wording


async def test_probe_counts_refused_connections_separately():
    with FakeDocumentCluster() as cluster, FakeDocumentCluster(nodes=1) as gone:
        dead = gone.urls
        gone.__exit__()
        async with ClusterClient([*dead, *cluster.urls], deadline_s=LONG_DEADLINE_S) as client:
            probe = await run_probe(client, cluster)
    assert probe.writes.connections_refused > 0
    assert probe.writes.first_try_failed == probe.writes.failed == 0


async def test_client_does_not_retry_on_conflict():
    with FakeDocumentCluster() as cluster:
        async with ClusterClient(cluster.urls) as client:
            call = ClientRequest("PUT", "/a/_doc/1?op_type=create", b"{}")
            assert (await client.send_request(call)).ok
            repeated = await client.send_request(call)
    assert repeated.status == 409
    assert len(repeated.errors) == 1


def test_longest_gap_includes_time_before_first_success():
    stats = RequestStats()
    stats.start_timer(10.0)
    stats.record_gap(12.5)
    stats.record_gap(13.0)
    assert stats.longest_gap_s == 2.5


async def test_request_fails_over_to_next_node_after_timeout() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as unresponsive,
        serve_cluster(RestCluster([RestNode("data-1")])) as url,
    ):
        urls = [f"http://127.0.0.1:{unresponsive.getsockname()[1]}", url]
        async with ClusterClient(urls, timeout_s=2, deadline_s=0.1) as client:
            outcome = await client.send_request(ClientRequest("GET", "/_cluster/health"))
    assert outcome.ok, outcome
