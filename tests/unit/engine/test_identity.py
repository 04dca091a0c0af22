"""Tests that the transport never reads from or writes to a node that belongs to a different cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from shardlift.engine.calls import Call
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import Asked, FakeNode, Reply, listening

WHO = Call("GET", "/who")
SET = Call("PUT", "/_cluster/settings", body={"persistent": {"a": "b"}})


@asynccontextmanager
async def cluster(*uuids: str, known: str | None = None) -> AsyncIterator[tuple[Transport, list[FakeNode]]]:
    """Start one fake node per cluster UUID. Each node responds to `/who` with its index."""
    nodes = [FakeNode(lambda _asked, at=at: Reply(200, {"node": at}), uuid) for at, uuid in enumerate(uuids)]
    async with listening(*nodes) as endpoints:
        transport = Transport(endpoints, request_timeout_s=2, cluster_uuid=known)
        try:
            yield transport, nodes
        finally:
            await transport.close()


@pytest.mark.parametrize("stray", ["theirs", "_na_"])
async def test_a_stray_node_is_not_asked(stray: str) -> None:
    async with cluster(stray, "ours", "ours") as (transport, nodes):
        assert (await transport.ask(WHO))["node"] != 0
        await transport.ask(SET)
        assert nodes[0].asked == []


async def test_the_known_cluster_counts_and_not_the_majority() -> None:
    async with cluster("theirs", "theirs", "ours", known="ours") as (transport, _nodes):
        assert await transport.ask(WHO) == {"node": 2}
        assert [await transport.identity.is_stray(name) for name in transport.order()] == [False, True, True]


async def test_without_any_node_of_the_cluster_nobody_is_asked() -> None:
    async with cluster("theirs", known="ours") as (transport, nodes):
        with pytest.raises(EngineError, match="is responding, but belongs to a different cluster"):
            await transport.ask(SET)
        assert nodes[0].asked == []


async def test_a_node_names_its_cluster_once() -> None:
    async with cluster("ours") as (transport, nodes):
        await transport.ask(WHO)
        await transport.ask(WHO)
        assert nodes[0].named == 1


async def test_a_node_that_was_silent_for_a_while_must_name_its_cluster_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster("ours", "ours") as (transport, nodes):
        first = (await transport.ask(WHO))["node"]
        nodes[first].cluster_uuid = "theirs"
        monkeypatch.setattr("shardlift.engine.identity._RESTART_S", 0)
        assert await transport.ask(WHO) == {"node": 1 - first}


async def test_urls_of_two_clusters_are_an_error() -> None:
    async with cluster("ours", "theirs") as (transport, _nodes):
        with pytest.raises(EngineError, match="belong to different clusters"):
            await transport.ask(WHO)


async def test_a_cluster_that_does_not_say_its_id_is_reached() -> None:
    """The account may lack the privilege to read the cluster UUID."""
    async with cluster("", known="ours") as (transport, nodes):
        nodes[0].answer = _refuse
        assert await transport.ask(WHO) == {"node": 0}


def _refuse(asked: Asked) -> Reply:
    return Reply(403, {"error": "no"}) if asked.path.startswith("/_cluster/state") else Reply(200, {"node": 0})
