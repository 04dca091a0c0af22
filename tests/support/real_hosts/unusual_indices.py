"""Indices with unusual mappings and settings, such as long-lived clusters accumulate."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from tests.support.real_hosts import shop
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.shop import SECRET

_TEXT, _TAG = {"type": "text"}, {"type": "keyword"}
_DOCUMENTS = 60


@dataclass(frozen=True)
class UnusualIndex:
    """The definition of a test index.

    `document` and `header` build a document and its bulk action metadata from a sequence number. `then` lists the
    requests to send after indexing.
    """

    fields: dict[str, Any]
    document: Callable[[int], dict[str, Any]]
    settings: dict[str, Any] = field(default_factory=dict)
    mappings: dict[str, Any] = field(default_factory=dict)
    header: Callable[[int], dict[str, Any]] = lambda _: {}
    then: tuple[tuple[str, str, Any], ...] = ()


def _make_plain_document(at: int) -> dict[str, Any]:
    return {"body": f"{SECRET} word{at % 7} other{at % 3}", "tag": f"{SECRET}{at % 5}"}


def _make_document_with_all_types(at: int) -> dict[str, Any]:
    return _make_plain_document(at) | {
        "nanos": f"2021-03-{1 + at % 28:02}T01:02:03.{at:09}Z",
        "millis": 1_600_000_000_000 + at * 86_400_000,
        "far": ("0001-01-01", "9999-12-31", "1969-12-31")[at % 3],
        "large": (2**63 - 1, -(2**63), 2**53 + at)[at % 3],
        "huge": (1e300, -1e300, at * 1e-300)[at % 3],
        "loose": (at, str(at), SECRET, None, [at, at + 0.5])[at % 5],
        "address": (f"10.0.0.{at}", f"2001:db8::{at}")[at % 2],
        "place": ({"lat": at, "lon": -at}, f"{at},{at}", [at, at])[at % 3],
        "span": {"gte": at, "lt": at + 9},
        "flag": (True, "false")[at % 2],
        "blob": "emVicmE=",
        "hint": {"input": [f"{SECRET}{at}"], "weight": at},
        "odd": ('a"b\\c', "日本語 😀", "", "*?~/ (", "\u0000\n")[at % 5],
        "raw": {"any": [at, {"thing": SECRET}]},
        "a.b": at,
        "orders": [{"lines": [{"item": f"{SECRET}{at % 4}"}]}],
    }


_BASIC_FIELDS = {"body": _TEXT, "tag": _TAG}
_ALL_TYPES = {
    "body": _TEXT | {"copy_to": "all", "fields": {"exact": _TAG | {"ignore_above": 20}}},
    "tag": _TAG | {"normalizer": "lowercase"},
    "all": _TEXT,
    "label": {"type": "alias", "path": "tag"},
    "nanos": {"type": "date_nanos"},
    "millis": {"type": "date", "format": "epoch_millis"},
    "far": {"type": "date"},
    "large": {"type": "long"},
    "huge": {"type": "double"},
    "loose": {"type": "integer", "ignore_malformed": True},
    "address": {"type": "ip"},
    "place": {"type": "geo_point"},
    "span": {"type": "integer_range"},
    "flag": {"type": "boolean"},
    "blob": {"type": "binary"},
    "hint": {"type": "completion"},
    "odd": _TAG | {"fields": {"text": _TEXT}},
    "raw": {"type": "object", "enabled": False},
    "a": {"properties": {"b": {"type": "short", "index": False}}},
    "orders": {"type": "nested", "properties": {"lines": {"type": "nested", "properties": {"item": _TAG}}}},
}
KINDS = {
    "types": UnusualIndex(_ALL_TYPES, _make_document_with_all_types, {"number_of_shards": 5}, {"dynamic": "strict"}),
    "bücher%+2020": UnusualIndex(
        _BASIC_FIELDS | {"one": _TAG}, _make_plain_document, header=lambda at: {"_id": f"../{SECRET} ?#%ü/{at}"}
    ),
    "routed": UnusualIndex(
        _BASIC_FIELDS,
        _make_plain_document,
        {"number_of_shards": 4, "routing_partition_size": 2},
        {"_routing": {"required": True}},
        lambda at: {"routing": f"{SECRET} {at % 3}"},
    ),
    "sorted": UnusualIndex(
        _BASIC_FIELDS, _make_plain_document, {"sort.field": "tag", "codec": "best_compression", "hidden": True}
    ),
    "frozen": UnusualIndex(
        _BASIC_FIELDS | {"two": _TAG}, _make_plain_document, then=(("PUT", "_settings", {"index.blocks.write": True}),)
    ),
    "pruned": UnusualIndex(_BASIC_FIELDS, _make_plain_document, mappings={"_source": {"excludes": ["tag"]}}),
    "bare": UnusualIndex(_BASIC_FIELDS, _make_plain_document, mappings={"_source": {"enabled": False}}),
    "unmapped": UnusualIndex({}, _make_plain_document, mappings={"dynamic": False}),
    "long": UnusualIndex({"body": _TEXT}, lambda at: {"body": f"{SECRET} word{at} " * (100_000 if at < 6 else 1)}),
    "shut": UnusualIndex(_BASIC_FIELDS, _make_plain_document, then=(("POST", "_close", None),)),
    ".dashboards": UnusualIndex(_BASIC_FIELDS, _make_plain_document),
}
STREAM = ".ds-events-000001"


def create_unusual_indices(books: BooksCluster) -> None:
    """Create all indices in `KINDS`, plus a data stream on OpenSearch.

    The Elasticsearch test archives lack the data streams module.
    """
    for name, kind in KINDS.items():
        path = quote(name, safe="")
        settings, mappings = {"number_of_replicas": 0, **kind.settings}, {"properties": kind.fields, **kind.mappings}
        books.request("PUT", f"/{path}", {"settings": settings, "mappings": mappings}).raise_for_status()
        shop.index_documents(books, path, [kind.document(at) for at in range(_DOCUMENTS)], kind.header)
        for method, rest, body in kind.then:
            books.request(method, f"/{path}/{rest}", body).raise_for_status()
    if books.engine == "opensearch":
        template = {
            "index_patterns": ["events"],
            "data_stream": {},
            "template": {"settings": {"number_of_replicas": 0}},
        }
        books.request("PUT", "/_index_template/events", template).raise_for_status()
        shop.index_documents(
            books, "events", [_make_plain_document(at) | {"@timestamp": at} for at in range(_DOCUMENTS)]
        )
