"""Reads the operator's queries: the console of Kibana or Dashboards, lines for `_msearch`, or JSON Lines."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from shardlift.model.comparison import Origin, Query

_TOKEN = re.compile(
    r"(?P<request>^[ \t]{0,80}(?:GET|POST|PUT|DELETE|HEAD|PATCH)[ \t][^\n]*)"
    r'|"""(?P<long>(?:[^"]|"(?!""))*)(?:""")?'
    r'|"(?:[^"\\\n]|\\.?)*"?'
    r"|(?P<comment>(?:#|//)[^\n]*|/\*(?:[^*]|\*(?!/))*(?:\*/)?)"
    r"|[^\"#/{}\[\],:\s]+|[\s\S]",
    re.MULTILINE | re.IGNORECASE,
)
_DEPTH_MAX = 60
_NO_JSON, _NO_SEARCH, _NO_BODY = "it is no valid JSON", "it is no search", "no search follows this header"
_ENDPOINTS = {
    ("_search",): ("_search",),
    ("_async_search",): ("_search",),
    ("_msearch",): ("_search",),
    ("_count",): ("_count",),
    ("_search", "template"): ("_search", "template"),
    ("_msearch", "template"): ("_search", "template"),
}
_HEADER = frozenset({
    "index", "indices", "type", "types", "preference", "routing", "search_type", "request_cache", "ignore_unavailable",
    "allow_no_indices", "expand_wildcards", "ignore_throttled", "allow_partial_search_results",
    "ccs_minimize_roundtrips", "timeout",
})  # fmt: skip
_SEARCH = frozenset({
    "query", "aggs", "aggregations", "size", "sort", "suggest", "knn", "retriever", "post_filter", "_source", "from",
})  # fmt: skip


@dataclass(frozen=True, slots=True)
class _Piece:
    """A line such as `GET books/_search`, or else a `value` of JSON. It has neither if nobody can read it."""

    line: int
    request: str = ""
    value: Any = None


@dataclass(slots=True)
class QueryFile:
    """`unread`: why a line was not taken, by its number. No reason repeats a word of the file."""

    queries: list[Query] = field(default_factory=list)
    unread: dict[int, str] = field(default_factory=dict)

    @classmethod
    def of(cls, text: str) -> QueryFile:
        found = cls()
        groups: list[list[_Piece]] = [[]]
        for piece in _pieces(text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")):
            if piece.request:
                groups.append([])
            groups[-1].append(piece)
        found._lines(groups[0], Query(Origin.FILE, (), {}))
        for first, *bodies in groups[1:]:
            found._request(first.line, first.request, bodies)
        return found

    def _request(self, line: int, request: str, bodies: list[_Piece]) -> None:
        query, several = _addressed(request, line)
        if query is None:
            self.unread[line] = _NO_SEARCH
        elif several:
            self._lines(bodies, query)
        elif bodies and not isinstance(bodies[0].value, dict):
            self.unread[bodies[0].line] = _NO_JSON
        else:
            self.queries.append(replace(query, body=bodies[0].value if bodies else {}))
            self._lines(bodies[1:], Query(Origin.FILE, (), {}))

    def _lines(self, pieces: list[_Piece], usual: Query) -> None:
        """Take headers with their searches, searches alone, and records of both."""
        header: _Piece | None = None
        for piece in pieces:
            value = piece.value
            if not isinstance(value, dict):
                self.unread[piece.line] = _NO_JSON if value is None else _NO_SEARCH
            elif value.keys() <= _HEADER and (header is None or value):
                if header is not None:
                    self.unread[header.line] = _NO_BODY
                header = piece
                continue
            elif header is not None:
                self._search(replace(usual, line=piece.line), header.value, value)
            else:
                self._record(replace(usual, line=piece.line), value)
            header = None
        if header is not None:
            self.unread[header.line] = _NO_BODY

    def _record(self, usual: Query, value: Mapping[str, Any]) -> None:
        body = _value(value["body"]) if isinstance(value.get("body"), str) else value.get("body", {})
        if address := value.get("path") or value.get("url"):
            self._request(usual.line, f"{value.get('method', 'GET')} {address}", [_Piece(usual.line, value=body)])
        elif "body" in value:
            self._search(usual, value, body)
        elif value.keys() & _SEARCH:
            self._search(usual, value, {key: one for key, one in value.items() if key not in {"index", "indices"}})
        else:
            self.unread[usual.line] = _NO_SEARCH

    def _search(self, usual: Query, header: Mapping[str, Any], body: Any) -> None:
        named = header.get("index", header.get("indices", list(usual.indices)))
        names = named.split(",") if isinstance(named, str) else named
        if not (isinstance(body, dict) and isinstance(names, list) and all(isinstance(one, str) for one in names)):
            self.unread[usual.line] = _NO_SEARCH
            return
        params = {key: str(header[key]) for key in ("routing", "search_type") if key in header}
        self.queries.append(replace(usual, indices=tuple(names), body=body, params={**usual.params, **params}))


def _addressed(request: str, line: int) -> tuple[Query | None, bool]:
    """Return the search of such a line, still without its body, and whether several follow. None: it is no search."""
    method, _, target = " ".join(request.split()).partition(" ")
    try:
        url = urlsplit(target.partition(" #")[0].partition(" //")[0].removesuffix(" HTTP/1.1"))
    except ValueError:
        return None, False
    parts = tuple(unquote(one) for one in url.path.split("/") if one)
    tail = parts[-2:] if parts[-2:] in _ENDPOINTS else parts[-1:]
    index, *types = parts[: -len(tail)] or ("",)
    if method.upper() not in {"GET", "POST"} or tail not in _ENDPOINTS or types[1:]:
        return None, False
    indices, params = tuple(filter(None, index.split(","))), dict(parse_qsl(url.query, keep_blank_values=True))
    return Query(Origin.FILE, indices, {}, (*types, *_ENDPOINTS[tail]), params, line=line), tail[0] == "_msearch"


def _pieces(text: str) -> Iterator[_Piece]:
    """Cut the text into requests and values. After one that is broken, the next line can begin anew."""
    line, begun, depth = 1, 0, 0
    parts: list[str] = []
    for token in _TOKEN.finditer(text):
        word = token[0]
        anew = word == "{" and text[token.start() - 1] == "\n" and parts and parts[-1] not in "[,:"
        if parts and (token["request"] or anew or (depth <= 0 and (word == "\n" or parts[-1] in "}]"))):
            yield from _values(begun, parts)
            parts, depth = [], 0
        if token["request"]:
            yield _Piece(line, request=word)
        elif not (token["comment"] or word.isspace()):
            begun = begun if parts else line
            parts.append(word if token["long"] is None else json.dumps(token["long"]))
            depth += (word in "{[") - (word in "}]")
        line += word.count("\n")
    yield from _values(begun, parts) if parts else ()


def _values(line: int, parts: list[str]) -> Iterator[_Piece]:
    value = _value(" ".join(parts))
    for one in value if isinstance(value, list) else [value]:
        yield _Piece(line, value=one)


def _value(text: str) -> Any:
    try:
        value = json.loads(text, strict=False, parse_constant=str)
    except (ValueError, RecursionError):
        return None
    level = [value]
    for _ in range(_DEPTH_MAX):
        level = [
            inner
            for one in level
            if isinstance(one, dict | list)
            for inner in (one.values() if isinstance(one, dict) else one)
        ]
        if not level:
            return value
    return None
