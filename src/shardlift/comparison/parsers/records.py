"""Readers for the index and parameters of JSON Lines records, `_msearch` headers and benchmark operations."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from shardlift.comparison.parsers.unused_parts import (
    INDEX_NAMES,
    LABEL_NAMES,
    REQUEST_NAMES,
    SEARCH_KEYS,
    normalize_name,
)
from shardlift.model.comparison import Query

_PARAMETERS = (
    "routing", "search_type", "preference", "request_cache", "ignore_unavailable", "allow_no_indices",
    "expand_wildcards", "ignore_throttled", "allow_partial_search_results", "ccs_minimize_roundtrips", "timeout",
)  # fmt: skip
_OUTSIDE_BODY = REQUEST_NAMES | LABEL_NAMES
_HEADER = frozenset({"index", "indices", "type", "types", *_PARAMETERS})


@dataclass(slots=True)
class RecordReader:
    """A JSON object that tracks which of its keys have been used, so that none is ignored silently."""

    fields: Mapping[str, Any] = field(default_factory=dict)
    used: set[str] = field(default_factory=set)

    def take(self, *keys: str) -> Any:
        """Return the value of the first of these alternative keys that has one, or None. The others stay unused."""
        key = next((key for key in keys if self.fields.get(key) not in (None, "")), None)
        if key is None:
            return None
        self.used.add(key)
        return self.fields[key]

    def take_inline_body(self) -> dict[str, Any]:
        """Return the search body of a record that has it at the top level, next to its index and parameters."""
        body = {
            key: value
            for key, value in self.fields.items()
            if key not in _PARAMETERS and normalize_name(key) not in _OUTSIDE_BODY
        }
        self.used.update(body)
        return body

    def apply_indices(self, query: Query) -> Query:
        """Return the query with the record's indices, if it has valid ones."""
        for key in ("index", "indices"):
            if (names := _parse_names(self.fields.get(key))) is not None:
                self.used.add(key)
                return replace(query, indices=names)
        return query

    def apply_mapping_types(self, query: Query) -> Query:
        for key in ("type", "types"):
            if query.indices and (names := _parse_names(self.fields.get(key))):
                self.used.add(key)
                return replace(query, endpoint=(",".join(names), *query.endpoint))
        return query

    def apply_params(self, query: Query) -> Query:
        """Return the query with the record's parameters. Null means unset. What a URL cannot express stays unused."""
        params = {
            key: value
            for key in _PARAMETERS
            if _is_param_value(self.fields.get(key)) and (value := self.take(key)) is not None
        }
        for key in ("params", "request-params"):
            if isinstance(group := self.fields.get(key), dict):
                given = {name: value for name, value in group.items() if value is not None}
                if all(map(_is_param_value, given.values())):
                    self.used.add(key)
                    params |= given
        return replace(query, params={**query.params, **{key: _format_param(value) for key, value in params.items()}})


def _parse_names(value: object) -> tuple[str, ...] | None:
    names = value.split(",") if isinstance(value, str) else value
    return tuple(names) if isinstance(names, list) and all(isinstance(name, str) for name in names) else None


def _is_param_value(value: object) -> bool:
    return all(isinstance(item, str | int | float) for item in (value if isinstance(value, list) else [value]))


def _format_param(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(_format_param, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def is_header(value: object) -> bool:
    return isinstance(value, dict) and value.keys() <= _HEADER and not isinstance(value.get("index"), dict)


def resembles_header(value: object) -> bool:
    """Return whether a JSON value is an `_msearch` header, possibly with unknown or misspelled keys."""
    if not isinstance(value, dict) or is_header(value):
        return is_header(value)
    names = {*map(normalize_name, value)}
    has_request = names & {*(REQUEST_NAMES - INDEX_NAMES), "operationtype"} or value.keys() & SEARCH_KEYS
    items = [inner for item in value.values() for inner in (item if isinstance(item, list) else [item])]
    return bool(names & INDEX_NAMES) and not has_request and not any(isinstance(item, dict) for item in items)


def get_track_index(track: Mapping[str, Any]) -> str | None:
    """Return the only index that a benchmark track defines. Its operations search that index by default."""
    match track.get("indices") or track.get("data-streams"):
        case [{"name": str(name)}]:
            return name
    return None
