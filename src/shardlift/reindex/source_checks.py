"""Compares the `_source` of documents in an index and its copy.

The copy is made from search results. These documents are read by their IDs instead, so whatever has changed those
results cannot hide the change. The shard statistics prove that no document is missing (`reindex.precondition`).
"""

from collections.abc import Sequence
from functools import partial
from itertools import batched

from shardlift.errors import EngineError, RefusedError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.reindexing import DocumentKey
from shardlift.planning.reindex.indexed_fields import get_hits_max
from shardlift.planning.reindex.sources import find_changed_field
from shardlift.reindex.requests import RebuildRequests

_SMALL_INDEX_DOCUMENTS = 10_000
_RANDOM_DOCUMENTS = 2_000  # in all shards together
_FIRST_DOCUMENTS = 100  # in each shard, and also the least number of random ones
_RESPONSE_BYTES = 4 << 20
_BATCH_MAX = 1_000


async def require_same_sources(requests: RebuildRequests, old: IndexBody, new: str, size_bytes: int | None) -> None:
    """Raise RefusedError if a document differs in the copy. `size_bytes` is the original's size, if known."""
    count = await requests.retry(lambda: requests.indices.count(old.name))
    documents = await requests.retry(lambda: _select_documents(requests, old, count))
    for batch in batched(documents, get_batch_size(count, size_bytes), strict=False):
        originals, copies = await requests.retry(partial(_fetch_sources, requests, old.name, new, batch))
        for document, original, copy in zip(batch, originals, copies, strict=True):
            if difference := _describe_difference(original, copy):
                raise RefusedError(
                    f"the document {quote_name(document.id)} of {old.name} {difference}; {old.name} was not deleted",
                    remedy=advise(
                        "remove whatever changes its search results or its writes, such as a pipeline or a proxy; or "
                        "reindex it manually, as `shardlift docs rebuilds#alternatives` describes"
                    ),
                )


def get_batch_size(count: int, size_bytes: int | None) -> int:
    """Return how many documents of an index to read with one request."""
    return max(1, min(_BATCH_MAX, _RESPONSE_BYTES * count // size_bytes)) if size_bytes else _FIRST_DOCUMENTS


async def _select_documents(requests: RebuildRequests, index: IndexBody, count: int) -> list[DocumentKey]:
    """Return all documents of a small index, and otherwise the first and some random ones of each shard."""
    hits_max = get_hits_max(index)
    if count <= _SMALL_INDEX_DOCUMENTS:
        documents = await requests.indices.list_documents(index.name, hits_max)
        if len(documents) != count:
            raise EngineError(f"a search of {index.name} has listed {len(documents)} of its {count} documents")
        return documents
    sizes = {False: _FIRST_DOCUMENTS, True: max(_FIRST_DOCUMENTS, _RANDOM_DOCUMENTS // index.primaries)}
    return [
        document
        for shard in range(index.primaries)
        for is_random, size in sizes.items()
        for document in await requests.indices.sample_shard(index.name, shard, min(size, hits_max), is_random=is_random)
    ]


async def _fetch_sources(
    requests: RebuildRequests, old: str, new: str, documents: Sequence[DocumentKey]
) -> tuple[list[str | None], list[str | None]]:
    return await requests.indices.fetch_sources(old, documents), await requests.indices.fetch_sources(new, documents)


def _describe_difference(original: str | None, copy: str | None) -> str:
    if original is None:
        return "appears in a search, but cannot be read by its ID"
    if copy is None:
        return "is missing from the copy"
    field = find_changed_field(original, copy)
    return "" if field is None else f"has a different _source in the copy, at {quote_name(field)}"
