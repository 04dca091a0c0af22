"""A parser for search slow log entries, in the text and JSON layouts of both engines and of log collectors."""

import json
import re
from collections.abc import Mapping
from typing import Any

from shardlift.comparison.parsers.entries import Skip, parse_json
from shardlift.comparison.parsers.unused_parts import INDEX_NAMES, mentions_search, normalize_name
from shardlift.model.comparison import Origin, Query

_TEXT_LINE = re.compile(r"\[\d{4}-\d\d-\d\d[T ]\d\d:\d\d")
_JSON_LINE = re.compile(r'\{ ?"(?:@timestamp|type|timestamp)": ?".{0,200}"(?:log\.)?level": ?"')
_JOURNAL_CURSOR = "__CURSOR"
_DOCKER_LINE = '{"log":'
# The prefix that `grep`, syslog, `kubectl logs` or Docker adds to a line. Excludes comments, requests and commands.
_PREFIX = re.compile(
    r"(?!\s|#|//|(?i:GET|POST|PUT|DELETE|HEAD|PATCH) )(?:(?!curl)[^{\"'$]){1,300}?"
    r"(?=(?<!\[)\{|\[\d{4}-[\dT:,.+Z -]{10,30}\]\[[A-Z])"
)
_CONTAINER_PREFIX = re.compile(r"[\w.-]{1,100}(?:\d| ) {1,100}\| |\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z ")
# The time, host and process that start a line in the `short` output modes of `journalctl`.
_JOURNAL_PREFIX = re.compile(
    r"(?:[\w.]{2,6} [ \d]\d \d\d:[\d:.]{5,12}|(?:\w{3} )?\d{4}-\d\d-\d\d[T ][\d:.+Z-]{8,22}(?: [\w+-]{3,5})?"
    r"|\d{10}\.\d{6}|\[[ \d]{5,12}\.\d{6}\]) (?:[\w.-]{1,255} )?[\w.@()/-]{1,100}(?:\[\d{1,10}\])?:(?: |$)"
)
# The separators and explanations that `journalctl` adds.
_JOURNAL_LINE = re.compile(
    r"-- (?:Boot \w{32} --|Reboot --|No entries --|(?:Logs begin|Journal begins) at )|\u2591\u2591"
)
_TYPES = re.compile(r'\btypes(?:\[{1,2}|="\[)[\\"]{0,4}([\w.-]{1,255})')
_SEARCH_LOGGER = re.compile(r"(?:i\.s\.s|search\.slowlog)\.(?:query|fetch)|search_(?:request_)?slowlog|search_type\[")
_WRAPPERS = ("log", "message", "MESSAGE", "@message")
_WRAPPERS_MAX = 2
_SHARD = re.compile(r"\[([^\s\[\]]{1,255})\]\[\d{1,9}\]")
_INDICES = re.compile(r"indices\[{1,2}([^\[\]]{0,4000})\]")  # in OpenSearch's request slow log
_ECS_PREFIX = "elasticsearch.slowlog."
_SOURCE = " source["
_QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"')
_DECODER = json.JSONDecoder(strict=False)


def parse_log_line(text: str, line: int, depth: int = 0) -> Query | Skip | None:
    """Parse a log line into a query or a skip reason. Return None if the text is not a log line."""
    entry = text[prefix.end() :] if (prefix := _PREFIX.match(text)) else text
    if (parsed := _parse_json_line(entry, line, depth)) is not None:
        return parsed
    has_fields = "took_millis[" in text and not text.lstrip().startswith(("{", '"', "#", "//"))
    is_collected = any(pattern.match(text) for pattern in (_CONTAINER_PREFIX, _JOURNAL_PREFIX, _JOURNAL_LINE))
    is_other_output = is_collected and not mentions_search(text) and "curl" not in text
    if has_fields or is_other_output or _TEXT_LINE.match(text) or _TEXT_LINE.match(entry):
        return _parse_message(text, line)
    return None


