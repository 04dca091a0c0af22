"""The requests of an application on the day after the rebuild, and their answers in a form that twins must share.

The documented differences are left out: `_index`, scores, sequence numbers, the conversion of Joda patterns, and the
counter of a series that was rolled over early. An application writes to a series only after its own rollover, because
an early one also moves writes.
"""

import json
import random
import re
from collections.abc import Callable, Collection, Iterator
from typing import Any

from tests.support.twins.history import TENANTS, Family, History, make_document

Send = Callable[[str, str, Any], tuple[int, Any]]
Answer = tuple[str, Any]

_QUERIES = (
    {"match_all": {}},
    {"match": {"title": "quick"}},
    {"match_phrase": {"title": "brown fox"}},
    {"match": {"everything": "fox"}},
    {"term": {"title.raw": "quick thinking"}},
    {"term": {"code": "ab-1"}},
    {"term": {"code": "none"}},
    {"range": {"at": {"gte": "2021-04-01", "lt": "2021-08-01"}}},
    {"nested": {"path": "items", "query": {"term": {"items.sku": "s"}}, "ignore_unmapped": True}},
    {"term": {"items.sku": "t"}},
    {"match": {"fresh": "new"}},
    {"range": {"fresh_day": {"gte": "2024-01-01||-1d"}}},
    {"simple_query_string": {"query": "XY", "lenient": True}},
)
_OWN_SETTINGS = re.compile(r"index\.(uuid|creation_date|provided_name|version\..*|history\.uuid)")
# Whether the engine lists these depends on the version that has created the index.
_VERSION_SETTINGS = re.compile(
    r"index\.(replication\.type|routing\.allocation\.include\._tier_preference|number_of_routing_shards)"
)


def run_next_day(history: History, seed: int, send: Send, warned: Collection[str]) -> list[Answer]:
    """Return the answers. Nobody rolls over a series that the plan has `warned` about."""
    answers: list[Answer] = []
    for family in history.families:
        rng = random.Random(f"{seed} {family.stem}")
        answers += _read_definitions(family, send)
        if family.is_series and not any(name in warned for name in family.names[-1:]):
            answers += _roll_over(family, send)
        answers += _read_sources(family, send)
        answers += _write(family, rng, send)
    send("POST", "_refresh", None)
    for family in history.families:
        for target in dict.fromkeys((*family.names, family.writer, *family.aliases, f"{family.stem}*")):
            answers += _search(target, send)
    return [*answers, *_search("*,-.*", send), *_search("everything", send)]  # `_reindex` stores results in `.tasks`


def restore_by_pattern(history: History, seed: int, send: Send, run: Callable[..., int]) -> list[Answer]:
    """Take a snapshot and restore it under new names, both by pattern. `run` returns a command's exit code."""
    rng = random.Random(seed)
    stem = rng.choice(history.families).stem
    saved, restored = rng.choice(((f"{stem}*", "*"), ("*", f"{stem}*"), (f"*,-{stem}*", "*"), ("*", f"*,-{stem}*")))
    send("DELETE", ".tasks", None)
    codes = (
        run("snapshot", "create", "twin", "--name", "next-day", "--indices", saved),
        run("snapshot", "restore", "twin", "next-day", "--indices", restored, "--rename", "restored-*"),
    )
    hits = send("GET", "restored-*/_search?size=400&_source=false", None)[1]["hits"]["hits"]
    keys = {hit["_id"]: True for hit in hits}
    return [(f"snapshot of {saved}, and restore of {restored}", (codes, keys))]


def _read_sources(family: Family, send: Send) -> Iterator[Answer]:
    """Read all documents by ID, which no search pipeline affects."""
    documents = [
        {"_index": index, "_id": key} | ({"routing": tenant} if family.is_routed else {})
        for key, (index, tenant, _) in family.documents.items()
    ]
    found = send("POST", "_mget", {"docs": documents})[1]["docs"] if documents else ()
    yield f"sources of {family.stem}", {document["_id"]: document["_source"] for document in found}


def _read_definitions(family: Family, send: Send) -> Iterator[Answer]:
    for name in family.names:
        (index,) = send("GET", f"{name}?flat_settings", None)[1].values()
        mappings = {key: value for key, value in index["mappings"].items() if value != {}}
        yield f"mappings of {name}", json.loads(json.dumps(mappings).replace("uuuu-", "yyyy-"))
        settings = {
            key: value
            for key, value in index["settings"].items()
            if not _OWN_SETTINGS.fullmatch(key) and not _VERSION_SETTINGS.fullmatch(key)
        }
        yield f"settings of {name}", settings


def _roll_over(family: Family, send: Send) -> Iterator[Answer]:
    status, body = send("POST", f"{family.writer}/_rollover", family.rollover_body)
    yield f"rollover of {family.writer}", (status, body.get("new_index", "").rstrip("0123456789"))


def _write(family: Family, rng: random.Random, send: Send) -> Iterator[Answer]:
    def change(label: str, method: str, path: str, body: object, tenant: str, **params: object) -> Answer:
        params |= {"routing": tenant} if family.is_routed else {}
        status, answer = send(method, f"{path}?{'&'.join(f'{key}={value}' for key, value in params.items())}", body)
        return f"{label}: {method} {path}", (status, answer.get("_version"), answer.get("error", {}).get("type"))

    for number, more in enumerate(({}, {"fresh": "New Field", "fresh_day": "2024-01-01"}, {"price": "no number"})):
        key, tenant = f"{family.stem}.today.{number}", rng.choice(TENANTS)
        yield change("new", "PUT", f"{family.writer}/_create/{key}", make_document(rng, key, tenant) | more, tenant)
    for key in rng.sample(sorted(family.documents), min(4, len(family.documents))):
        index, tenant, version = family.documents[key]
        target = index if family.is_series else rng.choice((index, family.writer))
        path, document = f"{target}/_doc/{key}", make_document(rng, key, tenant)
        yield change("read", "GET", path, None, tenant)
        if family.is_versioned:
            yield change("late", "PUT", path, document, tenant, version=version - 1, version_type="external")
            yield change("newer", "PUT", path, document, tenant, version=version + 9, version_type="external")
        elif rng.random() < 0.7:
            yield change("update", "POST", f"{target}/_update/{key}", {"doc": {"price": 77}}, tenant)
        else:
            yield change("delete", "DELETE", path, None, tenant)


def _search(target: str, send: Send) -> Iterator[Answer]:
    header = {"index": target}
    lines = [line for query in _QUERIES for line in (header, {"query": query, "size": 400, "version": True})]
    lines += [header, {"size": 0, "aggs": {"values": {"terms": {"field": "code", "size": 20}}}}]
    for query, response in zip((*_QUERIES, "terms"), send("POST", "_msearch", lines)[1]["responses"], strict=True):
        hits = response.get("hits", {}).get("hits", ())
        found = {hit["_id"]: (hit["_version"], hit.get("_routing"), hit["_source"]) for hit in hits}
        buckets = response.get("aggregations", {}).get("values", {}).get("buckets", [])
        has_failed = "error" in response or response["_shards"]["failed"] > 0  # an additional empty index never fails
        yield f"search {target} for {query}", (has_failed, found, buckets)
