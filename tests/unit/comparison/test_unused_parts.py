"""Tests that every part of a query file entry is used, gets a note, or makes the entry "not compared"."""

import json

import pytest

from shardlift.comparison.index_selection import IndexCatalog
from shardlift.comparison.parsers.entries import HARMLESS, Skip, UnusedPart
from shardlift.comparison.parsers.query_file import QueryFile
from shardlift.comparison.query_results import build_query_path
from shardlift.comparison.routing import QueryRouter
from shardlift.comparison.stored_objects import StoredObjects
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.comparison import IndexMetadata
from tests.support.comparisons import NOW

BODY = '{"query": {"match": {"title": "chair"}}}'
CURL = "curl -X POST es:9200/shop/_search -H 'Content-Type: application/json' -d 'BODY'"
LOGGED = (
    "[2026-01-05T02:00:00,000][TRACE][i.s.s.query] [h1] [shop][0] took[1ms], took_millis[1], total_hits[0 hits], "
    "types[], stats[], search_type[QUERY_THEN_FETCH], total_shards[1], source[BODY], id[], "
)


def parse(text: str) -> QueryFile:
    return QueryFile.from_text(text.replace("BODY", BODY))


def list_failures(file: QueryFile) -> list[Skip]:
    return [reason for _, reason in file.skipped if reason not in HARMLESS]


@pytest.mark.parametrize(
    "text",
    [
        *(f'{{"path": "/shop/_search", "{key}": BODY}}' for key in ("query", "data", "Body", "anything", "meta")),
        *(f'{{"index": "shop", "{key}": BODY}}' for key in ("Body", "request", "anything")),
        *(f'{{"{key}": "shop", "body": BODY}}' for key in ("Index", "_index", "collection")),
        '{"Index": "shop", "query": {"match_all": {}}}',
        '{"Index": "shop"}\nBODY',
        '{"index": "shop", "search_pipeline": "p"}\nBODY',
        '{"index": "shop", "indices": ["other"], "body": BODY}',
        '{"index": "shop", "body": BODY, "size": 0}',
        '{"index": "shop", "body": BODY, "body": {}}',
        '{"index": "shop", "body": "{} {}"}',
        '{"index": "shop", "params": "q=title:chair"}',
        '{"index": "shop", "requests": [{"body": BODY}]}',
        '{"index": "shop", "body": BODY, "tasks": []}',
        '{"path": "/shop/_search", "params": "q=title:chair"}',
        '{"path": "/_search", "index": "shop", "body": BODY}',
        '{"path": "/shop/_search", "url": "/shop/_search?q=a"}',
        '{"path": "/shop/_search", "method": "search"}',
        '{"path": "/_msearch", "Index": "shop", "body": [{}, BODY]}',
        '{"url": "http://es:9200", "index": "shop", "body": BODY}',
        '{"Path": "/shop/_search"}',
        '{"operation-type": "search", "index": "shop", "Body": BODY}',
        '{"operation-type": "my-search", "body": BODY}',
        '{"operation-type": " search "}',
        '{"searches": [BODY]}',
        '{"match": {"title": "chair"}}',
        '["GET shop/_search"]',
        'GET shop/_search\n{"query": {"bool": {"must": [], "must": []}}}',
        'GET _search\n{"pit": {"id": "abc"}}',
        "GET _search\nindex: shop\n\nBODY",
        "GET shop/_search\nbody: BODY",
        "GET shop/_search HTTP/1.1\n  ?q=chair",
        "POST shop/_Search\nBODY",
        "POST shop/search\nBODY",
        CURL.replace("-d", "\N{EN DASH}d"),
        CURL.replace("-d", "\N{EM DASH}data"),
        CURL.replace(" ", "\N{NO-BREAK SPACE}"),
        *(
            f"{CURL[:at]}\N{NO-BREAK SPACE}{CURL[at + 1 :]}"
            for at, char in enumerate(CURL.rpartition(" ")[0])
            if char == " "
        ),
        *(CURL.replace("-d", typed) for typed in ("", "d", "-D", "-H", "-F", "--dta", "--Data", "--expand-data")),
        "curl es/shop/_search -K options.txt",
        "curl es/shop/_search ?q=chair",
        "curl es/shop/_search?q=red chair",
        "curl es/shop/_search -d",
        "curl es/shop/_search <<EOF\nBODY\nEOF",
        "curl $DATA_OPTION es/shop/_search",
        "#!/bin/sh\n  -H 'Accept: */*' -d '{}'",
        "#!/bin/sh\n./search.sh shop 'BODY'",
        LOGGED + LOGGED,
        '{"index": "shop", "took_millis": 1, "search_type": "QUERY_THEN_FETCH", "source": "{}"}',
    ],
)
def test_entry_is_not_compared_if_unused_part_could_be_essential(text: str) -> None:
    file = parse(text)
    assert (file.queries, len(list_failures(file))) == ([], 1)


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ('{"index": "shop", "body": BODY, "zebra": "zebra", "weight": 3, "meta": {"a": 1}}', UnusedPart.KEY),
        ('{"index": "shop", "name": "zebra", ' + BODY[1:], UnusedPart.KEY),
        ('{"path": "/shop/_search", "body": BODY, "description": "zebra"}', UnusedPart.KEY),
        ('{"index": "shop", "name": "zebra"} BODY', UnusedPart.KEY),
        ("GET shop/_search\nX-Opaque-Id: zebra\n\nBODY", UnusedPart.HEADER),
        (f"{CURL} -H 'Accept: application/vnd.elasticsearch+json; compatible-with=7'", UnusedPart.HEADER),
        (f"{CURL} --retry-delay 3 $AUTH", UnusedPart.ARGUMENT),
        ("GET shop/_search?scroll=1m\nBODY", UnusedPart.DELIVERY),
    ],
)
def test_other_unused_part_gets_note_without_values(text: str, part: UnusedPart) -> None:
    file = parse(f"\n{text}")
    assert [(query.indices, query.body) for query in file.queries] == [(("shop",), json.loads(BODY))]
    assert (file.skipped, file.unused, len(file.notes)) == ([], [(2, part)], 1)
    assert "zebra" not in file.notes[0]


