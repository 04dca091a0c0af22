"""Tests that the transport never reads from or writes to a node that belongs to a different cluster."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from shardlift.engine.calls import Call
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import FakeNode, FakeResponse, ReceivedRequest, serve_nodes

pytestmark = pytest.mark.slow

WHO = Call("GET", "/who")
SET = Call("PUT", "/_cluster/settings", body={"persistent": {"a": "b"}})


@asynccontextmanager
async def open_fake_cluster(*uuids: str, known: str | None = None) -> AsyncIterator[tuple[Transport, list[FakeNode]]]:
    """Start one fake node per cluster UUID. Each node responds to `/who` with its index."""
    nodes = [FakeNode(lambda _request, at=at: FakeResponse(200, {"node": at}), uuid) for at, uuid in enumerate(uuids)]
    async with serve_nodes(*nodes) as endpoints:
        transport = Transport(endpoints, request_timeout_s=2, cluster_uuid=known)
        try:
            yield transport, nodes
        finally:
            await transport.close()


@pytest.mark.parametrize("stray", ["theirs", "_na_"])
async def test_node_from_other_cluster_gets_no_requests(stray: str) -> None:
    async with open_fake_cluster(stray, "ours", "ours") as (transport, nodes):
        assert (await transport.request(WHO))["node"] != 0
        await transport.request(SET)
        assert nodes[0].requests == []


async def test_known_cluster_uuid_overrides_majority() -> None:
    async with open_fake_cluster("theirs", "theirs", "ours", known="ours") as (transport, _nodes):
        assert await transport.request(WHO) == {"node": 2}
        assert [await transport.identity.is_in_other_cluster(name) for name in transport.list_endpoints()] == [
            False,
            True,
            True,
        ]


async def test_request_fails_if_all_nodes_belong_to_other_cluster(wording) -> None:
    async with open_fake_cluster("theirs", known="ours") as (transport, nodes):
        with pytest.raises(EngineError) as raised:
            await transport.request(SET)
        assert raised.value.message == wording
        assert nodes[0].requests == []


async def test_cluster_uuid_is_fetched_once_per_node() -> None:
    async with open_fake_cluster("ours") as (transport, nodes):
        await transport.request(WHO)
        await transport.request(WHO)
        assert nodes[0].named == 1


async def test_cluster_uuid_is_rechecked_after_idle_period(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_fake_cluster("ours", "ours") as (transport, nodes):
        first = (await transport.request(WHO))["node"]
        nodes[first].cluster_uuid = "theirs"
        monkeypatch.setattr("shardlift.engine.identity._MIN_RESTART_S", 0)
        assert await transport.request(WHO) == {"node": 1 - first}


async def test_urls_from_different_clusters_raise_error(wording) -> None:
    async with open_fake_cluster("ours", "theirs") as (transport, _nodes):
        with pytest.raises(EngineError) as raised:
            await transport.request(WHO)
        assert raised.value.message == wording


async def test_request_succeeds_if_cluster_uuid_is_unreadable() -> None:
    """The account may lack the privilege to read the cluster UUID."""
    async with open_fake_cluster("", known="ours") as (transport, nodes):
        nodes[0].answer = _forbid_cluster_state
        assert await transport.request(WHO) == {"node": 0}


def _forbid_cluster_state(request: ReceivedRequest) -> FakeResponse:
    return (
        FakeResponse(403, {"error": "no"})
        if request.path.startswith("/_cluster/state")
        else FakeResponse(200, {"node": 0})
    )
