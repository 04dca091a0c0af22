"""Tests of index rebuilds on a real cluster, with and without the engine's `_reindex` API."""

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.engine.clients import open_engine
from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import Rebuild
from tests.support.clusters.rebuilds import create_real_rebuilder
from tests.support.engine.cluster import LocalEngineCluster, get_shared_images_dir, run_real_cluster
from tests.support.engine.managed_cluster import extract_remedy_request
from tests.support.engine.modules import prepare_images_with_reindex

DOCUMENTS = 3_000
INDEX_DEFINITION = {
    "settings": {"index": {"number_of_shards": 2, "number_of_replicas": 0, "refresh_interval": "7s"}},
    "mappings": {"_meta": {"own": 1}, "properties": {"title": {"type": "keyword"}, "at": {"type": "date"}}},
    "aliases": {"library": {}, "recent": {"filter": {"term": {"title": "book 7"}}}},
}


async def send_request(client: ClusterClient, method: str, path: str, body: object = None) -> Any:
    sent = None if body is None else json.dumps(body).encode()
    outcome = await client.send_request(ClientRequest(method, path, sent))
    assert outcome.ok, f"{method} {path}: {outcome}"
    return outcome.body


async def create_books_index(client: ClusterClient) -> None:
    await send_request(client, "PUT", "/books", INDEX_DEFINITION)
    for first in range(0, DOCUMENTS, 1000):
        numbers = range(first, first + 1000)
        lines = [line for at in numbers for line in ({"index": {"_id": str(at)}}, {"title": f"book {at}"})]
        body = "".join(f"{json.dumps(line)}\n" for line in lines).encode()
        outcome = await client.send_request(
            ClientRequest("POST", "/books/_bulk", body, content_type="application/x-ndjson")
        )
        assert outcome.ok
        assert not outcome.body["errors"]


def get_minimal_images(_home: Path) -> Path:
    """Return the directory of the images that lack the reindex module."""
    return get_shared_images_dir()


@pytest.mark.parametrize(
    ("reference", "images_at"),
    [
        ("elasticsearch:7.17.28", lambda home: prepare_images_with_reindex(home, "elasticsearch:7.17.28")),
        ("elasticsearch:8.19.21", get_minimal_images),
    ],
    ids=["with _reindex", "without _reindex"],
)
async def test_rebuild_preserves_documents_mappings_settings_and_aliases(
    reference: str, images_at: Callable[[Path], Path]
) -> None:
    async with (
        run_real_cluster(reference, count=1, images_at=images_at) as real,
        ClusterClient([real.nodes[0].url], timeout_s=60, deadline_s=60) as client,
    ):
        await create_books_index(client)
        assert await real.engine.indices.list_rebuilt_indices() == ()
        rebuild = Rebuild("books", "rebuilt-7-books")
        await interrupt_rebuild(real, client, rebuild)
        counts: list[tuple[int, int]] = []
        await create_real_rebuilder(real.engine, lambda *now: counts.append(now)).rebuild_index(rebuild)
        copied_here = bool(real.engine.indices._reindexers)
        assert copied_here is (images_at is get_minimal_images), "the engine copies the documents itself if it can"
        assert counts[-1] == (DOCUMENTS, DOCUMENTS)
        assert await real.engine.indices.list_rebuilt_indices() == (), "the marker is removed"
        response = await send_request(client, "GET", "/books?flat_settings=true")
        assert {*response} == {"rebuilt-7-books"}
        new = response["rebuilt-7-books"]
        assert {*new["aliases"]} == {"books", "library", "recent"}
        assert new["aliases"]["recent"] == INDEX_DEFINITION["aliases"]["recent"]
        assert new["mappings"]["properties"] == INDEX_DEFINITION["mappings"]["properties"]
        assert new["mappings"]["_meta"]["own"] == 1
        assert new["settings"]["index.refresh_interval"] == "7s"
        assert "index.blocks.write" not in new["settings"]
        await send_request(client, "PUT", "/books/_doc/new?refresh=true", {"title": "written through the old name"})
        assert (await send_request(client, "GET", "/library/_count"))["count"] == DOCUMENTS + 1
        assert (await send_request(client, "GET", "/recent/_count"))["count"] == 1
        await assert_rollover_time_reported(real, client)