@pytest.mark.parametrize(
    ("text", "path"),
    [
        (f"{CURL} -sSk -u a:b --cacert ca.pem -o out -w '%{{http_code}}'", "/shop/_search"),
        ('curl es/shop/_search -d \'{"a": "b\N{NO-BREAK SPACE}\N{EN DASH}"}\'', "/shop/_search"),
        ('{"path": "/shop/_search", "index": "shop", "params": null, "body": BODY}', "/shop/_search"),
        ('{"index": "a", "type": "b", "ignore_throttled": false}\nBODY', "/a/b/_search?ignore_throttled=false"),
        ('{"indices": [{"name": "shop"}], "operations": [{"operation-type": "search"}]}', "/shop/_search"),
        (LOGGED.replace("QUERY_", "DFS_QUERY_"), "/shop/_search?search_type=dfs_query_then_fetch"),
        (LOGGED.replace("types[]", "types[item]"), "/shop/item/_search"),
    ],
)
def test_fully_used_entry_gets_no_note(text: str, path: str) -> None:
    file = parse(text)
    assert ([*map(build_query_path, file.queries)], file.skipped, file.notes) == ([path], [], ())


@pytest.mark.parametrize("entry", [CURL, LOGGED], ids=["curl", "slow log"])
def test_search_with_replacement_character_is_not_compared(entry: str) -> None:
    body = BODY.replace("chair", "\N{REPLACEMENT CHARACTER}")
    file = QueryFile.from_text(f"{entry.replace('BODY', body)}\n# \N{REPLACEMENT CHARACTER}\nGET shop/_count")
    assert ([query.line for query in file.queries], file.skipped) == ([3], [(1, Skip.ENCODING)])


@pytest.mark.parametrize(
    "time",
    [
        "Jan 05 02:00:00",
        "Jan 05 02:00:00.123456",
        "2026-01-05T02:00:00+0000",
        "Mon 2026-01-05 02:00:00 UTC",
        "1767578400.123456",
        "[  812.123456]",
    ],
)
def test_systemd_lines_in_journal_do_not_fail_ci_gate(time: str) -> None:
    lines = [
        f"-- Boot {'0' * 32} --",
        f"{time} h1 systemd[1]: Starting opensearch.service - OpenSearch...",
        f"{time} h1 systemd-entrypoint[812]: WARNING: Using incubator modules: jdk.incubator.vector",
        f"{time} h1 systemd-entrypoint[812]: {LOGGED}",
        f"{time} h1 systemd[1]: opensearch.service: Consumed 1min 2.345s CPU time.",
    ]
    file = parse("\n".join(lines))
    assert ([query.indices for query in file.queries], list_failures(file)) == ([("shop",)], [])
    assert list_failures(parse(f"{time} h1 shop[9]: sent BODY"))


@pytest.mark.parametrize(
    ("path", "is_compared"),
    [("shop,logs/_search", False), ("shop,logs/_search?ignore_unavailable=true", True), ("shop,l*,-a/_search", True)],
)
def test_search_is_not_compared_without_all_indices_that_it_requires(path: str, is_compared: bool) -> None:
    catalog = IndexCatalog()
    catalog.add(IndexMetadata("shop", {}, {}))
    router = QueryRouter(catalog, {"shop"}, StoredObjects(ClusterObjects()), NOW)
    (query,) = parse(f"GET {path}").queries
    assert (router.route_query(query) is not None) == is_compared
