"""Tests for the slow master benchmark and its fake cluster."""

import json
import sys
from argparse import Namespace
from pathlib import Path

import httpx
import pytest

from benchmarks import slow_master
from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from tests.support.clusters.filtered_json import render_json
from tests.support.clusters.rolling_server import serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState


@pytest.mark.parametrize(
    ("filter_path", "expected"),
    [
        ("a.*.c", {"a": {"b": [{"c": 1}]}}),
        ("**.d", {"a": {"b": [{"d": 2}]}}),
        ("a,-a.b.c", {"a": {"b": [{"d": 2}]}}),
        ("-a", {"x.y": None}),
        ("x*", {"x.y": None}),
        ("x.y", {}),
    ],
)
def test_filter_path(filter_path: str, expected: object) -> None:
    assert json.loads(render_json({"a": {"b": [{"c": 1, "d": 2}]}, "x.y": None}, filter_path)) == expected


def test_narrow_reads_are_not_delayed() -> None:
    state = RollingState()
    first, second, *_ = state.indices
    with serve_rolling_cluster(state, read_delay_s=600) as fake, httpx.Client(base_url=fake.url, timeout=30) as client:
        metadata = client.get("/_cluster/state/metadata/no-such-index-*").json()["metadata"]
        assert (metadata["indices"], len(metadata["cluster_coordination"]["last_committed_config"])) == ({}, 3)
        routing = client.get(f"/_cluster/state/routing_table/{first},{second}").json()["routing_table"]
        assert list(routing["indices"]) == [first, second]
        assert len(client.get(f"/{first},gone/_recovery?ignore_unavailable=true").json()[first]["shards"]) == 10
        assert client.get(f"/{first},gone/_recovery").status_code == 404
        assert client.get("/_recovery?active_only=true").json() == {}
        (stats,) = client.get("/_nodes/data-003/stats/indices/store?level=indices").json()["nodes"].values()
        assert list(stats["indices"]["indices"][first]) == ["store"]


def test_abandoned_reads_continue() -> None:
    with serve_rolling_cluster(RollingState(), read_delay_s=3) as fake, httpx.Client() as client:
        for node in ("master-000", "data-003"):
            with pytest.raises(httpx.ReadTimeout):
                client.get(f"{fake.get_node_url(node)}/_recovery", timeout=httpx.Timeout(30, read=0.1))
        fake.wait_for_reads()
        assert (fake.identical_reads_max, [request.is_abandoned for request in fake.requests]) == (2, [True, True])


@pytest.mark.slow
async def test_client_of_large_cluster_reads_plugins_once_and_parts_of_the_routing_table() -> None:
    with serve_rolling_cluster(RollingState(nodes=15, copies=3000)) as fake:
        async with RestEngine(Transport({"any": fake.url}, request_timeout_s=30)) as engine:
            assert await engine.fetch_members() == await engine.fetch_members()
            held = {copy for copy in await engine.fetch_shards_on_node("data-003") if copy.node == "data-003"}
            assert held == {copy for copy in await engine.fetch_shards() if copy.node == "data-003"} != set()
        assert sum("plugins" in request.path for request in fake.requests) == 1


@pytest.mark.long
@pytest.mark.slow
def test_cli_upgrades_the_fake_with_supported_requests() -> None:
    executable = Path(sys.executable).with_name("shardlift")
    options = Namespace(nodes=4, copies=40, shards=5, mixed=True, delay=0, shardlift=executable)
    with slow_master.adopt_cluster(options) as (cli, fake):
        assert slow_master.measure_upgrade(cli, fake, "auto")
        assert {request.status for request in fake.requests} == {200}
        assert {(node.version, node.starts) for node in fake.state.nodes.values()} == {("3.4.0", 2)}
        assert (fake.state.voting_exclusions, fake.state.term) == ([], 2)
