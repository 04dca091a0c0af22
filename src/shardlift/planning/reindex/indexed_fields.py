"""The fields whose indexed values are compared before a swap, and the comparison itself.

Equal counts do not show that the copy has read the documents as the original did. This evidence comes from the indices
themselves, so it needs no knowledge of what differs between versions.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched, zip_longest
from typing import Any

from shardlift.model import IndexBody
from shardlift.model.reindexing import HITS_MAX, DocumentKey, FieldGroup, IndexedValues, WordProbe
from shardlift.planning.reindex.sources import iter_tokens

_SAMPLE_SIZE = 200
_DATE_TYPES = frozenset({"date", "date_nanos", "date_range"})
_TEXT_TYPES = frozenset({"text", "match_only_text", "search_as_you_type"})
_WORD = re.compile(r"\w{1,12}")  # an n-gram analyzer must not make too many clauses of it
_WORDS_PER_FIELD = 3
_WORDS_MAX = 200
_WORDS_PER_PROBE = 10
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

    @property
    def is_searchable_text(self) -> bool:
        return self.type in _TEXT_TYPES and self.definition.get("index") is not False


def list_indexed_fields(mappings: Mapping[str, Any]) -> list[IndexedField]:
    """Return the fields, except those that a runtime field hides, or whose name a search would take for a pattern."""
    hidden = mappings.get("runtime", {})
    return [field for field in iter_all_fields(mappings) if field.name not in hidden and "*" not in field.name]


def iter_all_fields(
    parent: Mapping[str, Any], prefix: str = "", nested_path: str | None = None
) -> Iterator[IndexedField]:
    for name, definition in (*parent.get("properties", {}).items(), *parent.get("fields", {}).items()):
        field = IndexedField(prefix + name, definition, nested_path)
        yield field
        yield from iter_all_fields(definition, f"{field.name}.", field.name if field.type == "nested" else nested_path)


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


def iter_lost_values(original: IndexedValues, copy: IndexedValues) -> Iterator[tuple[str, DocumentKey]]:
    """Yield each field and document in which the copy lacks a value of the original.

    The copy may have more values, because a field, a multi-field or `copy_to` can be mapped after a document.
    """
    for document, values in original.items():
        for name, expected in values.items():
            if expected - copy[document].get(name, frozenset()):
                yield name, document


def plan_word_probes(fields: Sequence[IndexedField], sources: Iterable[str]) -> list[WordProbe]:
    """Return searches of each text field for the words of other fields, which a removed `copy_to` may have added."""
    words = defaultdict[str, dict[str, None]](dict)
    for token in (token for source in sources for token in iter_tokens(source) if token.kind in {"string", "number"}):
        if len(words[token.field]) < _WORDS_PER_FIELD and (word := _WORD.match(token.text.strip())):
            words[token.field][word[0]] = None
    in_turns = (word for turn in zip_longest(*words.values()) for word in turn if word)
    candidates = list(dict.fromkeys(in_turns))[:_WORDS_MAX]
    own_words = defaultdict[str, set[str]](set)
    for field in fields:
        for target in (field.name, *field.definition.get("copy_to", ())):
            own_words[target].update(words.get(field.name, ()))
    multi_fields = {f"{field.name}.{name}" for field in fields for name in field.definition.get("fields", ())}
    return [
        WordProbe(field.name, field.nested_path, batch)
        for field in fields
        if field.is_searchable_text and field.name not in multi_fields
        for batch in batched(
            (word for word in candidates if word not in own_words[field.name]), _WORDS_PER_PROBE, strict=False
        )
    ]
