"""Conversion of query file entries to queries. Each entry is either used or listed with a skip reason."""

import bisect
import itertools
import json
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from shardlift.comparison.application_queries import has_dropped_options
from shardlift.comparison.parsers.entries import (
    HARMLESS,
    JsonEntry,
    JsonObject,
    RequestLine,
    Skip,
    SkippedEntry,
    UnusedPart,
)
from shardlift.comparison.parsers.records import RecordReader, get_track_index, is_header, resembles_header
from shardlift.comparison.parsers.scanner import Entry, scan_body, scan_entries
from shardlift.comparison.parsers.slow_log import has_slow_log_fields, parse_log_record
from shardlift.comparison.parsers.targets import RequestTarget
from shardlift.comparison.parsers.unused_parts import (
    SEARCH_KEYS,
    classify_keys,
    could_hold_search,
    has_duplicate_keys,
    is_request_part_name,
    mentions_search,
    normalize_name,
)
from shardlift.comparison.parsers.variables import has_path_variable, has_variable
from shardlift.messages.formatting import format_names
from shardlift.model.comparison import Origin, Query

_BULK_ACTIONS = frozenset({"index", "create", "update", "delete"})
# Rally and OpenSearch Benchmark
_SEARCH_OPERATIONS = frozenset({
    "search", "paginated-search", "scroll-search", "composite-agg", "submit-async-search", "vector-search",
})  # fmt: skip
_WRITE_OPERATIONS = ("create", "put", "update", "delete", "reindex")  # prefixes; their bodies can contain queries
_OPERATION_LISTS = (
    "operations", "operation", "challenges", "test_procedures", "schedule", "parallel", "tasks", "requests", "stream",
)  # fmt: skip
_MSEARCH_URL_MAX = 4096  # the engines' default limit; each search gets a copy of the indices and parameters
_UNDECODABLE = "\N{REPLACEMENT CHARACTER}"


@dataclass(frozen=True, slots=True)
class _Draft:
    """A query that lacks its body, and the parts that were not used for it. Nested entries inherit both."""

    query: Query
    unused: frozenset[UnusedPart] = frozenset()

    def at_line(self, line: int) -> _Draft:
        return replace(self, query=replace(self.query, line=line))

    def update(self, query: Query, unused: Iterable[UnusedPart] = ()) -> _Draft:
        return _Draft(query, self.unused.union(unused))


