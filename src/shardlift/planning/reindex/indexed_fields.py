"""The fields whose indexed values are compared before a swap, and the comparison itself.

Equal counts do not show that the copy has read the documents as the original did. This evidence comes from the indices
themselves, so it needs no knowledge of what differs between versions.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.model import IndexBody
from shardlift.model.reindexing import HITS_MAX, DocumentKey, FieldGroup, IndexedValues

_SAMPLE_SIZE = 200
_DATE_TYPES = frozenset({"date", "date_nanos", "date_range"})
_NUMBER_TYPES = ("long", "integer", "short", "byte", "double", "float", "half_float", "scaled_float", "unsigned_long")
_DOC_VALUE_TYPES = frozenset({"date", "date_nanos", "keyword", "boolean", "ip", "geo_point", *_NUMBER_TYPES})


@dataclass(frozen=True, slots=True)
class IndexedField:
    """A field or multi-field. `nested_path` is the innermost nested field that contains it."""

    name: str
    definition: Mapping[str, Any]
    nested_path: str | None

    @property
    def type(self) -> str:
        return str(self.definition.get("type"))

    @property
    def has_readable_doc_values(self) -> bool:
        return self.type in _DOC_VALUE_TYPES and self.definition.get("doc_values") is not False

    @property
    def is_searchable_date(self) -> bool:
        return self.type in _DATE_TYPES and (self.has_readable_doc_values or self.definition.get("index") is not False)

    def omits(self, value: str) -> bool:
        """Return whether the field's `ignore_above` excludes a value. It may have been lowered after indexing."""
        limit = self.definition.get("ignore_above")
        return limit is not None and len(value.encode("utf-16-le", "surrogatepass")) // 2 > int(limit)


def list_indexed_fields(mappings: Mapping[str, Any]) -> list[IndexedField]:
    """Return the fields, except those that a runtime field hides, or whose name a search would take for a pattern."""
    hidden = mappings.get("runtime", {})
    return [field for field in _iter_fields(mappings, "", None) if field.name not in hidden and "*" not in field.name]


def _iter_fields(parent: Mapping[str, Any], prefix: str, nested_path: str | None) -> Iterator[IndexedField]:
    for name, definition in (*parent.get("properties", {}).items(), *parent.get("fields", {}).items()):
        field = IndexedField(prefix + name, definition, nested_path)
        yield field
        yield from _iter_fields(definition, f"{field.name}.", field.name if field.type == "nested" else nested_path)


def get_hits_max(index: IndexBody) -> int:
    return _limit(index, "index.max_result_window", HITS_MAX)


def get_sample_size(index: IndexBody) -> int:
    return _limit(index, "index.max_result_window", _SAMPLE_SIZE)


def group_fields(index: IndexBody, fields: Sequence[IndexedField]) -> list[FieldGroup]:
    """Split the comparable fields into searches that stay within the index's limits."""
    hits_max = get_hits_max(index)
    inner_hits_max = _limit(index, "index.max_inner_result_window", 100)
    fields_max = _limit(index, "index.max_docvalue_fields_search", 100)
    groups = []
    by_path = defaultdict[str | None, list[tuple[str, str]]](list)
    for field in fields:
        if field.has_readable_doc_values and fields_max:
            by_path[field.nested_path].append((field.name, field.type))
        elif field.is_searchable_date:
            groups.append(FieldGroup({field.name: field.type}, field.nested_path, True, hits_max, inner_hits_max))
    for path, types in by_path.items():
        batches = (dict(types[first : first + fields_max]) for first in range(0, len(types), fields_max))
        groups += [FieldGroup(batch, path, False, hits_max, inner_hits_max) for batch in batches]
    return groups


def _limit(index: IndexBody, setting: str, wanted: int) -> int:
    return min(wanted, int(index.settings.get(setting, wanted)))


def iter_lost_values(
    fields: Mapping[str, IndexedField], original: IndexedValues, copy: IndexedValues
) -> Iterator[tuple[str, DocumentKey]]:
    """Yield each field and document in which the copy lacks a value of the original.

    The copy may have more values, because a field, a multi-field or `copy_to` can be mapped after a document.
    """
    for document, values in original.items():
        for name, expected in values.items():
            if not all(map(fields[name].omits, expected - copy[document].get(name, frozenset()))):
                yield name, document
