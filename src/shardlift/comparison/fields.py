"""The fields of an index mapping, and their values in documents."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

_SAME_KIND_MAX, _FIELDS_MAX = 2, 60  # per index; more fields of the same kind reveal no new differences
_INDEX_TIME_ONLY = frozenset({"fields", "copy_to", "meta", "ignore_above"})
_CONTAINERS = frozenset({"object", "nested", "alias", "passthrough"})


@dataclass(frozen=True, slots=True)
class Field:
    """A mapped field.

    `source` is the path of its values in documents, which differs from `path` for a multi-field. `nested` is the path
    of the enclosing nested object.
    """

    path: str
    source: str
    mapping: Mapping[str, Any]
    nested: str = ""

    @property
    def type(self) -> str:
        return str(self.mapping["type"])

    @property
    def kind(self) -> str:
        """A key for grouping fields that have the same search behavior."""
        search_options = {key: value for key, value in self.mapping.items() if key not in _INDEX_TIME_ONLY}
        return json.dumps([search_options, bool(self.nested)], sort_keys=True)

    def extract_values(self, sources: Iterable[Mapping[str, Any]]) -> list[Any]:
        """Return the field's non-empty values in the given documents."""
        return [
            value for source in sources for value in _iter_values_at(source, self.source) if value not in (None, "", {})
        ]


def list_leaf_fields(mappings: Mapping[str, Any]) -> list[Field]:
    """Return all fields of a mapping except containers and aliases."""
    return list(_iter_fields(mappings, "", ""))


def collect_mapping_names(mappings: Mapping[str, Any]) -> set[str]:
    """Return the identifiers in a mapping: field paths, their parent objects, types, formats and analyzers."""
    names: set[str] = set()
    for field in list_leaf_fields(mappings):
        parts = field.path.split(".")
        names |= {".".join(parts[: at + 1]) for at in range(len(parts))}
        names |= {str(field.mapping[key]) for key in ("type", "format", "analyzer") if key in field.mapping}
    return names


def select_representative_fields(fields: Iterable[Field], sources: list[Mapping[str, Any]]) -> list[Field]:
    """Select a few fields for each distinct set of mapping parameters, preferring fields that have values."""
    seen = Counter[str]()
    ranked = []
    for field in sorted(fields, key=lambda field: not field.extract_values(sources)):
        seen[kind := field.kind] += 1
        if seen[kind] <= _SAME_KIND_MAX:
            ranked.append((seen[kind], field))
    return [candidate for _, candidate in sorted(ranked, key=lambda pair: pair[0])[:_FIELDS_MAX]]


def _iter_fields(node: Mapping[str, Any], prefix: str, nested: str) -> Iterator[Field]:
    for name, mapping in node.get("properties", {}).items():
        path = prefix + name
        kind = mapping.get("type", "object")
        if kind in _CONTAINERS:
            yield from _iter_fields(mapping, f"{path}.", path if kind == "nested" else nested)
            continue
        yield Field(path, path, mapping, nested)
        for subfield, submapping in mapping.get("fields", {}).items():
            yield Field(f"{path}.{subfield}", path, submapping, nested)


def _iter_values_at(value: Any, path: str) -> Iterator[Any]:
    """Yield the values at a dotted path. Documents may contain lists at any level, and keys with dots."""
    if isinstance(value, list):
        for item in value:
            yield from _iter_values_at(item, path)
    elif not path:
        yield value
    elif isinstance(value, dict):
        parts = path.split(".")
        for at in range(1, len(parts) + 1):
            if (key := ".".join(parts[:at])) in value:
                yield from _iter_values_at(value[key], ".".join(parts[at:]))