def parse_log_record(record: object, line: int, depth: int = 0) -> Query | Skip | None:
    """Parse a JSON log record into a query or a skip reason.

    Return None unless the record is a slow log entry, or a log collector's wrapper around one.
    """
    if not isinstance(record, dict):
        return None
    fields = {key.removeprefix(_ECS_PREFIX): value for key, value in record.items()}
    if "search_type" in fields and ("took_millis" in fields or fields.keys() >= {"source", "message"}):
        return _parse_fields(fields, line)
    inner = next((wrapped for key in _WRAPPERS if isinstance(wrapped := fields.get(key), str)), "").strip()
    is_collected = fields.keys() >= {"log", "stream"} or _JOURNAL_CURSOR in fields
    if depth == _WRAPPERS_MAX or not (is_collected or has_slow_log_fields(inner)):
        return None
    parsed = parse_log_line(inner, line, depth + 1)
    return parsed or (Skip.OTHER_LAYOUT if has_slow_log_fields(inner) else Skip.OTHER_LOG)


def has_slow_log_fields(text: str) -> bool:
    return "search_type" in text and "took_millis" in text


def _parse_json_line(text: str, line: int, depth: int) -> Query | Skip | None:
    has_layout = bool(_JSON_LINE.match(text)) or f'"{_ECS_PREFIX}' in text
    is_collected = text.startswith(_DOCKER_LINE) or _JOURNAL_CURSOR in text
    if not text.startswith("{") or not (has_layout or is_collected or has_slow_log_fields(text)):
        return None
    record = parse_json(text, line).value
    if (parsed := parse_log_record(record, line, depth)) is not None or not has_layout:
        return parsed
    if not isinstance(record, dict):
        return Skip.TRUNCATED if "slowlog" in text else Skip.OTHER_LOG
    if not any(key.removeprefix(_ECS_PREFIX) in {"message", "source"} for key in record):
        return None
    return Skip.OTHER_LAYOUT if _SEARCH_LOGGER.search(text) else Skip.OTHER_LOG


def _parse_fields(fields: Mapping[str, Any], line: int) -> Query | Skip:
    source = fields.get("source")
    indices = fields.get("indices", "")
    if isinstance(source, dict):  # Elasticsearch 7.1
        source = json.dumps(source)
    if not isinstance(source, str):
        return Skip.OTHER_LAYOUT
    if source.startswith('{\\"'):  # some layouts escape it twice
        source = parse_json(f'"{source}"', line).value or ""
    names = ",".join(map(str, indices)) if isinstance(indices, list) else indices
    head = f"{fields.get('message', '')} indices[{names}] types[{fields.get('types') or ''}] {fields['search_type']}"
    query = _build_query(head, source, line)
    if isinstance(query, Query) and not query.indices:
        named = (normalize_name(key) for key, value in fields.items() if value and value != "[]")
        return query if INDEX_NAMES.isdisjoint(named) else Skip.OTHER_LAYOUT
    return query


def _parse_message(text: str, line: int) -> Query | Skip:
    head, separator, source = text.partition(f" {_ECS_PREFIX}source=")
    if separator and "search_type=" in head:  # Elasticsearch 8 with the log4j2.properties of 7
        quoted = _QUOTED.match(source)
        return _build_query(head, parse_json(quoted[0], line).value or "", line) if quoted else Skip.TRUNCATED
    head, separator, source = text.partition(_SOURCE)
    if separator and "search_type[" in head:
        return _build_query(head, source, line)
    # The pattern `%.10000m` drops the start of a long message.
    return Skip.TRUNCATED if _SEARCH_LOGGER.search(head[:500]) or has_slow_log_fields(text) else Skip.OTHER_LOG


def _build_query(head: str, source: str, line: int) -> Query | Skip:
    try:
        end = 0 if source.startswith("]") else _DECODER.raw_decode(source)[1]
    except ValueError:
        return Skip.TRUNCATED
    except RecursionError:
        return Skip.TOO_DEEP
    if has_slow_log_fields(source[end:]):  # a second entry on the same line
        return Skip.OTHER_LAYOUT
    body = parse_json(source[:end] or "{}", line)
    if not isinstance(body.value, dict):
        return body.problem or Skip.INVALID_JSON
    named = _SHARD.search(head) or _INDICES.search(head)
    indices = tuple(named[1].replace(",", " ").split()) if named else ()
    endpoint = (types[1], "_search") if indices and (types := _TYPES.search(head)) else ("_search",)
    params = {"search_type": "dfs_query_then_fetch"} if "DFS_QUERY_THEN_FETCH" in head else {}
    return Query(Origin.FILE, indices, body.value, endpoint, params, line=line, logged=True)
