"""Reads one line of a search slow log, in the text and JSON layouts of both engines."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from shardlift.comparing.reading.entries import Skip, parse_json
from shardlift.model.comparison import Origin, Query

_TEXT_LINE = re.compile(r"\[\d{4}-\d\d-\d\d[T ]\d\d:\d\d")
_JSON_LINE = re.compile(r'\{ ?"(?:@timestamp|type|timestamp)": ?".{0,200}"(?:log\.)?level": ?"')
_SHARD = re.compile(r"\[([^\s\[\]]{1,255})\]\[\d{1,9}\]")
_INDICES = re.compile(r"indices\[{1,2}([^\[\]]{0,4000})\]")  # of OpenSearch's request slow log
_ECS_PREFIX = "elasticsearch.slowlog."
_SOURCE = " source["
_QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"')
_DECODER = json.JSONDecoder(strict=False)


def parse_log_line(text: str, line: int) -> Query | Skip | None:
    """Return the search, or why this log line has none. None: it is not a log line."""
    if text.startswith("{") and (_JSON_LINE.match(text) or f'"{_ECS_PREFIX}' in text):
        entry = parse_json(text, line).value
        if isinstance(entry, dict):
            return _parse_fields({key.removeprefix(_ECS_PREFIX): one for key, one in entry.items()}, line)
        return Skip.TRUNCATED if "slowlog" in text else Skip.OTHER_LOG
    # Syslog and `grep` put a prefix before the timestamp.
    prefixed = "took_millis[" in text and not text.lstrip().startswith(("{", '"', "#", "//"))
    return _parse_message(text, line) if prefixed or _TEXT_LINE.match(text) else None


def _parse_fields(fields: Mapping[str, Any], line: int) -> Query | Skip | None:
    if not fields.keys() & {"message", "source"}:
        return None
    message, source = str(fields.get("message", "")), fields.get("source")
    if "search_type" not in fields or not isinstance(source, str):
        return _parse_message(message, line)
    if source.startswith('{\\"'):  # some layouts escape it twice
        source = parse_json(f'"{source}"', line).value or ""
    return _build_query(f"{message} indices[{fields.get('indices', '')}]", source, line)


def _parse_message(text: str, line: int) -> Query | Skip:
    head, found, source = text.partition(f" {_ECS_PREFIX}source=")
    if found and "search_type=" in head:  # Elasticsearch 8 with the log4j2.properties of 7
        quoted = _QUOTED.match(source)
        return _build_query(head, parse_json(quoted[0], line).value or "", line) if quoted else Skip.TRUNCATED
    head, found, source = text.partition(_SOURCE)
    if found and "search_type[" in head:
        return _build_query(head, source, line)
    # The pattern `%.10000m` drops the start of a long message.
    of_search = any(logger in head[:200] for logger in ("i.s.s.", "search.slowlog", "search_type["))
    return Skip.TRUNCATED if of_search else Skip.OTHER_LOG


def _build_query(head: str, source: str, line: int) -> Query | Skip:
    try:
        end = 0 if source.startswith("]") else _DECODER.raw_decode(source)[1]
    except ValueError:
        return Skip.TRUNCATED
    except RecursionError:
        return Skip.TOO_DEEP
    body = parse_json(source[:end] or "{}", line)
    if not isinstance(body.value, dict):
        return body.problem or Skip.INVALID_JSON
    named = _SHARD.search(head) or _INDICES.search(head)
    indices = tuple(named[1].replace(",", " ").split()) if named else ()
    return Query(Origin.FILE, indices, body.value, line=line, logged=True)
