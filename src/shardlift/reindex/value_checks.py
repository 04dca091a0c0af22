"""Compares the indexed values of an index and its copy.

It reads those of a sample (`planning.reindex.indexed_fields`), and counts all (`planning.reindex.value_counts`).
"""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched

from shardlift.engine.protocol import IndicesApi
from shardlift.errors import EngineError, RefusedError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.reindexing import CountProbe, DocumentKey, FieldGroup, IndexedValues, ValueCount
from shardlift.planning.reindex.indexed_fields import (
    IndexedField,
    get_sample_size,
    group_fields,
    iter_lost_values,
    list_indexed_fields,
    plan_word_probes,
)
from shardlift.planning.reindex.value_counts import batch_probes, describe_loss, plan_count_probes, plan_length_probes
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.source_checks import get_batch_size

_EXPENSIVE_QUERIES = "search.allow_expensive_queries"
_PROBES_PER_SEARCH = 200


async def require_same_values(requests: RebuildRequests, old: IndexBody, new: str, size_bytes: int | None) -> None:
    """Raise RefusedError if the copy lacks an indexed value of the original. Both must be refreshed and unchanging."""
    fields = list_indexed_fields(old.mappings)
    difference = await _find_difference(requests, old, new, fields, size_bytes) if fields else None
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
    sample_size = get_sample_size(old)
    sample = await requests.retry(lambda: requests.indices.sample_documents(old.name, sample_size))
    # The sample comes first, because it waits for a lagging replica, which the counts would take for a loss.
    if difference := await _compare_documents(requests, old, new, fields, sample, size_bytes=size_bytes):
        return difference
    original = await _count_values(requests, old.name, plan_count_probes(fields))
    if difference := await _compare_counts(requests, old.name, new, fields, original):
        return difference
    # A random sample misses the rare fields, whose values a `copy_to` may have added to a common one.
    examples = sorted({count.example for count in original.values() if count.example}.difference(sample))
    for batch in batched(examples, sample_size, strict=False):
        if difference := await _compare_documents(requests, old, new, fields, batch, size_bytes=size_bytes):
            return difference
    return None


async def _count_values(
    requests: RebuildRequests, index: str, probes: Sequence[CountProbe]
) -> dict[CountProbe, ValueCount]:
    documents = await requests.retry(lambda: requests.indices.count(index)) if probes else 0
    counts = []
    for batch in batch_probes(probes, documents):
        counts += await requests.retry(partial(requests.indices.count_values, index, batch))
    return dict(zip(probes, counts, strict=True))


async def _compare_counts(
    requests: RebuildRequests,
    old: str,
    new: str,
    fields: Sequence[IndexedField],
    original: Mapping[CountProbe, ValueCount],
) -> str | None:
    copy = await _count_values(requests, new, [probe for probe, count in original.items() if count.documents])
    if loss := _find_loss(original, copy):
        return loss
    gained = {probe.field for probe, count in copy.items() if count.values > original[probe].values}
    probes = plan_length_probes(fields, gained)
    try:
        return _find_loss(await _count_values(requests, old, probes), await _count_values(requests, new, probes))
    except EngineError as error:
        if _EXPENSIVE_QUERIES not in error.message:
            raise
        return None  # the cluster forbids regular expressions


def _find_loss(original: Mapping[CountProbe, ValueCount], copy: Mapping[CountProbe, ValueCount]) -> str | None:
    return next(filter(None, (describe_loss(probe, original[probe], count) for probe, count in copy.items())), None)


async def _compare_documents(
    requests: RebuildRequests,
    old: IndexBody,
    new: str,
    fields: Sequence[IndexedField],
    sample: Sequence[DocumentKey],
    *,
    size_bytes: int | None,
) -> str | None:
    async def compare(selected: Sequence[IndexedField]) -> str | None:
        difference = await _compare_sample(requests, old, new, selected, sample)
        return difference or await _find_lost_words(requests, old.name, new, selected, sample, size_bytes=size_bytes)

    try:
        return await compare(fields)
    except EngineError as error:
        if _EXPENSIVE_QUERIES not in error.message:
            raise
        # The cluster forbids nested queries, also for its clients.
        return await compare([field for field in fields if field.nested_path is None])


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