@dataclass(slots=True)
class QueryFile:
    """A parsed query file.

    `skipped` lists the first line and skip reason of each unused entry. Several entries can share a line.
    `unused` lists the lines of the queries that lack an inessential part of their entry.
    """

    queries: list[Query] = field(default_factory=list)
    skipped: list[tuple[int, Skip]] = field(default_factory=list)
    unused: list[tuple[int, UnusedPart]] = field(default_factory=list)

    @classmethod
    def from_text(cls, text: str, gaps: Mapping[int, int] | None = None) -> QueryFile:
        """Parse a query file. `gaps` comes from `LogSampler` and restores the line numbers of the original file."""
        query_file = cls()
        query_file._read_entries(deque(scan_entries(text)), _Draft(Query(Origin.FILE, (), {})))
        ordered = sorted((gaps or {}).items())
        dropped = [0, *itertools.accumulate(count for _, count in ordered)]

        def to_original_line(line: int) -> int:
            return line + dropped[bisect.bisect(ordered, line, key=lambda gap: gap[0])]

        queries = [replace(query, line=to_original_line(query.line)) for query in query_file.queries]
        skipped = [(to_original_line(line), reason) for line, reason in query_file.skipped]
        return cls(queries, skipped, [(to_original_line(line), part) for line, part in query_file.unused])

    @property
    def notes(self) -> tuple[str, ...]:
        """A note for each kind of unused part. Like a skip reason, it never quotes the file's content."""
        lines = {kind: sorted({line for line, part in self.unused if part is kind}) for kind in UnusedPart}
        return tuple(
            f"Shardlift ignored {kind} (line {format_names([*map(str, numbers)])})"
            for kind, numbers in lines.items()
            if numbers
        )

    def _read_entries(self, entries: deque[Entry], defaults: _Draft) -> None:
        while entries:
            match entry := entries.popleft():
                case Query() if _has_undecodable_text(entry):
                    self.skipped.append((entry.line, Skip.ENCODING))
                case Query():
                    self.queries.append(entry)
                case SkippedEntry():
                    self.skipped.append((entry.line, entry.reason))
                case RequestLine():
                    self._read_request(entry, RecordReader(), entries)
                case JsonEntry(value=list(items)) if items:
                    entries.extendleft(JsonEntry(_get_line_number(item, entry.line), item) for item in reversed(items))
                case JsonEntry() if logged := parse_log_record(entry.value, entry.line):
                    entries.appendleft(SkippedEntry(entry.line, logged) if isinstance(logged, Skip) else logged)
                case JsonEntry() if not resembles_header(entry.value):
                    self._read_record(entry, defaults.at_line(entry.line))
                case JsonEntry():
                    self._read_header(entry, _pop_body(entries), defaults)

    def _read_header(self, header: JsonEntry, body: JsonEntry | None, defaults: _Draft) -> None:
        if body is None:
            self.skipped.append((header.line, Skip.NO_BODY))
        else:
            self._add_record(defaults.at_line(body.line), RecordReader(header.value), [body], typed=True)

    def _read_request(self, request: RequestLine, record: RecordReader, following: deque[Entry]) -> None:
        """Read a request with a URL. `record` is empty unless the request comes from a JSON record."""
        line = request.line
        target = RequestTarget.parse(request.method, request.target)
        query = target.to_query(line)
        bodies = _pop_bodies(target, following) if request.bodies is None else request.bodies
        if isinstance(query, Skip):
            content = [record.fields, *(body.value for body in bodies)]
            if query is Skip.NOT_A_SEARCH and target.could_be_search and any(map(_resembles_search, content)):
                query = Skip.OTHER_PATH
            self.skipped += [(line, query), *((body.line, Skip.OTHER_BODY) for body in bodies if body.line != line)]
            return
        unused = set(request.unused)
        if record.apply_indices(query) != query:  # the record and its URL have different indices
            unused.add(UnusedPart.ESSENTIAL)
        if query.is_pipeline_simulation and target.params.keys() - {"pretty"}:
            unused.add(UnusedPart.DELIVERY)
        draft = _Draft(record.apply_params(query), frozenset(unused))
        if "_msearch" not in target.path:
            self._add_record(draft, record, bodies)
        elif len(request.target) > _MSEARCH_URL_MAX:
            self.skipped.append((line, Skip.OTHER_PATH))
        else:
            draft = draft.update(draft.query, classify_keys(record.fields, record.used, query))
            self._read_entries(deque(bodies or [JsonEntry(line, problem=Skip.NO_BODY)]), draft)

    def _read_record(self, entry: JsonEntry, draft: _Draft) -> None:
        """Read a search body, a JSON Lines record, or benchmark operations."""
        fields = entry.value
        line = entry.line
        if not isinstance(fields, dict):
            self.skipped.append((line, entry.problem or _classify_unknown_value(fields)))
            return
        record = RecordReader(fields)
        body = record.take("body")
        bodies = scan_body(body, line) if isinstance(body, str) else [] if body is None else [JsonEntry(line, body)]
        bodies = [JsonEntry(line, problem=entry.problem)] if entry.problem else bodies
        operation = str(record.take("operation-type") or "search")
        method = str(record.take("method") or "GET")
        if any(isinstance(fields.get(key), dict | list) for key in _OPERATION_LISTS):
            self._read_operations(RecordReader(fields), draft)
        elif url := record.take("path", "url"):
            request = RequestLine(line, method if method.isalpha() else "GET", str(url), bodies, draft.unused)
            self._read_request(request, record, deque())
        elif reason := _find_operation_problem(operation, entry):
            self.skipped.append((line, reason))
        elif bodies or "operation-type" in fields:
            self._add_record(draft, record, bodies, typed="operation-type" in fields)
        elif fields.keys() & SEARCH_KEYS:
            self._add_record(draft, record, [JsonEntry(line, record.take_inline_body())])
        else:
            self.skipped.append((line, _classify_unknown_value(fields)))

    def _read_operations(self, record: RecordReader, draft: _Draft) -> None:
        """Read the entries that a record contains. Its other keys could apply to all of them."""
        line = draft.query.line
        nested = [record.take(key) for key in _OPERATION_LISTS if isinstance(record.fields.get(key), dict | list)]
        if index := get_track_index(record.fields):
            draft = draft.update(replace(draft.query, indices=(index,)))
        if "corpora" in record.fields or index:  # a track, whose `indices` are definitions
            record.take("indices")
        count = len(self.queries)
        if is_ambiguous := any(map(is_request_part_name, record.fields.keys() - record.used)):
            draft = draft.update(draft.query, [UnusedPart.ESSENTIAL])
        skipped = len(self.skipped)
        self._read_entries(deque(JsonEntry(_get_line_number(item, line), item) for item in nested), draft)
        if is_ambiguous and all(reason in HARMLESS for _, reason in self.skipped[skipped:]):
            self.skipped.append((line, Skip.UNUSED_PART))  # the record itself may be the search
        elif len(self.queries) > count and record.fields.keys() - record.used:
            self.unused.append((line, UnusedPart.KEY))

    def _add_record(
        self, draft: _Draft, record: RecordReader, bodies: Sequence[JsonEntry], *, typed: bool = False
    ) -> None:
        """Complete a query from a record and its body. With `typed`, the record's `type` is a mapping type."""
        line = draft.query.line
        body, *others = bodies or [JsonEntry(line, {})]
        if others or body.problem or not isinstance(body.value, dict):
            self.skipped.append((body.line, body.problem or Skip.INVALID_JSON))
            return
        query = record.apply_params(record.apply_indices(replace(draft.query, body=body.value)))
        query = record.apply_mapping_types(query) if typed else query
        unused = {*draft.unused, *classify_keys(record.fields, record.used, query)}
        if has_dropped_options(query):
            unused.add(UnusedPart.DELIVERY)
        if reason := _find_query_problem(query, unused):
            self.skipped.append((line, reason))
        else:
            self.queries.append(query)
            self.unused += [(line, part) for part in sorted(unused)]


