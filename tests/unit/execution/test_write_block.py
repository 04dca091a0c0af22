"""Tests that blocking writes waits for in-flight writes, which a rebuilt index would otherwise lose."""

from __future__ import annotations

import pytest

from shardlift.engine.indices import RestIndices
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import Asked, FakeNode, Reply, listening


def writing(*indices: str) -> Reply:
    """Return a `_tasks` response with one running bulk request for each of the given indices."""
    tasks = [
        {"node": "x", "id": at, "description": f"requests[1], index[{name}][0]"} for at, name in enumerate(indices)
    ]
    return Reply(200, {"tasks": tasks} if tasks else {})


async def blocked(version: str, block: dict[str, object], *writes: Reply) -> list[str]:
    """Block writes to `books` and return the requests sent. `writes` are the `_tasks` responses, in order."""
    left = list(writes)

    def answer(asked: Asked) -> Reply:
        if asked.method == "PUT":
            return Reply(200, block)
        return left.pop(0) if asked.path == "/_tasks" else Reply(200, {"nodes": {"x": {"version": version}}})

    node = FakeNode(answer)
    async with listening(node) as endpoints:
        transport = Transport(endpoints, request_timeout_s=5)
        try:
            await RestIndices(transport).block_writes("books")
        finally:
            await transport.close()
    assert not left, "it did not wait for each write"
    return [f"{asked.method} {asked.path}" for asked in node.asked if asked.method == "PUT" or asked.path == "/_tasks"]


CONFIRMED: dict[str, object] = {"acknowledged": True, "indices": [{"name": "books", "blocked": True}]}


async def test_the_engine_confirms_the_block() -> None:
    assert await blocked("8.19.0", CONFIRMED) == ["PUT /books/_block/write"]


@pytest.mark.parametrize("version", ["8.19.0", "7.8.1"])
async def test_an_unconfirmed_block_is_an_error(version: str) -> None:
    """The engine returns 200 even if a shard did not confirm that its writes have finished."""
    with pytest.raises(EngineError, match="did not confirm the write block on books"):
        await blocked(version, {"acknowledged": False, "indices": [{"name": "books", "blocked": False}]})


@pytest.mark.parametrize("version", ["8.19.0", "7.8.1"])
async def test_earlier_writes_end_first(version: str) -> None:
    """Shardlift must poll for writes, because neither an existing block nor the 7.8 block setting waits for them."""
    answers = (writing("books", "films"), writing("books"), writing("films"))
    asked = await blocked(version, {"acknowledged": True, "indices": []}, *answers)
    assert asked[1:] == ["GET /_tasks"] * 3


async def test_a_node_that_does_not_list_its_writes_is_an_error() -> None:
    with pytest.raises(EngineError, match="did not list"):
        await blocked("7.8.1", {"acknowledged": True}, Reply(200, {"node_failures": [{"type": "x"}]}))
