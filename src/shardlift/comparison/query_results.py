"""Conversion of queries to HTTP requests, and of responses to comparable results."""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlencode

from shardlift.model.comparison import Query, Reply, Request
from shardlift.planning.restore.dependencies import flatten_dict

_HITS_MAX, _PART_MAX = 1000, 200_000  # limits per result: number of hits, and characters per part
FULL_CONTENT_HITS = 10
"""The number of top hits whose content is compared. For the rest, only position and score are compared."""
# These keys either duplicate the scores, or differ between versions without affecting any client.
_IGNORED_KEYS = frozenset({"_type", "doc_count_error_upper_bound", "max_score", "_score", "score", "_ignored"})
_POSITION_KEYS = frozenset({"_index", "_id", "sort", "_shard", "_node", "_explanation"})
# The sandbox has little memory, no network, and a mostly read-only file system.
_SANDBOX_ERRORS = (
    "circuit_breaking_exception", "rejected_execution", "task_cancelled_exception", "timeout_exception",
    "out_of_memory_error", "no_shard_available", "unavailable_shards", "not_discovered_exception",
    "unknown_host_exception", "connect_exception", "Network is unreachable", "Read-only file system",
    "No space left on device",
)  # fmt: skip
_SCRIPT_CODE_ERROR = re.compile(
    r"dynamic [gs]etter \[|(?:dynamic|member|static) method \[|cannot (?:resolve|cast) ", re.IGNORECASE
)
TOO_LARGE = "its response is larger than 4 MiB"
_MATCH_KEYS = ("query", "min_score", "runtime_mappings")


@dataclass(frozen=True, slots=True)
class SearchHit:
    """A normalized search hit.

    `id` combines the index name and the document ID. `content` holds the remaining keys, such as `highlight`, with
    `_source` replaced by a digest.
    """

    id: str
    score: float | None
    sort: tuple[Any, ...] | None
    content: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class QueryResult:
    """The comparable parts of a response.

    `has_response`: False if the sandbox itself failed or timed out.
    `error`: the engine's error message.
    `total`: the hit count, which is a lower bound unless `exact` is set.
    `parts`: aggregations, suggestions and tokens.
    `documents`: for each input of an ingest pipeline, the flattened output fields or the error.
    `definition`: the index that a template created, as JSON text, which needs far less memory than its objects.
    """

    has_response: bool = True
    status: int = 0
    error: str = ""
    total: int | None = None
    exact: bool = True
    hits: tuple[SearchHit, ...] = ()
    parts: Mapping[str, Any] = field(default_factory=dict)
    warnings: frozenset[str] = frozenset()
    took_ms: int | None = None
    too_large: bool = False
    documents: tuple[Mapping[str, Any] | str, ...] = ()
    definition: str = ""

    @property
    def is_successful(self) -> bool:
        return self.has_response and not self.error

    @property
    def has_all_hits(self) -> bool:
        return self.exact and self.total == len(self.hits)


def build_query_path(query: Query, **more: str) -> str:
    parts = (",".join(quote(index, safe="", errors="surrogatepass") for index in query.indices),)
    rest = (quote(segment, safe="", errors="surrogatepass") for segment in query.endpoint)
    params = urlencode({**query.params, **more}, errors="surrogatepass")
    return f"/{'/'.join(filter(None, (*parts, *rest)))}{'?' * bool(params)}{params}"


def build_query_request(query: Query, *, may_write: bool = False) -> Request:
    """Build the HTTP request for a query.

    Searches use GET, because a version without mapping types would store a POST to `_doc/_search` as a document.

    Unless `may_write` is true, writes use `op_type=create`. The engine then parses the document but rejects it as a
    duplicate, which leaves the index segments unchanged.
    """
    if query.creates_index:
        return Request("PUT", build_query_path(query))
    if query.is_write:
        return Request(
            "PUT", build_query_path(query) if may_write else build_query_path(query, op_type="create"), query.body
        )
    uncached = {"request_cache": "false"} if query.endpoint == ("_search",) else {}
    return Request("GET", build_query_path(query, **uncached), query.body)


def disable_source(query: Query) -> Query:
    """Return a copy of the search with `_source` disabled, to reduce the response size."""
    params = {key: value for key, value in query.params.items() if not key.startswith("_source")}
    return replace(query, body={**query.body, "_source": False}, params=params)


def build_match_summary_query(query: Query, result: QueryResult) -> Query | None:
    """Build a query that aggregates over all documents that `query` matches.

    Return None if the result already contains every hit, or if the matches cannot be aggregated.
    """
    body = query.body
    params = {key: value for key, value in query.params.items() if key not in {"size", "from", "sort"}}
    limited = "terminate_after" in body or "terminate_after" in params or "knn" in body
    if not result.is_successful or result.has_all_hits or query.volatile or limited or query.endpoint != ("_search",):
        return None
    if "query" not in body and "q" not in params:
        return None
    numbers = {"numbers": {"stats": {"field": "_seq_no"}}}
    aggs = {"matches": {"filter": body.get("post_filter", {"match_all": {}}), "aggs": numbers}}
    decisive = {key: body[key] for key in _MATCH_KEYS if key in body}
    return replace(query, body={**decisive, "size": 0, "aggs": aggs}, params=params)


def parse_match_summary(result: QueryResult) -> tuple[int, float] | None:
    """Extract the match count and the sum of sequence numbers from a `build_match_summary_query` result."""
    aggregation = next(iter(result.parts.get("aggregations", {}).values()), None) if result.is_successful else None
    numbers = next((value for value in (aggregation or {}).values() if isinstance(value, dict)), None)
    return None if numbers is None else (numbers["count"], numbers["sum"])


