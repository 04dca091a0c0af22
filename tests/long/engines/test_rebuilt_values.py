"""Tests that a rebuild keeps the original if a later mapping would drop values that are too rare for a sample."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import httpx
import pytest

from shardlift.errors import RefusedError
from shardlift.model import Rebuild
from tests.support.clusters.rebuilds import create_real_rebuilder
from tests.support.engine.cluster import log_progress, run_real_cluster

pytestmark = pytest.mark.timeout(1200)

DOCUMENTS, RARE = 20_000, range(19_000, 19_003)
LONG = "x" * 300
KEYWORD, TEXT = {"type": "keyword"}, {"type": "text"}
LIMITED = KEYWORD | {"ignore_above": 256}


@dataclass(frozen=True)
class MappingChange:
    """Fields whose definitions change after the documents are indexed. `query` finds the `rare` documents.

    `at_first` is the mapping for the first half of the documents, if that differs.
    """

    before: dict[str, Any]
    after: dict[str, Any]
    rare: dict[str, Any]
    query: dict[str, Any] = field(default_factory=lambda: {"term": {"url": LONG}})
    common: Callable[[int], dict[str, Any]] = lambda number: {"url": f"page{number}"}
    at_first: dict[str, Any] | None = None


def nest(properties: dict[str, Any]) -> dict[str, Any]:
    return {"links": {"type": "nested", "properties": properties}}


CHANGES = {
    "single": MappingChange({"url": KEYWORD}, {"url": LIMITED}, {"url": LONG}),
    "array": MappingChange({"url": KEYWORD}, {"url": LIMITED}, {"url": ["short", LONG]}),
    "no-doc-values": MappingChange(
        {"url": KEYWORD | {"doc_values": False}}, {"url": LIMITED | {"doc_values": False}}, {"url": ["short", LONG]}
    ),
    "nested": MappingChange(
        nest({"url": KEYWORD}),
        nest({"url": LIMITED}),
        {"links": [{"url": "short"}, {"url": LONG}]},
        {"nested": {"path": "links", "query": {"term": {"links.url": LONG}}}},
        lambda number: {"links": {"url": f"page{number}"}},
    ),
    "mapped-later": MappingChange(
        {"url": TEXT | {"fields": {"raw": KEYWORD}}},
        {"url": TEXT | {"fields": {"raw": LIMITED}}},
        {"url": LONG},
        {"term": {"url.raw": LONG}},
        at_first={"url": TEXT},
    ),
    "coerce": MappingChange(
        {"size": {"type": "long", "ignore_malformed": True}},
        {"size": {"type": "long", "ignore_malformed": True, "coerce": False}},
        {"size": "-5"},
        {"term": {"size": -5}},
        lambda number: {"size": number},
    ),
    "copy-to": MappingChange(
        {"url": TEXT, "note": KEYWORD | {"copy_to": "url"}},
        {"note": KEYWORD},
        {"url": "page", "note": "recalled"},
        {"match": {"url": "recalled"}},
    ),
}


async def create_index(client: httpx.AsyncClient, name: str, change: MappingChange) -> None:
    settings = {"number_of_shards": 2, "number_of_replicas": 0}
    (await client.put(f"/{name}", json={"settings": settings})).raise_for_status()
    halves = range(DOCUMENTS // 2), range(DOCUMENTS // 2, DOCUMENTS)
    for numbers, properties in zip(halves, (change.at_first or change.before, change.before), strict=True):
        await put_mapping(client, name, properties)
        lines = []
        for number in numbers:
            action = {"index": {"_id": number, "routing": f"r{number % 7}"}}
            lines += [action, change.rare if number in RARE else change.common(number)]
        body = "".join(f"{json.dumps(line)}\n" for line in lines)
        headers = {"Content-Type": "application/x-ndjson"}
        assert not (await client.post(f"/{name}/_bulk?refresh=true", content=body, headers=headers)).json()["errors"]
    await put_mapping(client, name, change.after)


async def put_mapping(client: httpx.AsyncClient, name: str, properties: dict[str, Any]) -> None:
    (await client.put(f"/{name}/_mapping", json={"properties": properties})).raise_for_status()


async def list_hit_indices(client: httpx.AsyncClient, name: str, change: MappingChange) -> list[str]:
    response = await client.post(f"/{name}/_search", json={"query": change.query})
    return [hit["_index"] for hit in response.json()["hits"]["hits"]]


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
async def test_rare_hits_survive_the_refusal_and_its_remedy(reference: str) -> None:
    async with (
        run_real_cluster(reference, count=1) as cluster,
        httpx.AsyncClient(base_url=cluster.nodes[0].url, timeout=120) as client,
    ):
        rebuilder = create_real_rebuilder(cluster.engine)
        for name, change in CHANGES.items():
            rebuild = Rebuild(name, f"rebuilt-{cluster.image.version.major}-{name}")
            await create_index(client, name, change)
            with pytest.raises(RefusedError, match="has indexed different values") as refused:
                await rebuilder.rebuild_index(rebuild)
            log_progress(refused.value.message)
            assert await list_hit_indices(client, name, change) == [name] * len(RARE)

            await put_mapping(client, name, change.before)
            await rebuilder.rebuild_index(rebuild)
            assert await list_hit_indices(client, name, change) == [rebuild.new] * len(RARE)
