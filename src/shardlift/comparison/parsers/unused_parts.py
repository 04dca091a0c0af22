"""Classification of the parts of a query file entry that its parser does not use.

A part that could be the body, the index or a parameter makes the entry "not compared". Other parts get a note.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from shardlift.comparison.parsers.entries import JsonObject, UnusedPart
from shardlift.comparison.parsers.targets import has_search_api_name
from shardlift.model.comparison import Query

SEARCH_KEYS = frozenset({
    "query", "aggs", "aggregations", "size", "sort", "suggest", "knn", "retriever", "post_filter", "_source", "from",
})  # fmt: skip
INDEX_NAMES = frozenset({"index", "indices", "indexes", "indexname", "indexpattern", "idx", "alias", "datastream"})
REQUEST_NAMES = INDEX_NAMES | {
    "body", "data", "payload", "json", "request", "requestbody", "dsl", "search", "path", "url", "uri", "endpoint",
    "params", "parameters", "requestparams", "queryparams", "querystring", "qs", "args", "q",
}  # fmt: skip
"""The usual names for the parts of a request, in the form that `normalize_name` returns."""
_PARAMETER_NAMES = frozenset({
    "routing", "searchtype", "searchpipeline", "df", "defaultoperator", "analyzer", "analyzewildcard", "lenient",
    "minscore", "terminateafter", "tracktotalhits", "trackscores", "typedkeys", "resttotalhitsasint", "explain",
    "fields", "storedfields", "docvaluefields", "source", "sourceincludes", "sourceexcludes", "searchafter", "target",
})  # fmt: skip
# Keys that describe a request or its response, followed by those that control a benchmark.
LABEL_NAMES = frozenset({
    "name", "id", "title", "label", "description", "comment", "note", "tags", "meta", "timestamp", "time", "date",
    "user", "host", "status", "took", "headers", "response", "expected",
    "assertions", "cache", "pages", "resultsperpage", "detailedresults", "requesttimeout", "opaqueid", "iterations",
    "warmupiterations", "clients", "targetthroughput", "includeinreporting",
})  # fmt: skip
_CONNECTION_HEADERS = frozenset({"contenttype", "contentlength", "accept", "authorization", "host"})
_SEARCH_JSON = re.compile(
    r"""["'](?:query|aggs|aggregations|suggest|knn|retriever|highlight|collapse|bool|terms?|range|query_string"""
    r"""|(?:multi_)?match(?:_all|_phrase)?)\\{0,3}["'] ?: ?\{""",
    re.IGNORECASE,
)
_BODY_OR_PARAMETERS = re.compile(r"\s{0,80}(?:\{(?!\{)|@|[?&]?[\w.]{1,80}=)")


def normalize_name(name: str) -> str:
    return "".join(filter(str.isalnum, name)).casefold()


def is_request_part_name(name: str) -> bool:
    plain = normalize_name(name)
    return plain in REQUEST_NAMES or plain in _PARAMETER_NAMES or plain in SEARCH_KEYS


def mentions_search(text: str) -> bool:
    return has_search_api_name(text) or bool(_SEARCH_JSON.search(text))


def resembles_request_part(text: str) -> bool:
    return bool(_BODY_OR_PARAMETERS.match(text)) or mentions_search(text)


def could_hold_search(value: object) -> bool:
    """Return whether a JSON value in no supported layout could still describe a search."""
    fields = value.items() if isinstance(value, dict) else ()
    # An object named `index` is a bulk action or a group of settings.
    names = {normalize_name(key) for key, item in fields if not (key == "index" and isinstance(item, dict))}
    return bool(names & (REQUEST_NAMES | SEARCH_KEYS)) or mentions_search(json.dumps(value))


def classify_keys(record: Mapping[str, Any], used: Collection[str], query: Query) -> Iterator[UnusedPart]:
    """Classify the keys of a record that were not used to build the query."""
    if isinstance(record, JsonObject) and record.has_duplicate_keys:
        yield UnusedPart.ESSENTIAL
    for key, value in record.items():
        if key not in used and value not in (None, "", [], {}):
            yield UnusedPart.ESSENTIAL if _could_be_essential(key, value, query) else UnusedPart.KEY


def _could_be_essential(key: str, value: object, query: Query) -> bool:
    if normalize_name(key) in LABEL_NAMES:
        return not query.body and bool(_SEARCH_JSON.search(json.dumps(value)))
    if is_request_part_name(key) or isinstance(value, dict | list):
        return True
    # Any text could be the part that the query lacks.
    return isinstance(value, str) and (resembles_request_part(value) or not (query.indices and query.body))


def classify_header(header: str) -> Iterator[UnusedPart]:
    """Classify an HTTP header. One that only concerns the connection yields nothing."""
    name, _, value = header.partition(":")
    if is_request_part_name(name) or _SEARCH_JSON.search(header) or value.lstrip().startswith('{"'):
        yield UnusedPart.ESSENTIAL
    elif normalize_name(name) not in _CONNECTION_HEADERS or "compatible-with" in value:
        yield UnusedPart.HEADER


def has_duplicate_keys(value: object) -> bool:
    """Return whether parsing dropped a part of this JSON value, because its key occurs again."""
    if isinstance(value, JsonObject) and value.has_duplicate_keys:
        return True
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return any(map(has_duplicate_keys, items))
