"""The counts that show whether a copy has lost indexed values, however rare they are.

Only a lower count is a loss, because a field can be mapped after a document was indexed. Such a gain can hide the
values that a lowered `ignore_above` drops, so those are then counted on their own.
"""

from collections.abc import Iterator, Sequence
from itertools import batched

from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model.reindexing import CountProbe, ValueCount
from shardlift.planning.reindex.indexed_fields import IndexedField

# These have no values of their own, except for `rank_features`, which rejects `exists` queries.
_UNCOUNTED_TYPES = frozenset({"object", "nested", "alias", "rank_features"})
_PROBES_PER_SEARCH = 100
_VISITS_PER_SEARCH = 20_000_000  # documents times probes
_LENGTH_MAX = 900  # Lucene rejects the automaton for about 1,000 characters


def plan_count_probes(fields: Sequence[IndexedField]) -> list[CountProbe]:
    return [
        CountProbe(field.name, field.nested_path, counts_values=_has_countable_values(field))
        for field in fields
        if field.definition.get("type", "object") not in _UNCOUNTED_TYPES
    ]


def plan_length_probes(fields: Sequence[IndexedField], gained: set[str]) -> list[CountProbe]:
    """Return searches for keywords above `ignore_above`, in the fields whose counts may not show their loss."""
    return [
        CountProbe(field.name, field.nested_path, longer_than=min(int(limit), _LENGTH_MAX))
        for field in fields
        if field.type == "keyword" and field.definition.get("index") is not False
        if (limit := field.definition.get("ignore_above")) is not None
        if field.name in gained or not _has_countable_values(field)
    ]


def _has_countable_values(field: IndexedField) -> bool:
    is_flattened = field.type == "flattened" and field.definition.get("doc_values") is not False
    return field.has_readable_doc_values or is_flattened


def batch_probes(probes: Sequence[CountProbe], documents: int) -> Iterator[tuple[CountProbe, ...]]:
    """Split the probes into searches that end in time on an index with this many documents."""
    size = max(1, min(_PROBES_PER_SEARCH, _VISITS_PER_SEARCH // max(1, documents)))
    return batched(probes, size, strict=False)


def describe_loss(probe: CountProbe, original: ValueCount, copy: ValueCount) -> str | None:
    name = quote_name(probe.field)
    if copy.documents < original.documents:
        value = "a value" if probe.longer_than is None else f"a value of more than {probe.longer_than} characters"
        return f"{name} has {value} in {pluralize(copy.documents, 'document')} instead of {original.documents}"
    if copy.values < original.values:
        return f"{name} has {pluralize(copy.values, 'value')} instead of {original.values}"
    return None
