"""Reads index definitions, documents and running searches from a real cluster, for version comparisons."""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from shardlift.engine.calls import Call, Effect, build_count_call, join_names, split_names
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.model.comparison import IndexMetadata, Origin, Query

_NAMES_PER_REQUEST = 50
_PAGE_MAX = 1000
_PAGE_BYTES = 1 << 20
_FIRST_PAGE = 10
_SCROLL = "5m"
_EXTRA_TIMEOUT_S = 60.0
_SOURCE = "source["

SEARCHES = Call(
    "GET",
    "/_tasks",
    {
        "actions": "indices:data/read/search",
        "detailed": "true",
        "group_by": "none",
        "timeout": "2s",
        "filter_path": "tasks.description",
    },
)


class RestSamples:
    """REST implementation of `engine.protocol.SamplesApi`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def iter_index_metadata(self, names: Sequence[str]) -> AsyncIterator[IndexMetadata]:
        for page in split_names(names, _NAMES_PER_REQUEST):
            state = await self._transport.request(build_index_metadata_call(join_names(page)))
            for index in parse_index_metadata(state):
                if index.name in page:  # Elasticsearch 8 adds the other backing indices of a data stream
                    yield index

    async def scroll_documents(self, index: str, *, exact: bool = False) -> AsyncGenerator[list[dict[str, Any]]]:
        """Yield pages of hits. With `exact`, they have their versions, and their sources as text."""
        first = parse_hits(
            await self._transport.request(build_search_call(index, _FIRST_PAGE, scroll=False, exact=exact))
        )
        if len(first) < _FIRST_PAGE:
            yield first
            return
        size = max(1, min(_PAGE_MAX, _PAGE_BYTES * len(first) // len(json.dumps(first))))
        page = await self._transport.request(build_search_call(index, size, scroll=True, exact=exact))
        try:
            while hits := parse_hits(page):  # an empty page ends the scroll
                yield hits
                page = await self._transport.request(build_scroll_call(page["_scroll_id"], exact=exact))
        finally:
            with suppress(EngineError):  # the scroll expires anyway
                await self._transport.request(build_clear_scroll_call(page["_scroll_id"]))

    async def count_documents(self, index: str) -> int | None:
        response = await self._transport.request(build_count_call(index))
        shards = response["_shards"]
        return int(response["count"]) if shards["successful"] == shards["total"] > 0 else None

    async def fetch_running_searches(self) -> list[Query]:
        return parse_running_searches(await self._transport.request(SEARCHES))


def build_index_metadata_call(names: str) -> Call:
    """Build a request for index metadata. It uses the cluster state, which requires no index privileges."""
    params = {"flat_settings": "true", "ignore_unavailable": "true", "filter_path": "metadata.indices"}
    return Call(
        "GET",
        f"/_cluster/state/metadata/{names}",
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_search_call(index: str, size: int, *, scroll: bool, exact: bool = False) -> Call:
    """Build a search for documents in index order, which is the cheapest sort order."""
    params = {"allow_partial_search_results": "false"} | ({"scroll": _SCROLL} if scroll else {})
    body = {"size": size, "sort": ["_doc"]} | ({"version": True} if exact else {})
    path = f"/{quote(index, safe='')}/_search"
    return Call(
        "POST", path, params, body, extra_timeout_s=_EXTRA_TIMEOUT_S, declared_effect=Effect.NONE, has_raw_sources=exact
    )


def build_scroll_call(scroll: str, *, exact: bool) -> Call:
    body = {"scroll": _SCROLL, "scroll_id": scroll}
    return Call(
        "POST",
        "/_search/scroll",
        body=body,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        declared_effect=Effect.NONE,
        has_raw_sources=exact,
    )


def build_clear_scroll_call(scroll: str) -> Call:
    body = {"scroll_id": scroll}
    return Call("DELETE", "/_search/scroll", body=body, accepted_statuses=frozenset({404}), declared_effect=Effect.NONE)


def parse_index_metadata(state: Json) -> list[IndexMetadata]:
    """Parse the index metadata in a cluster state, where mappings are nested under their type name."""
    return [
        IndexMetadata(name, index["settings"], next(iter(index["mappings"].values()), {}), tuple(index["aliases"]))
        for name, index in state.get("metadata", {}).get("indices", {}).items()
    ]


def parse_hits(page: Json) -> list[dict[str, Any]]:
    return list(page["hits"]["hits"])


def parse_running_searches(body: Json) -> list[Query]:
    """Extract the queries from search task descriptions.

    A description looks like `indices[a,b], search_type[QUERY_THEN_FETCH], source[{...}]`, and may have trailing text.
    """
    queries = []
    for task in body.get("tasks", ()):
        head, _, rest = task["description"].partition(_SOURCE)
        names = head.removeprefix("indices[").partition("], ")[0]
        with suppress(ValueError, RecursionError):
            source, _ = json.JSONDecoder().raw_decode(rest)
            if isinstance(source, dict):
                queries.append(Query(Origin.CAUGHT, tuple(filter(None, names.split(","))), source))
    return queries
