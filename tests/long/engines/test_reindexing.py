"""Tests of index rebuilds on a real cluster, with and without the engine's `_reindex` API."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from shardlift.demo.client import Call, ClusterClient
from shardlift.engine.rest import open_engine
from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import Rebuild
from shardlift.system.clock import SystemClock
from shardlift.work.rebuild_index import Reindexing
from tests.support.engine.cluster import RealCluster, real_cluster, shared_images
from tests.support.engine.managed_cluster import request_in
from tests.support.engine.reindex_module import images_with_reindex

DOCUMENTS = 3_000
SHAPE = {
    "settings": {"index": {"number_of_shards": 2, "number_of_replicas": 0, "refresh_interval": "7s"}},
    "mappings": {"_meta": {"own": 1}, "properties": {"title": {"type": "keyword"}, "at": {"type": "date"}}},
    "aliases": {"library": {}, "recent": {"filter": {"term": {"title": "book 7"}}}},
}


async def ask(client: ClusterClient, method: str, path: str, body: object = None) -> Any:
    sent = None if body is None else json.dumps(body).encode()
    outcome = await client.call(Call(method, path, sent))
    assert outcome.ok, f"{method} {path}: {outcome}"
    return outcome.body


async def fill(client: ClusterClient) -> None:
    await ask(client, "PUT", "/books", SHAPE)
    for first in range(0, DOCUMENTS, 1000):
        numbers = range(first, first + 1000)
        lines = [line for at in numbers for line in ({"index": {"_id": str(at)}}, {"title": f"book {at}"})]
        body = "".join(f"{json.dumps(line)}\n" for line in lines).encode()
        outcome = await client.call(Call("POST", "/books/_bulk", body, content_type="application/x-ndjson"))
        assert outcome.ok
        assert not outcome.body["errors"]


def minimal(_home: Path) -> Path:
    """Return the directory of the images that lack the reindex module."""
    return shared_images()


@pytest.mark.parametrize(
    ("reference", "images_at"),
    [
        ("elasticsearch:7.17.28", lambda home: images_with_reindex(home, "elasticsearch:7.17.28")),
        ("elasticsearch:8.19.21", minimal),
    ],
    ids=["with _reindex", "without _reindex"],
)
async def test_a_rebuilt_index_has_all_documents_and_its_shape(
    reference: str, images_at: Callable[[Path], Path]
) -> None:
    async with (
        real_cluster(reference, count=1, images_at=images_at) as real,
        ClusterClient([real.nodes[0].url], timeout_s=60, deadline_s=60) as client,
    ):
        await fill(client)
        assert await real.engine.indices.marked() == ()
        wanted = Rebuild("books", "rebuilt-7-books")
        await interrupt(real, client, wanted)
        counts: list[tuple[int, int]] = []
        await Reindexing(real.engine, SystemClock(), lambda: None, lambda *now: counts.append(now)).rebuild(wanted)
        copied_here = bool(real.engine.indices._own)
        assert copied_here is (images_at is minimal), "the engine copies the documents itself if it can"
        assert counts[-1] == (DOCUMENTS, DOCUMENTS)
        assert [one.name for one in await real.engine.indices.marked()] == ["rebuilt-7-books"]
        found = await ask(client, "GET", "/books?flat_settings=true")
        assert {*found} == {"rebuilt-7-books"}
        new = found["rebuilt-7-books"]
        assert {*new["aliases"]} == {"books", "library", "recent"}
        assert new["aliases"]["recent"] == SHAPE["aliases"]["recent"]
        assert new["mappings"]["properties"] == SHAPE["mappings"]["properties"]
        assert new["mappings"]["_meta"]["own"] == 1
        assert new["settings"]["index.refresh_interval"] == "7s"
        assert "index.blocks.write" not in new["settings"]
        await ask(client, "PUT", "/books/_doc/new?refresh=true", {"title": "written through the old name"})
        assert (await ask(client, "GET", "/library/_count"))["count"] == DOCUMENTS + 1
        assert (await ask(client, "GET", "/recent/_count"))["count"] == 1
        await roll_over(real, client)


async def test_the_remedies_of_a_taken_name_and_of_a_block_that_stays() -> None:
    async with (
        real_cluster("elasticsearch:8.19.21", count=1) as real,
        ClusterClient([real.nodes[0].url], timeout_s=60, deadline_s=60) as client,
    ):
        await fill(client)
        wanted, begun = Rebuild("books", "rebuilt-7-books"), asyncio.Event()
        work = Reindexing(real.engine, SystemClock(), lambda: None, lambda _, total: begun.set() if total else None)
        await ask(client, "PUT", f"/{wanted.new}")
        with pytest.raises(RefusedError, match="which is already in use") as taken:
            await work.rebuild(wanted)
        await ask(client, *request_in(taken.value.remedy))

        work._rate = 200
        working = asyncio.create_task(work.rebuild(wanted))
        await asyncio.wait({working, asyncio.create_task(begun.wait())}, return_when=asyncio.FIRST_COMPLETED)
        await ask(client, "PUT", "/_cluster/settings", {"persistent": {"cluster.blocks.read_only": True}})
        with pytest.raises(ShardliftError, match="may still reject writes") as left:
            await working
        await ask(client, "PUT", "/_cluster/settings", {"persistent": {"cluster.blocks.read_only": None}})
        assert not (await client.call(Call("PUT", "/books/_doc/new", b"{}"))).ok
        await ask(client, *request_in(left.value.remedy))
        await ask(client, "PUT", "/books/_doc/new", {"title": "written after the remedy"})

        await Reindexing(real.engine, SystemClock(), lambda: None, lambda *_: None).rebuild(wanted)
        assert (await ask(client, "GET", f"/{wanted.new}/_count"))["count"] == DOCUMENTS + 1


async def roll_over(real: RealCluster, client: ClusterClient) -> None:
    """Assert that the engine reports an index's rollover time, from which its lifecycle policy measures age."""
    await ask(client, "PUT", "/logs-000001", {"aliases": {"logs": {"is_write_index": True}}})
    assert await real.engine.indices.rolled_over_ms("logs-000001") is None
    before_ms = time.time() * 1000
    await ask(client, "POST", "/logs/_rollover")
    rolled_over_ms = await real.engine.indices.rolled_over_ms("logs-000001")
    assert rolled_over_ms is not None
    assert before_ms - 1000 < rolled_over_ms < time.time() * 1000 + 1000


async def interrupt(real: RealCluster, client: ClusterClient, wanted: Rebuild) -> None:
    """Start a throttled rebuild, cancel it, and assert that the index is unchanged."""
    engine = open_engine(real.nodes)
    begun = asyncio.Event()
    work = Reindexing(engine, SystemClock(), lambda: None, lambda done, total: begun.set() if total else None)
    work._rate = 50
    working = asyncio.create_task(work.rebuild(wanted))
    await asyncio.wait({working, asyncio.create_task(begun.wait())}, return_when=asyncio.FIRST_COMPLETED)
    refused = await client.call(Call("PUT", "/books/_doc/0", b"{}"))
    assert not refused.ok, "nobody can write to the old index while its documents are copied"
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    await engine.close()
    assert {*await ask(client, "GET", "/_all")} - {".tasks"} == {"books"}
    await ask(client, "PUT", "/books/_doc/0", {"title": "book 0"})
