"""Normalization that makes application queries repeatable, whether read from a file or captured from the cluster."""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any

from shardlift.comparison.shapes import extract_query_shape
from shardlift.model.comparison import Origin, Query

# These only control how the response is delivered, or refer to something that the sandbox does not have.
_DROPPED = frozenset({
    "scroll", "pit", "timeout", "profile", "preference", "request_cache", "filter_path", "format", "pretty", "human",
    "error_trace", "keep_alive", "keep_on_completion", "wait_for_completion_timeout", "slice",
})  # fmt: skip
_COSMETIC = frozenset({"pretty", "human", "error_trace", "request_cache"})
_NOW = re.compile(r"now((?:[-+/]\d{0,9}[yMwdhHms]){0,9})")
_VOLATILE = re.compile(r'(?:["\[{:<>=]|TO )now(?:["\]}]|[-+/]\w| TO)|"random_s(?:core|ampler)"')
_BOUNDS = ("gt", "gte", "lt", "lte", "from", "to")
_DIGITS = re.compile(r"\d+")
_ISO = "strict_date_optional_time"

_Transform = Callable[[dict[str, Any]], dict[str, Any]]


def make_query_repeatable(query: Query, now: datetime) -> Query:
    """Replace `now` in the query's ranges with a fixed time.

    The query is marked as volatile if it still depends on the time or on random values.
    """
    body = {key: value for key, value in query.body.items() if key not in _DROPPED}
    params = {key: value for key, value in query.params.items() if key not in _DROPPED}
    if query.origin is Origin.CAUGHT or query.logged:
        body = _transform_clauses(
            _transform_clauses(body, "range", _normalize_range), "geo_bounding_box", _remove_default_type
        )
    body = _transform_clauses(body, "range", lambda clause: _freeze_range_time(clause, f"{now:%Y-%m-%dT%H:%M:%S}Z"))
    volatile = bool(_VOLATILE.search(json.dumps([body, params]) + query.scripts))
    return replace(query, body=body, params=params, volatile=volatile)


def has_dropped_options(query: Query) -> bool:
    """Return whether `make_query_repeatable` removes an option that does more than format or cache the response."""
    return not (_DROPPED - _COSMETIC).isdisjoint({*query.body, *query.params})


def compute_query_shape_key(query: Query) -> str:
    """Return a key for grouping queries that have the same structure.

    The key ignores values, pagination and digits in index names.
    """
    body = {key: value for key, value in extract_query_shape(query).items() if key not in {"from", "size"}}
    return json.dumps([sorted({_DIGITS.sub("", index) for index in query.indices}), body])


def _transform_clauses(value: Any, name: str, change: _Transform) -> Any:
    """Return a copy of the JSON value with `change` applied to every object under the key `name`."""
    if isinstance(value, list):
        return [_transform_clauses(item, name, change) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        key: change(item) if key == name and isinstance(item, dict) else _transform_clauses(item, name, change)
        for key, item in value.items()
    }


def _freeze_range_time(clause: Mapping[str, Any], moment: str) -> dict[str, Any]:
    def freeze_bounds(bounds: dict[str, Any]) -> dict[str, Any]:
        matches = {key: _NOW.fullmatch(str(bounds[key])) for key in _BOUNDS if bounds.get(key) is not None}
        times = {key: f"{moment}||{match[1]}" for key, match in matches.items() if match}
        if not times or (len(times) < len(matches) and "format" not in bounds):  # other bound is in the field's format
            return bounds
        return bounds | times | {"format": "||".join((_ISO, *filter(None, [str(bounds.get("format", ""))])))}

    return {name: freeze_bounds(value) if isinstance(value, dict) else value for name, value in clause.items()}


def _normalize_range(clause: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a range clause from the engine's serialized form to the syntax that clients use.

    The engine serializes `gte` as `from` and `include_lower`. Replaying that form would trigger a warning that the
    application's original query does not.
    """

    def convert_bounds(bounds: dict[str, Any]) -> dict[str, Any]:
        rest = dict(bounds)
        for old, flag, new in (("from", "include_lower", "gt"), ("to", "include_upper", "lt")):
            value = rest.pop(old, None)
            includes = rest.pop(flag, True)
            rest |= {} if value is None else {f"{new}e" if includes else new: value}
        return rest

    return {name: convert_bounds(value) if isinstance(value, dict) else value for name, value in clause.items()}


def _remove_default_type(clause: Mapping[str, Any]) -> dict[str, Any]:
    """Remove the default `type` parameter, which Elasticsearch 7 prints and Elasticsearch 8 no longer accepts."""
    return {key: value for key, value in clause.items() if (key, value) != ("type", "MEMORY")}
