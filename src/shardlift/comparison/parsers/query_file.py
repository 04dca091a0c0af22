"""Conversion of query file entries to queries. Each entry is either used or listed with a skip reason."""

from __future__ import annotations

import bisect
import itertools
import json
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from shardlift.comparison.parsers.entries import JsonEntry, JsonObject, RequestLine, Skip, SkippedEntry
from shardlift.comparison.parsers.scanner import Entry, scan_body, scan_entries
from shardlift.comparison.parsers.slow_log import has_slow_log_fields, parse_log_record
from shardlift.comparison.parsers.targets import RequestTarget
from shardlift.comparison.parsers.variables import has_path_variable, has_variable
from shardlift.model.comparison import Origin, Query

_HEADER = frozenset({
    "index", "indices", "type", "types", "preference", "routing", "search_type", "request_cache", "ignore_unavailable",
    "allow_no_indices", "expand_wildcards", "ignore_throttled", "allow_partial_search_results",
    "ccs_minimize_roundtrips", "timeout",
})  # fmt: skip
_SEARCH = frozenset({
    "query", "aggs", "aggregations", "size", "sort", "suggest", "knn", "retriever", "post_filter", "_source", "from",
})  # fmt: skip
_BULK_ACTIONS = frozenset({"index", "create", "update", "delete"})
# Rally and OpenSearch Benchmark
_SEARCH_OPERATIONS = frozenset({
    "search", "paginated-search", "scroll-search", "composite-agg", "submit-async-search", "vector-search",
})  # fmt: skip
_OPERATION_LISTS = (
    "operations", "operation", "challenges", "test_procedures", "schedule", "parallel", "tasks", "requests", "stream",
)  # fmt: skip
_MSEARCH_URL_MAX = 4096  # the engines' default limit; each search gets a copy of the indices and parameters
_ANY_INDEX = Query(Origin.FILE, (), {})


@dataclass(slots=True)
class QueryFile:
    """A parsed query file.

    `skipped` lists the first line and skip reason of each unused entry. Several entries can share a line.
    """

    queries: list[Query] = field(default_factory=list)
    skipped: list[tuple[int, Skip]] = field(default_factory=list)

    @classmethod
    def from_text(cls, text: str, gaps: Mapping[int, int] | None = None) -> QueryFile:
        """Parse a query file. `gaps` comes from `LogSampler` and restores the line numbers of the original file."""
        query_file = cls()
        query_file._read_entries(deque(scan_entries(text)), _ANY_INDEX)
        ordered = sorted((gaps or {}).items())
        dropped = [0, *itertools.accumulate(count for _, count in ordered)]

        def to_original_line(line: int) -> int:
            return line + dropped[bisect.bisect(ordered, line, key=lambda gap: gap[0])]

        queries = [replace(query, line=to_original_line(query.line)) for query in query_file.queries]
        return cls(queries, [(to_original_line(line), reason) for line, reason in query_file.skipped])

    def _read_entries(self, entries: deque[Entry], defaults: Query) -> None:
        while entries:
            match entry := entries.popleft():
                case Query():
                    self.queries.append(entry)
                case SkippedEntry():
                    self.skipped.append((entry.line, entry.reason))
                case RequestLine():
                    self._read_request(entry, RequestTarget.parse(entry.method, entry.target), entries)
                case JsonEntry(value=list(items)) if items:
                    entries.extendleft(JsonEntry(_get_line_number(item, entry.line), item) for item in reversed(items))
                case JsonEntry() if logged := parse_log_record(entry.value, entry.line):
                    entries.appendleft(SkippedEntry(entry.line, logged) if isinstance(logged, Skip) else logged)
                case JsonEntry() if not _is_header(entry.value):
                    self._read_record(entry, defaults)
                case JsonEntry():
                    if body := _pop_body(entries):
                        self._add_query(replace(defaults, line=body.line), entry.value, body)
                    else:
                        self.skipped.append((entry.line, Skip.NO_BODY))

    def _read_request(self, request: RequestLine, target: RequestTarget, following: deque[Entry]) -> None:
        query = target.to_query(request.line)
        line = request.line
        bodies = _pop_bodies(target, following) if request.bodies is None else request.bodies
        if isinstance(query, Skip):
            self.skipped += [(line, query), *((body.line, Skip.OTHER_BODY) for body in bodies if body.line != line)]
        elif "_msearch" in target.path and len(request.target) > _MSEARCH_URL_MAX:
            self.skipped.append((line, Skip.OTHER_PATH))
        elif "_msearch" in target.path:
            self._read_entries(deque(bodies or [JsonEntry(line, problem=Skip.NO_BODY)]), query)
        elif len(bodies) > 1:
            self.skipped.append((line, Skip.INVALID_JSON))
        else:
            self._add_query(query, {}, bodies[0] if bodies else JsonEntry(line, {}))

    def _read_record(self, entry: JsonEntry, defaults: Query) -> None:
        """Read a search body, a JSON Lines record, or benchmark operations."""
        record = entry.value
        line = entry.line
        if not isinstance(record, dict):
            self.skipped.append((line, entry.problem or Skip.NOT_A_SEARCH))
            return
        query = replace(defaults, line=line)
        body = record.get("body")
        bodies = scan_body(body, line) if isinstance(body, str) else [] if body is None else [JsonEntry(line, body)]
        bodies = [JsonEntry(line, problem=entry.problem)] if entry.problem else bodies
        operation = str(record.get("operation-type", "search"))
        if nested := [record[key] for key in _OPERATION_LISTS if isinstance(record.get(key), dict | list)]:
            self._read_entries(deque(JsonEntry(_get_line_number(item, line), item) for item in nested), defaults)
        elif url := record.get("path") or record.get("url"):
            method = str(record.get("method", "GET"))
            request = RequestLine(line, method if method.isalpha() else "GET", str(url), bodies)
            target = RequestTarget.parse(request.method, request.target)
            self._read_request(request, replace(target, params={**target.params, **_extract_params(record)}), deque())
        elif operation in {"esql", "sql", "eql"} or isinstance(record.get("query"), str):
            self.skipped.append((line, Skip.OTHER_LANGUAGE))
        elif has_path_variable(operation):
            self.skipped.append((line, Skip.VARIABLE))
        elif operation not in _SEARCH_OPERATIONS:
            self.skipped.append((line, Skip.NOT_A_SEARCH))
        elif entry.problem or "param-source" in record or operation == "vector-search":
            self.skipped.append((line, entry.problem or Skip.EXTERNAL_BODY))
        elif bodies or "operation-type" in record:
            self._add_query(query, record, bodies[0] if bodies else JsonEntry(line, {}))
        elif record.keys() & _SEARCH:
            rest = {key: value for key, value in record.items() if key not in {"index", "indices"}}
            self._add_query(query, record, JsonEntry(line, rest))
        else:
            is_logged = has_slow_log_fields(json.dumps(record))
            self.skipped.append((line, Skip.OTHER_LAYOUT if is_logged else Skip.NOT_A_SEARCH))

    def _add_query(self, query: Query, header: Mapping[str, Any], body: JsonEntry) -> None:
        named = header.get("index", header.get("indices", list(query.indices)))
        names = named.split(",") if isinstance(named, str) else named
        if not (isinstance(body.value, dict) and isinstance(names, list) and all(isinstance(x, str) for x in names)):
            self.skipped.append((body.line, body.problem or Skip.INVALID_JSON))
            return
        query = replace(
            query, indices=tuple(names), body=body.value, params={**query.params, **_extract_params(header)}
        )
        if has_variable(query):
            self.skipped.append((query.line, Skip.VARIABLE))
        else:
            self.queries.append(query)


