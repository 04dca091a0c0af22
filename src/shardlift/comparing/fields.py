"""The fields of an index mapping, and their values in documents."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

_ALIKE_MAX, _FIELDS_MAX = 2, 60  # per index; more fields of the same kind reveal no new differences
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
        """A key that is equal for fields that handle queries the same way."""
        own = {key: value for key, value in self.mapping.items() if key not in _INDEX_TIME_ONLY}
        return json.dumps([own, bool(self.nested)], sort_keys=True)

    def values(self, sources: Iterable[Mapping[str, Any]]) -> list[Any]:
        """Return the field's non-empty values in the given documents."""
        return [one for source in sources for one in _at(source, self.source) if one not in (None, "", {})]


def fields_of(mappings: Mapping[str, Any]) -> list[Field]:
    """Return all fields of a mapping except containers and aliases."""
    return list(_fields(mappings, "", ""))


def names_of(mappings: Mapping[str, Any]) -> set[str]:
    """Return the identifiers in a mapping: field paths, their parent objects, types, formats and analyzers."""
    names: set[str] = set()
    for one in fields_of(mappings):
        parts = one.path.split(".")
        names |= {".".join(parts[: at + 1]) for at in range(len(parts))}
        names |= {str(one.mapping[key]) for key in ("type", "format", "analyzer") if key in one.mapping}
    return names


def typical(fields: Iterable[Field], sources: list[Mapping[str, Any]]) -> list[Field]:
    """Select a few fields for each distinct set of mapping parameters, preferring fields that have values."""
    seen, ranked = Counter[str](), []
    for one in sorted(fields, key=lambda field: not field.values(sources)):
        seen[kind := one.kind] += 1
        if seen[kind] <= _ALIKE_MAX:
            ranked.append((seen[kind], one))
    return [one for _, one in sorted(ranked, key=lambda pair: pair[0])[:_FIELDS_MAX]]


def _fields(node: Mapping[str, Any], prefix: str, nested: str) -> Iterator[Field]:
    for name, mapping in node.get("properties", {}).items():
        path, kind = prefix + name, mapping.get("type", "object")
        if kind in _CONTAINERS:
            yield from _fields(mapping, f"{path}.", path if kind == "nested" else nested)
            continue
        yield Field(path, path, mapping, nested)
        for more, its in mapping.get("fields", {}).items():
            yield Field(f"{path}.{more}", path, its, nested)


def _at(value: Any, path: str) -> Iterator[Any]:
    """Yield the values at a dotted path. Documents may contain lists at any level, and keys with dots."""
    if isinstance(value, list):
        for one in value:
            yield from _at(one, path)
    elif not path:
        yield value
    elif isinstance(value, dict):
        parts = path.split(".")
        for at in range(1, len(parts) + 1):
            if (key := ".".join(parts[:at])) in value:
                yield from _at(value[key], ".".join(parts[at:]))
