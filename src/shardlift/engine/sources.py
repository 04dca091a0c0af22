"""Reads documents with their `_source` as the text that the engine stores, so that no number is rounded."""

from collections.abc import Sequence
from urllib.parse import quote

from shardlift.engine.calls import Call, Effect
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model.reindexing import DocumentKey

_EXTRA_TIMEOUT_S = 120.0


def build_shard_sample_call(index: str, shard: int, size: int, *, is_random: bool) -> Call:
    """Build the search for the IDs of a shard's first documents, or of random ones."""
    order: dict[str, object] = {"query": {"function_score": {"random_score": {}}}} if is_random else {"sort": ["_doc"]}
    params = {"preference": f"_shards:{shard}", "allow_partial_search_results": "false"}
    body = {"size": size, "_source": False, **order}
    path = f"/{quote(index, safe='')}/_search"
    return Call("POST", path, params, body, extra_timeout_s=_EXTRA_TIMEOUT_S, declared_effect=Effect.NONE)


def build_get_sources_call(index: str, documents: Sequence[DocumentKey]) -> Call:
    """Build a multi-get. Unlike a search, it passes through no search pipeline."""
    references = [{"_id": key.id} | ({"routing": key.routing} if key.routing else {}) for key in documents]
    return Call(
        "POST",
        f"/{quote(index, safe='')}/_mget",
        body={"docs": references},
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        declared_effect=Effect.NONE,
        has_raw_sources=True,
    )


def parse_sources(response: Json) -> list[str | None]:
    """Return the source of each requested document, or None for one that does not exist."""
    if failed := [document for document in response["docs"] if "found" not in document]:
        raise EngineError(f"a shard of {failed[0]['_index']} did not return its documents")
    return [document.get("_source") for document in response["docs"]]
