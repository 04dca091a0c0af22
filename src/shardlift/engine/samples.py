"""Reads index definitions, documents and running searches from a real cluster, for version comparisons."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from shardlift.engine.calls import Call, join_names, split_names
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.model.comparison import Described, Origin, Query

_NAMES_AT_ONCE = 50
_PAGE_MAX, _PAGE_BYTES, _FIRST_PAGE = 1000, 1 << 20, 10
_SCROLL, _PATIENCE_S = "5m", 60.0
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
    """REST implementation of `engine.protocol.Samples`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def described(self, names: Sequence[str]) -> AsyncIterator[Described]:
        for page in split_names(names, _NAMES_AT_ONCE):
            for one in described(await self._transport.ask(definitions_call(join_names(page)))):
                yield one

    async def documents(self, index: str) -> AsyncGenerator[list[dict[str, Any]]]:
        first = hits(await self._transport.ask(documents_call(index, _FIRST_PAGE, scroll=False)))
        if len(first) < _FIRST_PAGE:
            yield first
            return
        size = max(1, min(_PAGE_MAX, _PAGE_BYTES * len(first) // len(json.dumps(first))))
        page = await self._transport.ask(documents_call(index, size, scroll=True))
        try:
            while found := hits(page):  # an empty page ends the scroll
                yield found
                page = await self._transport.ask(more_call(page["_scroll_id"]))
        finally:
            with suppress(EngineError):  # the scroll expires anyway
                await self._transport.ask(enough_call(page["_scroll_id"]))

    async def searches(self) -> list[Query]:
        return searches(await self._transport.ask(SEARCHES))


def definitions_call(names: str) -> Call:
    """Build a request for index metadata. It uses the cluster state, which requires no index privileges."""
    params = {"flat_settings": "true", "ignore_unavailable": "true", "filter_path": "metadata.indices"}
    return Call("GET", f"/_cluster/state/metadata/{names}", params, patience_s=_PATIENCE_S, master=True)


def documents_call(index: str, size: int, *, scroll: bool) -> Call:
    """Build a search for documents in index order, which is the cheapest sort order."""
    params = {"allow_partial_search_results": "false"} | ({"scroll": _SCROLL} if scroll else {})
    body = {"size": size, "sort": ["_doc"]}
    return Call("POST", f"/{quote(index, safe='')}/_search", params, body, patience_s=_PATIENCE_S)


def more_call(scroll: str) -> Call:
    return Call("POST", "/_search/scroll", body={"scroll": _SCROLL, "scroll_id": scroll}, patience_s=_PATIENCE_S)


def enough_call(scroll: str) -> Call:
    return Call("DELETE", "/_search/scroll", body={"scroll_id": scroll}, answers=frozenset({404}))


def described(state: Json) -> list[Described]:
    """Parse the index metadata in a cluster state, where mappings are nested under their type name."""
    return [
        Described(name, one["settings"], next(iter(one["mappings"].values()), {}), tuple(one["aliases"]))
        for name, one in state.get("metadata", {}).get("indices", {}).items()
    ]


def hits(page: Json) -> list[dict[str, Any]]:
    return list(page["hits"]["hits"])


def searches(body: Json) -> list[Query]:
    """Extract the queries from search task descriptions.

    A description looks like `indices[a,b], search_type[QUERY_THEN_FETCH], source[{...}]`, and may have trailing text.
    """
    found = []
    for task in body.get("tasks", ()):
        head, _, rest = task["description"].partition(_SOURCE)
        names = head.removeprefix("indices[").partition("], ")[0]
        with suppress(ValueError, RecursionError):
            source, _ = json.JSONDecoder().raw_decode(rest)
            if isinstance(source, dict):
                found.append(Query(Origin.CAUGHT, tuple(filter(None, names.split(","))), source))
    return found
