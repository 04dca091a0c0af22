"""Classification of requests by method and URL. Only the listed read-only endpoints count as queries."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from urllib.parse import parse_qsl, unquote

from shardlift.comparison.parsers.entries import Skip
from shardlift.comparison.parsers.variables import PLACEHOLDER, has_path_variable
from shardlift.model.comparison import Origin, Query

_ENDPOINTS = {
    ("_search",): ("_search",),
    ("_async_search",): ("_search",),
    ("_msearch",): ("_search",),
    ("_count",): ("_count",),
    ("_search", "template"): ("_search", "template"),
    ("_msearch", "template"): ("_search", "template"),
}
_HOST = re.compile(rf"[^/?]{{1,100}}://[^/?]*|[^/:]{{1,300}}:\d{{1,5}}(?=/)|(?:{PLACEHOLDER}):(?:{PLACEHOLDER})(?=/)")
_BASE = re.compile(rf"(?:{PLACEHOLDER})(?=/)")
_SEARCH_API = re.compile(
    r"(?<![A-Za-z0-9])_(?:(?:async|asynchronous|knn|rollup|fleet)_)?(?:m?search|count|sql|ppl|eql)(?![\w.])"
)
_OTHER_LANGUAGES = frozenset({"_sql", "_ppl", "_eql", "_query"})
_READS_WITH_BODY = _OTHER_LANGUAGES | {
    "_analyze", "_validate", "_explain", "explain", "_mget", "_termvectors", "_mtermvectors", "_rank_eval", "_render",
    "_field_caps", "_terms_enum", "_execute", "_search", "_knn_search", "_pit", "_mvt", "_simulate",
}  # fmt: skip
_WRITES_WITHOUT_BODY = frozenset({"_refresh", "_flush", "_forcemerge", "_open", "_close", "_cache"})
_OTHER_METHODS = frozenset({"PUT", "DELETE", "HEAD", "PATCH", "OPTIONS"})
_DOCUMENT_WRITES = frozenset({"_doc", "_create", "_update"})
_OTHER_APIS_WITH_QUERY = _READS_WITH_BODY | _DOCUMENT_WRITES | {
    "_bulk", "_reindex", "_update_by_query", "_delete_by_query", "_alias", "_aliases", "_rollover", "_clone", "_shrink",
    "_split", "_graph",
}  # fmt: skip
_TYPO_SIMILARITY = 0.8  # `_cuont` reaches it, and `_render/template` does not


def has_search_api_name(text: str) -> bool:
    return bool(_SEARCH_API.search(text))


@dataclass(frozen=True, slots=True)
class RequestTarget:
    method: str
    path: tuple[str, ...]
    params: Mapping[str, str]

    @classmethod
    def parse(cls, method: str, url: str) -> RequestTarget:
        path, _, params = _remove_host(url).partition("?")
        parts = tuple(unquote(segment) for segment in path.split("/") if segment)
        return cls(method.upper(), parts, dict(parse_qsl(params, keep_blank_values=True)))

    @property
    def can_have_body(self) -> bool:
        if self.method in {"GET", "HEAD", "DELETE"}:
            return "_count" in self.path or not _READS_WITH_BODY.isdisjoint(self.path) or self._is_misspelled
        return _WRITES_WITHOUT_BODY.isdisjoint(self.path)

    @property
    def is_document_write(self) -> bool:
        return self.method in {"PUT", "POST"} and not _DOCUMENT_WRITES.isdisjoint(self.path)

    @property
    def could_be_search(self) -> bool:
        """Whether only a search would explain a query in the body, because the path has no other API that takes one."""
        is_cluster_api = bool(self.path[1:]) and self._api == self.path
        return self.method in {"GET", "POST"} and not is_cluster_api and _OTHER_APIS_WITH_QUERY.isdisjoint(self.path)

    @property
    def _api(self) -> tuple[str, ...]:
        """The path without its index."""
        first = self.path[0] if self.path else ""
        return self.path if first.startswith("_") and first != "_all" else self.path[1:]

    @property
    def _is_misspelled(self) -> bool:
        if self.method == "POST" and self.path[:2] == ("_ingest", "pipeline"):  # only `_simulate` accepts POST there
            return True
        endpoints = ["/".join(endpoint) for endpoint in _ENDPOINTS if len(endpoint) == len(self._api)]
        return bool(get_close_matches("/".join(self._api).lower(), endpoints, cutoff=_TYPO_SIMILARITY))

    def to_query(self, line: int) -> Query | Skip:
        """Convert the target to a query with an empty body, or return the reason for skipping it."""
        if self.method not in {"GET", "POST"}:
            is_mistyped = self.method not in _OTHER_METHODS and any(map(has_search_api_name, self.path))
            return Skip.UNUSED_PART if is_mistyped else Skip.NOT_A_SEARCH
        if self.path[:2] == ("_ingest", "pipeline") and self.path[-1] == "_simulate" and not self.path[4:]:
            return Query(Origin.FILE, (), {}, self.path, line=line)
        tail = self.path[-2:] if self.path[-2:] in _ENDPOINTS else self.path[-1:]
        index, *types = self.path[: -len(tail)] or ("",)
        if tail not in _ENDPOINTS or types[1:]:
            return self._get_skip_reason(ends_in_search=tail in _ENDPOINTS)
        indices = tuple(filter(None, index.split(",")))
        return Query(Origin.FILE, indices, {}, (*types, *_ENDPOINTS[tail]), self.params, line=line)

    def _get_skip_reason(self, *, ends_in_search: bool) -> Skip:
        last = self.path[-1] if self.path else ""
        if not _OTHER_LANGUAGES.isdisjoint(self.path):
            return Skip.OTHER_LANGUAGE
        if ends_in_search:  # plugins have searches for their own objects, such as monitors
            return Skip.NOT_A_SEARCH if self.path[0].startswith("_") else Skip.OTHER_PATH
        if has_path_variable(last) and not any(
            segment.startswith("_") and segment != "_all" for segment in self.path[:-1]
        ):
            return Skip.VARIABLE
        proxied = self.params.get("path", "")  # set by the Kibana or Dashboards console
        run_together = (segment for segment in self.path if segment.split()[1:])  # the URL and the text after it
        return (
            Skip.OTHER_PATH
            if self._is_misspelled or any(map(has_search_api_name, (last.lower(), proxied, *run_together)))
            else Skip.NOT_A_SEARCH
        )


def _remove_host(url: str) -> str:
    """Strip the scheme and host from a URL. A leading variable is kept if it may contain the index name."""
    if host := _HOST.match(url):
        return url[host.end() :]
    if not (base := _BASE.match(url)) or "index" in base[0].lower():
        return url
    rest = url[base.end() :]
    return url if rest.startswith("/_") and not rest.startswith(("/_all", "/_ingest/", "/_plugins/")) else rest
