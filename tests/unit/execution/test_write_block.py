"""Tests that blocking writes waits for in-flight writes, which a rebuilt index would otherwise lose."""

import pytest

from shardlift.engine.indices import RestIndices
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import FakeNode, FakeResponse, ReceivedRequest, serve_nodes


def make_tasks_response(*indices: str) -> FakeResponse:
    """Return a `_tasks` response with one running bulk request for each of the given indices."""
    tasks = [
        {"node": "x", "id": at, "description": f"requests[1], index[{name}][0]"} for at, name in enumerate(indices)
    ]
    return FakeResponse(200, {"tasks": tasks} if tasks else {})


async def run_block_writes(version: str, block: dict[str, object], *writes: FakeResponse) -> list[str]:
    """Block writes to `books` and return the requests sent.

    `writes` are the `_tasks` responses, in order.
    """
    remaining = list(writes)

    def respond(request: ReceivedRequest) -> FakeResponse:
        if request.method == "PUT":
            return FakeResponse(200, block)
        return (
            remaining.pop(0) if request.path == "/_tasks" else FakeResponse(200, {"nodes": {"x": {"version": version}}})
        )

    node = FakeNode(respond)
    async with serve_nodes(node) as endpoints:
        transport = Transport(endpoints, request_timeout_s=60)
        try:
            await RestIndices(transport).block_writes("books")
            await RestIndices(transport).wait_for_writes("books")
        finally:
            await transport.close()
    assert not remaining, "it did not wait for each write"
    return [
        f"{request.method} {request.path}"
        for request in node.requests
        if request.method == "PUT" or request.path == "/_tasks"
    ]


CONFIRMED: dict[str, object] = {"acknowledged": True, "indices": [{"name": "books", "blocked": True}]}


async def test_write_block_without_writes_in_flight_needs_one_poll() -> None:
    requests = await run_block_writes("8.19.0", CONFIRMED, make_tasks_response())
    assert requests == ["PUT /books/_block/write", "GET /_tasks"]


@pytest.mark.parametrize("version", ["8.19.0", "7.8.1"])
async def test_unconfirmed_write_block_raises_error(version: str, wording) -> None:
    """The engine returns 200 even if a shard did not confirm that its writes have finished."""
    with pytest.raises(EngineError) as raised:
        await run_block_writes(version, {"acknowledged": False, "indices": [{"name": "books", "blocked": False}]})
    assert "books" in raised.value.message
    assert raised.value.message == wording


@pytest.mark.parametrize("version", ["8.19.0", "7.8.1"])
async def test_write_block_waits_for_in_flight_writes(version: str) -> None:
    """Shardlift must poll for writes, because neither an existing block nor the 7.8 block setting waits for them."""
    responses = (make_tasks_response("books", "films"), make_tasks_response("books"), make_tasks_response("films"))
    requests = await run_block_writes(version, {"acknowledged": True, "indices": []}, *responses)
    assert requests[1:] == ["GET /_tasks"] * 3


async def test_write_block_fails_if_node_cannot_list_tasks(wording) -> None:
    with pytest.raises(EngineError) as raised:
        await run_block_writes("7.8.1", {"acknowledged": True}, FakeResponse(200, {"node_failures": [{"type": "x"}]}))
    assert raised.value.message == wording