def parse_query_result(query: Query, reply: Reply) -> QueryResult:
    """Extract the comparable parts of a response."""
    body = reply.body
    warnings = frozenset(reply.warnings)
    if not reply.status or not isinstance(body, dict) or body.get("timed_out"):
        return QueryResult(has_response=False, too_large=reply.too_large)
    accepted = reply.status < HTTPStatus.MULTIPLE_CHOICES or (query.is_write and reply.status == HTTPStatus.CONFLICT)
    failures = body.get("_shards", {}).get("failures", ())
    if not accepted or failures:
        error = format_engine_error(failures[0].get("reason") if accepted else body.get("error")) or "no reason"
        return QueryResult(not _is_sandbox_failure(body), reply.status, error, warnings=warnings)
    if query.is_pipeline_simulation and not query.is_validation_only:
        return _parse_pipeline_simulation(reply)
    hits = body.get("hits", {})
    total = hits.get("total", body.get("count"))
    return QueryResult(
        status=reply.status,
        total=total["value"] if isinstance(total, dict) else total,
        exact=not isinstance(total, dict) or total["relation"] == "eq",
        hits=tuple(
            _parse_hit(hit, whole=at < FULL_CONTENT_HITS) for at, hit in enumerate(hits.get("hits", ())[:_HITS_MAX])
        ),
        parts={
            name: _limit_size(_normalize_json(body[name]))
            for name in ("aggregations", "suggest", "tokens")
            if name in body
        },
        warnings=warnings,
        took_ms=body.get("took"),
    )


def _is_sandbox_failure(response: Mapping[str, Any] | None) -> bool:
    errors = json.dumps([(response or {}).get(key) for key in ("error", "_shards")])
    return any(error in errors for error in _SANDBOX_ERRORS)


def _parse_pipeline_simulation(reply: Reply) -> QueryResult:
    """Parse the response of an ingest pipeline simulation, in which a dropped document is null."""
    results = [doc or {} for doc in reply.body.get("docs", ())]
    documents = tuple(
        format_engine_error(result["error"]) if "error" in result else _flatten_pipeline_output(result.get("doc", {}))
        for result in results
    )
    errors = [document for document in documents if isinstance(document, str)]
    known = not any(map(_is_sandbox_failure, results))
    error = errors[0] if errors and (len(errors) == len(documents) or not known) else ""
    return QueryResult(known, reply.status, error, warnings=frozenset(reply.warnings), documents=documents)


def _flatten_pipeline_output(document: Mapping[str, Any]) -> dict[str, Any]:
    """Flatten a document that an ingest pipeline produced.

    A rounded ingest timestamp could be equal across runs on one version, and then be reported as a difference between
    versions. It is replaced with the exact timestamp, which varies between runs and is therefore ignored as noise.
    """
    now = document.get("_ingest", {}).get("timestamp")
    fields = flatten_dict(document.get("_source", {}))
    output = {key: now if now and now[:16] in str(value).replace(" ", "T") else value for key, value in fields}
    return {key: document.get(key) for key in ("_index", "_id", "_routing")} | output


def deduplicate_result(result: QueryResult, earlier: QueryResult) -> QueryResult:
    """Return a copy of the result that shares equal hits and parts with an earlier one, to save memory."""
    hits = earlier.hits if earlier.hits == result.hits else result.hits
    return replace(result, hits=hits, parts=earlier.parts if earlier.parts == result.parts else result.parts)


def format_engine_error(error: Any) -> str:
    """Format an engine error as its root cause, followed by the innermost cause if that adds information.

    The innermost message of a script error can reveal user data that the script read. It is therefore included only if
    it describes a problem in the script's source code.
    """
    if not isinstance(error, dict):
        return str(error or "")
    root = next(iter(error.get("root_cause") or ()), error)
    inner = (error.get("failed_shards") or [{}])[0].get("reason") or error
    while isinstance(inner.get("caused_by"), dict):
        inner = inner["caused_by"]
    message = f"{root.get('type')}: {root.get('reason') or ''}".removesuffix(": ")
    if "script_exception" in json.dumps(error) and not _SCRIPT_CODE_ERROR.match(inner.get("reason") or ""):
        return message if str(inner.get("type")) in message else f"{message}: {inner.get('type')}"
    has_no_detail = not inner.get("reason") or inner is error
    return message if has_no_detail or inner["reason"] in message else f"{message}: {inner['reason']}"


def _parse_hit(hit: Mapping[str, Any], *, whole: bool) -> SearchHit:
    content = _normalize_json({key: value for key, value in hit.items() if key not in _POSITION_KEYS}) if whole else {}
    sort = tuple(hit["sort"]) if "sort" in hit else None
    return SearchHit(f"{hit.get('_index')}/{hit.get('_id')}", hit.get("_score"), sort, content)


def _normalize_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key: _compute_digest(item) if key == "_source" else _normalize_json(item)
            for key, item in value.items()
            if key not in _IGNORED_KEYS
        }
    return list(map(_normalize_json, value)) if isinstance(value, list) else value


def _limit_size(part: Any) -> Any:
    """Truncate the long lists in a response part if the part exceeds the size limit."""
    return part if len(json.dumps(part)) <= _PART_MAX else _truncate_lists(part)


def _truncate_lists(value: Any, items: int = 20) -> Any:
    if isinstance(value, dict):
        return {key: _truncate_lists(item) for key, item in value.items()}
    return (
        [*map(_truncate_lists, value[:items]), *[len(value)] * (len(value) > items)]
        if isinstance(value, list)
        else value
    )


def _compute_digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]