def _get_line_number(value: object, default: int) -> int:
    return max(value.line, default) if isinstance(value, JsonObject) else default


def _extract_params(record: Mapping[str, Any]) -> dict[str, str]:
    params = {key: record[key] for key in ("routing", "search_type") if key in record}
    for key in ("params", "request-params"):
        params |= record[key] if isinstance(record.get(key), dict) else {}
    return {key: _format_param(value) for key, value in params.items()}


def _format_param(value: object) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _is_header(value: object) -> bool:
    return isinstance(value, dict) and value.keys() <= _HEADER and not isinstance(value.get("index"), dict)


def _is_standalone_entry(value: object) -> bool:
    """Return whether a JSON value is a separate request rather than the previous request's body.

    A separate request specifies its own index, URL or benchmark operation.
    """
    if not isinstance(value, dict):
        return isinstance(value, list)
    has_index = isinstance(value.get("index", value.get("indices")), str | list)
    return (
        (has_index and (_is_header(value) or bool(value.keys() & {"body", *_SEARCH})))
        or "/_" in f"/{value.get('path') or value.get('url')}"
        or bool(value.keys() & {"operation-type", "operations"})
    )


def _pop_body(entries: deque[Entry]) -> JsonEntry | None:
    if entries and isinstance(first := entries[0], JsonEntry) and not _is_standalone_entry(first.value):
        entries.popleft()
        return first
    return None


def _pop_bodies(target: RequestTarget, entries: deque[Entry]) -> list[JsonEntry]:
    """Remove and return the values that belong to a request line."""
    bodies: list[JsonEntry] = []
    if entries and isinstance(first := entries[0], JsonEntry) and _is_unambiguous_body(target, first):
        bodies.append(first)
        entries.popleft()
    elif "_msearch" in target.path:
        while entries and isinstance(first := entries[0], JsonEntry):
            bodies.append(first)
            entries.popleft()
    elif "_bulk" in target.path:
        needs_document = False
        while (
            entries and isinstance(first := entries[0], JsonEntry) and (needs_document or _is_bulk_action(first.value))
        ):
            bodies.append(first)
            entries.popleft()
            needs_document = not needs_document and "delete" not in first.value
    elif target.can_have_body and (body := _pop_body(entries)):
        bodies.append(body)
    return bodies


def _is_unambiguous_body(target: RequestTarget, body: JsonEntry) -> bool:
    """Return whether a JSON value is definitely this request's body.

    Some bodies, such as a document being indexed, can look like a separate request.
    """
    if body.problem is Skip.EXTERNAL_BODY:
        return "_msearch" not in target.path
    if not isinstance(target.to_query(body.line), Skip) or not target.can_have_body or not isinstance(body.value, dict):
        return False
    is_cluster_api = target.path[:1] in {("_snapshot",), ("_security",)}
    return target.is_document_write or (is_cluster_api and "indices" in body.value and _is_header(body.value))


def _is_bulk_action(value: object) -> bool:
    return isinstance(value, dict) and any(isinstance(value.get(action), dict) for action in _BULK_ACTIONS)
