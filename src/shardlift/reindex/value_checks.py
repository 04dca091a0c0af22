"""Compares the indexed values of an index and its copy, as `planning.reindex.indexed_fields` describes."""

from collections.abc import Sequence
from functools import partial
from itertools import batched

from shardlift.engine.protocol import IndicesApi
from shardlift.errors import EngineError, RefusedError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.reindexing import DocumentKey, FieldGroup, IndexedValues
from shardlift.planning.reindex.indexed_fields import (
    IndexedField,
    get_sample_size,
    group_fields,
    iter_lost_values,
    list_indexed_fields,
    plan_word_probes,
)
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.source_checks import get_batch_size

_EXPENSIVE_QUERIES = "search.allow_expensive_queries"
_PROBES_PER_SEARCH = 200


async def require_same_values(requests: RebuildRequests, old: IndexBody, new: str, size_bytes: int | None) -> None:
    """Raise RefusedError if the copy lacks an indexed value of the original. Both must be refreshed and unchanging."""
    fields = list_indexed_fields(old.mappings)
    try:
        difference = await _find_difference(requests, old, new, fields, size_bytes)
    except EngineError as error:
        if _EXPENSIVE_QUERIES not in error.message:
            raise
        # The cluster forbids nested queries, also for its clients.
        root_fields = [field for field in fields if field.nested_path is None]
        difference = await _find_difference(requests, old, new, root_fields, size_bytes)
    if difference is not None:
        raise RefusedError(
            f"the copy of {old.name} has indexed different values: {difference}; {old.name} was not deleted",
            remedy=advise(
                "if you have lowered an ignore_above or removed a copy_to, put it back, and try again; or reindex it "
                "manually, as `shardlift docs rebuilds#alternatives` describes"
            ),
        )


async def _find_difference(
    requests: RebuildRequests, old: IndexBody, new: str, fields: Sequence[IndexedField], size_bytes: int | None
) -> str | None:
    if not fields:
        return None
    sample = await requests.retry(lambda: requests.indices.sample_documents(old.name, get_sample_size(old)))
    return (
        await _compare_sample(requests, old, new, fields, sample)
        or await _find_lost_words(requests, old.name, new, fields, sample, size_bytes=size_bytes)
        or await _find_ignored_dates(requests, old.name, new, fields)
    )


async def _compare_sample(
    requests: RebuildRequests, old: IndexBody, new: str, fields: Sequence[IndexedField], sample: Sequence[DocumentKey]
) -> str | None:
    lost: list[tuple[str, DocumentKey]] = []
    for group in group_fields(old, fields) if sample else ():
        original, copy = await requests.retry(partial(_fetch_values, requests.indices, old.name, new, sample, group))
        lost += iter_lost_values(original, copy)
    if not lost:
        return None
    names = format_names([quote_name(name) for name in dict.fromkeys(name for name, _ in lost)])
    documents = sorted({document for _, document in lost})
    sampled = pluralize(len(sample), "sampled document")
    return f"in {names}, for {len(documents)} of {sampled}, such as the ID {quote_name(documents[0].id)}"


async def _find_lost_words(
    requests: RebuildRequests,
    old: str,
    new: str,
    fields: Sequence[IndexedField],
    sample: Sequence[DocumentKey],
    *,
    size_bytes: int | None,
) -> str | None:
    """Look for a text field in which a search finds fewer of the sampled documents in the copy."""
    if not (sample and any(field.is_searchable_text for field in fields)):
        return None
    indices = requests.indices
    batch_size = get_batch_size(await requests.retry(lambda: indices.count(old)), size_bytes)
    sources = await requests.retry(lambda: indices.fetch_sources(old, sample[:batch_size]))
    for probes in batched(plan_word_probes(fields, filter(None, sources)), _PROBES_PER_SEARCH, strict=False):
        expected = await requests.retry(partial(indices.count_word_matches, old, sample, probes))
        found = (
            await requests.retry(partial(indices.count_word_matches, new, sample, probes))
            if any(expected)
            else expected
        )
        for probe, before, after in zip(probes, expected, found, strict=True):
            if after < before:
                hits = pluralize(after, "sampled document")
                return f"a search of {quote_name(probe.field)} finds {hits} instead of {before}"
    return None


async def _fetch_values(
    indices: IndicesApi, old: str, new: str, sample: Sequence[DocumentKey], group: FieldGroup
) -> tuple[IndexedValues, IndexedValues]:
    """Return the sample's values in both indices. Raises a retryable EngineError while a replica lags behind."""
    original = await indices.fetch_indexed_values(old, sample, group)
    copy = await indices.fetch_indexed_values(new, sample, group)
    for name, found in ((old, original), (new, copy)):
        if missing := [document for document in sample if document not in found]:
            raise EngineError(f"a search of {name} does not find the document {quote_name(missing[0].id)}")
    return {document: original[document] for document in sample}, copy


async def _find_ignored_dates(
    requests: RebuildRequests, old: str, new: str, fields: Sequence[IndexedField]
) -> str | None:
    """Look for dates that `ignore_malformed` has dropped from the copy. They may be too rare for the sample."""

    async def count(index: str, field: str, nested_path: str | None = None) -> int:
        return await requests.retry(lambda: requests.indices.count_with_field(index, field, nested_path))

    dates = [field for field in fields if field.is_searchable_date]
    if not dates or not await count(new, "_ignored"):
        return None
    for field in dates:
        expected = await count(old, field.name, field.nested_path)
        if expected and (copied := await count(new, field.name, field.nested_path)) < expected:
            return f"{quote_name(field.name)} has a date in {pluralize(copied, 'document')} instead of {expected}"
    return None
