"""Decides from method and URL whether a request is a query. Only the listed endpoints, which never write, are."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote

from shardlift.comparing.reading.entries import Skip
from shardlift.model.comparison import Origin, Query

_ENDPOINTS = {
    ("_search",): ("_search",),
    ("_async_search",): ("_search",),
    ("_msearch",): ("_search",),
    ("_count",): ("_count",),
    ("_search", "template"): ("_search", "template"),
    ("_msearch", "template"): ("_search", "template"),
}
_HOST = re.compile(
    r"https?://[^/]*|[^/:]{1,300}:\d{1,5}(?=/)|\{\{ ?\w{0,40}(?:host|url|base|server|endpoint)[^/]{0,80}", re.IGNORECASE
)
_OTHER_LANGUAGES = frozenset({"_sql", "_ppl", "_eql", "_query"})
_READS_WITH_BODY = _OTHER_LANGUAGES | {
    "_analyze", "_validate", "_explain", "explain", "_mget", "_termvectors", "_mtermvectors", "_rank_eval", "_render",
    "_field_caps", "_terms_enum", "_execute", "_search", "_knn_search", "_pit", "_mvt", "_simulate",
}  # fmt: skip
_WRITES_WITHOUT_BODY = frozenset({"_refresh", "_flush", "_forcemerge", "_open", "_close", "_cache"})


@dataclass(frozen=True, slots=True)
class Target:
    method: str
    path: tuple[str, ...]
    params: Mapping[str, str]

    @classmethod
    def parse(cls, method: str, url: str) -> Target:
        host = _HOST.match(url)
        path, _, params = url[host.end() if host else 0 :].partition("?")
        parts = tuple(unquote(one) for one in path.split("/") if one)
        return cls(method.upper(), parts, dict(parse_qsl(params, keep_blank_values=True)))

    @property
    def takes_body(self) -> bool:
        if self.method in {"GET", "HEAD", "DELETE"}:
            return "_count" in self.path or not _READS_WITH_BODY.isdisjoint(self.path)
        return _WRITES_WITHOUT_BODY.isdisjoint(self.path)

    def to_query(self, line: int) -> Query | Skip:
        """Return the query without its body."""
        if self.method not in {"GET", "POST"}:
            return Skip.NOT_A_SEARCH
        if self.path[:2] == ("_ingest", "pipeline") and self.path[-1] == "_simulate" and not self.path[4:]:
            return Query(Origin.FILE, (), {}, self.path, line=line)
        tail = self.path[-2:] if self.path[-2:] in _ENDPOINTS else self.path[-1:]
        index, *types = self.path[: -len(tail)] or ("",)
        if tail not in _ENDPOINTS or types[1:]:
            return Skip.NOT_A_SEARCH if _OTHER_LANGUAGES.isdisjoint(self.path) else Skip.OTHER_LANGUAGE
        indices = tuple(filter(None, index.split(",")))
        return Query(Origin.FILE, indices, {}, (*types, *_ENDPOINTS[tail]), self.params, line=line)
