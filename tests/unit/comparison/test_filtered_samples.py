"""Tests that a comparison notes when the account's read filters may have hidden data from its samples."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from typing import Any

import pytest

from shardlift.comparison.index_selection import IndexSelection
from shardlift.comparison.sandbox.client import SandboxClient
from shardlift.comparison.sandbox.index_loader import IndexLoader
from shardlift.model.comparison import IndexMetadata, Reply, Request
from shardlift.model.read_filters import FilterKind, ReadFilter, ReadFilters
from shardlift.timing.clock import SystemClock

BOOKS = IndexMetadata("books", {}, {}, aliases=("shelf",))


class OneBookCluster:
    """A cluster whose account sees one document in the index `books`."""

    async def iter_index_metadata(self, _names: Sequence[str]) -> AsyncIterator[IndexMetadata]:
        yield BOOKS

    async def scroll_documents(self, _index: str) -> AsyncGenerator[list[dict[str, Any]]]:
        yield [{"_id": "1", "_source": {"title": "Emma"}}]

    async def count_documents(self, _index: str) -> int:
        return 1


class AcceptingSandbox:
    """A sandbox that accepts every request, and counts one document."""

    async def send_requests(self, requests: Sequence[Request], *, each_s: int) -> list[Reply]:
        del each_s
        return [Reply(200, {"count": 1}) for _ in requests]


@pytest.mark.parametrize(("pattern", "is_filtered"), [("boo*", True), ("shelf", True), ("films", False)])
async def test_sample_is_noted_if_filter_matches_index_or_alias(pattern: str, is_filtered: bool) -> None:
    filters = ReadFilters((ReadFilter(FilterKind.DOCUMENTS, (pattern,)),))
    client = SandboxClient(AcceptingSandbox(), SystemClock())
    loader = IndexLoader(client, OneBookCluster(), "opensearch", {}, {}, filters)
    (copied,) = await loader.load_indices(IndexSelection((BOOKS.name,), frozenset(), {}))
    assert [BOOKS.name in note and str(filters.known[0]) in note for note in loader.notes] == [True] * is_filtered
    assert copied.total_documents == (None if is_filtered else 1)