def _find_operation_problem(operation: str, entry: JsonEntry) -> Skip | None:
    if operation in {"esql", "sql", "eql"} or isinstance(entry.value.get("query"), str):
        return Skip.OTHER_LANGUAGE
    if has_path_variable(operation):
        return Skip.VARIABLE
    if operation not in _SEARCH_OPERATIONS:
        is_write = operation.startswith(_WRITE_OPERATIONS)
        has_search = not is_write and mentions_search(json.dumps(entry.value.get("body")))
        return Skip.UNUSED_PART if has_search or normalize_name(operation) == "search" else Skip.NOT_A_SEARCH
    is_external = "param-source" in entry.value or operation == "vector-search"
    return entry.problem or (Skip.EXTERNAL_BODY if is_external else None)


def _find_query_problem(query: Query, unused: set[UnusedPart]) -> Skip | None:
    if has_variable(query):
        return Skip.VARIABLE
    if _has_undecodable_text(query):
        return Skip.ENCODING
    if UnusedPart.ESSENTIAL in unused or has_duplicate_keys(query.body):
        return Skip.UNUSED_PART
    return Skip.POINT_IN_TIME if "pit" in query.body and not query.indices else None


def _has_undecodable_text(query: Query) -> bool:
    return _UNDECODABLE in json.dumps([query.indices, query.params, query.body], ensure_ascii=False)


def _classify_unknown_value(value: object) -> Skip:
    if has_slow_log_fields(json.dumps(value)):
        return Skip.OTHER_LAYOUT
    return Skip.UNUSED_PART if could_hold_search(value) else Skip.NOT_A_SEARCH


def _resembles_search(value: object) -> bool:
    return (isinstance(value, dict) and not SEARCH_KEYS.isdisjoint(value)) or mentions_search(json.dumps(value))


def _get_line_number(value: object, default: int) -> int:
    return max(value.line, default) if isinstance(value, JsonObject) else default


def _is_standalone_entry(value: object) -> bool:
    """Return whether a JSON value is a separate request rather than the previous request's body.

    A separate request specifies its own index, URL or benchmark operation.
    """
    if not isinstance(value, dict):
        return isinstance(value, list)
    fields = {key.casefold(): item for key, item in value.items()}
    has_index = isinstance(fields.get("index", fields.get("indices")), str | list)
    return (
        (has_index and (is_header(fields) or bool(fields.keys() & {"body", "request", *SEARCH_KEYS})))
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
    elif (target.can_have_body or _is_followed_by_search(target, entries)) and (body := _pop_body(entries)):
        bodies.append(body)
    return bodies


def _is_followed_by_search(target: RequestTarget, entries: deque[Entry]) -> bool:
    """Return whether the next value may be meant for this request. On its own, it would search all indices."""
    following = entries[0] if entries else None
    return target.could_be_search and isinstance(following, JsonEntry) and _resembles_search(following.value)


def _is_unambiguous_body(target: RequestTarget, body: JsonEntry) -> bool:
    """Return whether a JSON value is definitely this request's body.

    Some bodies, such as a document being indexed, can look like a separate request.
    """
    if body.problem is Skip.EXTERNAL_BODY:
        return "_msearch" not in target.path
    if not isinstance(target.to_query(body.line), Skip) or not target.can_have_body or not isinstance(body.value, dict):
        return False
    is_cluster_api = target.path[:1] in {("_snapshot",), ("_security",)}
    return target.is_document_write or (is_cluster_api and "indices" in body.value and is_header(body.value))


def _is_bulk_action(value: object) -> bool:
    return isinstance(value, dict) and any(isinstance(value.get(action), dict) for action in _BULK_ACTIONS)