async def test_remedies_fix_name_conflict_and_leftover_write_block(wording) -> None:
    async with (
        run_real_cluster("elasticsearch:8.19.21", count=1) as real,
        ClusterClient([real.nodes[0].url], timeout_s=60, deadline_s=60) as client,
    ):
        await create_books_index(client)
        rebuild, started = Rebuild("books", "rebuilt-7-books"), asyncio.Event()
        work = create_real_rebuilder(real.engine, lambda _, total: started.set() if total else None)
        await send_request(client, "PUT", f"/{rebuild.new}")
        with pytest.raises(RefusedError) as name_conflict:
            await work.rebuild_index(rebuild)
        assert name_conflict.value.message == wording
        await send_request(client, *extract_remedy_request(name_conflict.value.remedy))

        work.copier.rate = 200
        working = asyncio.create_task(work.rebuild_index(rebuild))
        await asyncio.wait({working, asyncio.create_task(started.wait())}, return_when=asyncio.FIRST_COMPLETED)
        await send_request(client, "PUT", "/_cluster/settings", {"persistent": {"cluster.blocks.read_only": True}})
        with pytest.raises(ShardliftError) as leftover_block:
            await working
        consequence = leftover_block.value.message.rpartition("; ")[2]  # the number of copied documents varies
        assert consequence == wording
        await send_request(client, "PUT", "/_cluster/settings", {"persistent": {"cluster.blocks.read_only": None}})
        assert not (await client.send_request(ClientRequest("PUT", "/books/_doc/new", b"{}"))).ok
        await send_request(client, *extract_remedy_request(leftover_block.value.remedy))
        await send_request(client, "PUT", "/books/_doc/new", {"title": "written after the remedy"})

        await create_real_rebuilder(real.engine, lambda *_: None).rebuild_index(rebuild)
        assert (await send_request(client, "GET", f"/{rebuild.new}/_count"))["count"] == DOCUMENTS + 1


async def assert_rollover_time_reported(real: LocalEngineCluster, client: ClusterClient) -> None:
    """Assert that the engine reports an index's rollover time, from which its lifecycle policy measures age."""
    await send_request(client, "PUT", "/logs-000001", {"aliases": {"logs": {"is_write_index": True}}})
    assert await real.engine.indices.fetch_rollover_time_ms("logs-000001") is None
    before_ms = time.time() * 1000
    await send_request(client, "POST", "/logs/_rollover")
    rolled_over_ms = await real.engine.indices.fetch_rollover_time_ms("logs-000001")
    assert rolled_over_ms is not None
    assert before_ms - 1000 < rolled_over_ms < time.time() * 1000 + 1000


async def interrupt_rebuild(real: LocalEngineCluster, client: ClusterClient, rebuild: Rebuild) -> None:
    """Start a throttled rebuild, cancel it, and assert that the index is unchanged."""
    engine = open_engine(real.nodes)
    started = asyncio.Event()
    work = create_real_rebuilder(engine, lambda _, total: started.set() if total else None)
    work.copier.rate = 50
    working = asyncio.create_task(work.rebuild_index(rebuild))
    await asyncio.wait({working, asyncio.create_task(started.wait())}, return_when=asyncio.FIRST_COMPLETED)
    refused = await client.send_request(ClientRequest("PUT", "/books/_doc/0", b"{}"))
    assert not refused.ok, "the old index rejects writes during the copy"
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    await engine.close()
    assert {*await send_request(client, "GET", "/_all")} - {".tasks"} == {"books"}
    await send_request(client, "PUT", "/books/_doc/0", {"title": "book 0"})
