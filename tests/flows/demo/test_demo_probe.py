"""Tests that the probe detects lost, duplicated and modified documents."""

from __future__ import annotations

import asyncio
import socket

import pytest

from shardlift.demo.client import Call, ClusterClient
from shardlift.demo.probe import Probe, Rates, Tally
from shardlift.demo.verify import Verified, verify_probe
from shardlift.errors import EngineError
from tests.support.clusters.fake_cluster import FakeCluster, Faults
from tests.support.clusters.rest_cluster import Member, RestCluster, serving

RATES = Rates(writes=300, searches=100)
# How long the client retries a request. Requests that must succeed get more time, because the machine may be busy.
PATIENT_S, BRIEF_S = 20.0, 1.0


async def probed(cluster: FakeCluster, *, deadline_s: float = PATIENT_S) -> tuple[Probe, Verified]:
    """Run the probe until the cluster has received enough writes, then verify the documents."""
    async with ClusterClient(cluster.urls, timeout_s=5, deadline_s=deadline_s) as client:
        probe = await run_probe(client, cluster)
        return probe, await verify_probe(client, cluster.urls, probe)


async def run_probe(client: ClusterClient, cluster: FakeCluster) -> Probe:
    probe = Probe(client, ["a", "b"], RATES)
    stop = asyncio.Event()
    running = asyncio.create_task(probe.run(stop))
    assert await asyncio.to_thread(cluster.reached.wait, 30)
    stop.set()
    async with asyncio.timeout(30):
        await running
    return probe


async def test_a_good_cluster_loses_nothing():
    with FakeCluster() as cluster:
        probe, seen = await probed(cluster)
    assert seen.good
    assert seen.found == seen.acknowledged == probe.writes.sent == len(cluster.docs)
    assert probe.writes.failed == probe.writes.first_try_failed == probe.searches.failed == 0
    assert probe.searches.good == probe.searches.sent > 0
    assert probe.writes.latency_s(0.99) >= probe.writes.latency_s(0.5) > 0
    assert probe.writes.longest_gap_s > 0


async def test_the_probe_names_lost_writes():
    with FakeCluster(faults=Faults(lose_every=7)) as cluster:
        probe, seen = await probed(cluster)
        stored = {doc_id for _, doc_id in cluster.docs}
    assert not seen.good
    assert len(seen.lost) == probe.writes.sent // 7
    assert not stored & set(seen.lost)
    assert seen.found == seen.acknowledged - len(seen.lost)


async def test_the_probe_counts_doubled_documents():
    with FakeCluster(faults=Faults(double_every=10)) as cluster:
        probe, seen = await probed(cluster)
    assert not seen.good
    assert seen.surplus == probe.writes.sent // 10


async def test_changed_content_counts_as_lost():
    with FakeCluster(faults=Faults(alter_every=9)) as cluster:
        probe, seen = await probed(cluster)
    assert len(seen.lost) == probe.writes.sent // 9


async def test_a_refusing_node_costs_only_first_attempts():
    with FakeCluster(faults=Faults(refuse_writes=frozenset({1}))) as cluster:
        probe, seen = await probed(cluster)
    assert seen.good
    assert probe.writes.failed == 0
    assert probe.writes.first_try_failed > 0
    assert "500" in probe.writes.errors[0]


async def test_a_write_without_an_answer_counts_once():
    with FakeCluster(faults=Faults(apply_then_hang_up=frozenset({0}))) as cluster:
        probe, seen = await probed(cluster)
    assert seen.good
    assert probe.writes.failed == 0
    assert probe.writes.first_try_failed > 0


async def test_the_client_repeats_nothing_in_silence():
    with FakeCluster(faults=Faults(apply_then_hang_up=frozenset({0}))) as cluster:
        async with ClusterClient(cluster.urls) as client:
            outcome = await client.ask(cluster.urls[0], Call("PUT", "/a/_doc/1?op_type=create", b"{}"))
    assert (outcome.status, outcome.unsent) == (0, False)
    assert cluster.puts == 1


async def test_writes_that_every_node_refuses_are_not_lost():
    with FakeCluster(faults=Faults(refuse_writes=frozenset({0, 1, 2}))) as cluster:
        probe, seen = await probed(cluster, deadline_s=BRIEF_S)
    assert probe.writes.failed == probe.writes.sent
    assert probe.writes.longest_gap_s > 0
    assert seen.acknowledged == 0
    assert seen.good


async def test_a_search_that_misses_a_shard_fails():
    with FakeCluster(faults=Faults(partial_searches=frozenset({0, 1, 2}))) as cluster:
        probe, _ = await probed(cluster, deadline_s=BRIEF_S)
    assert probe.searches.failed == probe.searches.sent > 0


async def test_an_unreadable_node_is_an_error_and_no_loss():
    with FakeCluster() as cluster:
        async with ClusterClient(cluster.urls, timeout_s=5, deadline_s=BRIEF_S) as client:
            probe = await run_probe(client, cluster)
            cluster.faults = Faults(hang_up=frozenset({2}))
            with pytest.raises(EngineError, match="could not be read back"):
                await verify_probe(client, cluster.urls, probe)


async def test_the_probe_counts_refused_connections_separately():
    with FakeCluster() as cluster, FakeCluster(nodes=1) as gone:
        dead = gone.urls
        gone.__exit__()
        async with ClusterClient([*dead, *cluster.urls], deadline_s=PATIENT_S) as client:
            probe = await run_probe(client, cluster)
    assert probe.writes.met_down > 0
    assert probe.writes.first_try_failed == probe.writes.failed == 0


async def test_the_client_does_not_repeat_a_conflict():
    with FakeCluster() as cluster:
        async with ClusterClient(cluster.urls) as client:
            call = Call("PUT", "/a/_doc/1?op_type=create", b"{}")
            assert (await client.call(call)).ok
            again = await client.call(call)
    assert again.status == 409
    assert len(again.errors) == 1


def test_the_longest_gap_includes_the_beginning():
    tally = Tally()
    tally.begin(10.0)
    tally.note_gap(12.5)
    tally.note_gap(13.0)
    assert tally.longest_gap_s == 2.5


async def test_a_call_reaches_another_node_although_the_first_one_took_too_long() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, serving(RestCluster([Member("data-1")])) as url:
        urls = [f"http://127.0.0.1:{silent.getsockname()[1]}", url]
        async with ClusterClient(urls, timeout_s=2, deadline_s=0.1) as client:
            outcome = await client.call(Call("GET", "/_cluster/health"))
    assert outcome.ok, outcome
