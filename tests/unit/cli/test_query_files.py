"""Tests for parsing query files in every format. Each entry must be used, or skipped with the correct reason."""

import json

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from shardlift.comparison.application_queries import compute_query_shape_key, make_query_repeatable
from shardlift.comparison.parsers.entries import HARMLESS, Skip
from shardlift.comparison.parsers.query_file import QueryFile
from shardlift.comparison.query_results import build_query_path, build_query_request
from tests.support.call_counts import count_calls
from tests.support.comparisons import NOW

BODY = {"query": {"match": {"title": 'a "b" #1 // c'}}}
TEXT = json.dumps(BODY)
FORMATS = {
    "console": f"# shop\nGET /shop/_search\n{json.dumps(BODY, indent=2)}\n",
    "console with comments": f"/* two\nlines */\npost shop/_search // why\n{TEXT[:-1]} # here\n}}",
    "console with long text": 'GET shop/_search\n{"query": {"match": {"title": """a "b" #1 // c"""}}}',
    "console with _msearch": f"GET shop/_msearch\n{{}}\n{TEXT}\n",
    "_msearch": f'{{"index": ["shop"]}}\n{TEXT}\n',
    "records with a path": json.dumps({"method": "POST", "path": "/shop/_search", "body": BODY}),
    "records with an index": json.dumps({"index": "shop", "body": TEXT}),
    "flat records": json.dumps({"index": "shop", **BODY}),
    "a list": json.dumps([{"index": "shop", "body": BODY}], indent=0),
    "console with the brace on the request line": f"GET localhost:9200/shop/_search {json.dumps(BODY, indent=2)}",
    "curl": f"curl -sku admin:a/b -H 'Content-Type: application/json' https://es:9200/shop/_search -d'{TEXT}' | jq .",
    "multi-line curl": f"$ curl -X POST \"$ES/shop/_search\" \\\n  --data-binary '\n{json.dumps(BODY, indent=2)}\n'",
    "curl on Windows": f"curl.exe es:9200/shop/_search ^\n -d {json.dumps(TEXT)}",
    "curl with a here-document": f"curl es:9200/shop/_msearch --data-binary @- <<'EOF'\n{{}}\n{TEXT}\nEOF\n",
    "curl with redirections": f"curl es:9200/shop/_search 2>/dev/null >out <in 2>&1 -d '{TEXT}' &>>log",
    "curl with a here-string": f"curl localhost/shop/_search -d @- <<<'{TEXT}'",
    "curl with an indented here-document": f"curl es/shop/_search -d @- <<-EOF | jq .\n\t{TEXT}\n\tEOF\n",
    "curl with a continued URL": f"curl http://es/shop/\\\n_search -d '{TEXT}' |\n  python3 -m json.tool",
    "curl in a substitution": f'found="$(curl -s "$ES/shop/_search" -d \'{TEXT}\')"',
    "curl in a container": f"docker compose exec -T es /usr/bin/curl ${{HOST}}:${{PORT}}/shop/_search -d '{TEXT}'",
    "curl with assigned variables": f"U=http://es/shop; B='{TEXT}'; curl \"$U/_search\" -d @- <<EOF\n$B\nEOF",
    "curl in a condition": f"if ! curl -f $ES/shop/_search -d '{TEXT}'; then exit 1; fi",
    ".http with any name for the host": f"@token = {'x' * 900}\nPOST {{{{es}}}}/shop/_search\n\n{TEXT}",
    ".http": f"@name = shop\n### one\nPOST {{{{baseUrl}}}}/{{{{name}}}}/_search HTTP/1.1\nAccept: */*\n\n{TEXT}\n###",
    "operations": '{"operation-type": "search", "index": "{{ name | default(\'shop\') }}", "body": ' + TEXT + "},",
    "track": json.dumps({"schedule": [{"operation": {"operation-type": "search", "index": "shop", "body": BODY}}]}),
    "slow log": "[2026-01-05T02:00:00,000][TRACE][i.s.s.query] [h1] [shop][0] took[1ms], took_millis[1], "
    f"total_hits[0 hits], stats[], search_type[QUERY_THEN_FETCH], total_shards[1], source[{TEXT}], id[], ",
}


@pytest.mark.parametrize("saved", [str, lambda text: "\ufeff" + text.replace("\n", "\r\n")])
@pytest.mark.parametrize("form", FORMATS)
def test_all_formats_parse_to_same_query(form: str, saved) -> None:
    file = QueryFile.from_text(saved(FORMATS[form]))
    assert ([(query.indices, query.endpoint, query.body) for query in file.queries], file.skipped) == (
        [(("shop",), ("_search",), BODY)],
        [],
    )


def test_non_search_lines_are_reported_as_skipped() -> None:
    lines = [
        "DELETE shop",
        "POST shop/_delete_by_query",
        TEXT,
        "PUT shop/_search",
        "GET logs-*/_search?q=a",
        "GET shop/_search",
        '{"query": {"match": ',
        "GET /*/_count",
        "POST _bulk",
        '{"delete": {"_id": "1"}}',
    ]
    file = QueryFile.from_text("\n".join(lines))
    assert [(query.line, build_query_request(query).path) for query in file.queries] == [
        (5, "/logs-%2A/_search?q=a&request_cache=false"),
        (8, "/%2A/_count"),
    ]
    assert dict(file.skipped) == dict.fromkeys((1, 2, 4, 9), Skip.NOT_A_SEARCH) | {
        3: Skip.OTHER_BODY,
        7: Skip.INVALID_JSON,
        10: Skip.OTHER_BODY,
    }


def test_malformed_line_does_not_affect_other_lines() -> None:
    file = QueryFile.from_text("\n".join([TEXT[:-1], TEXT, "hello", '{"name": 1}', TEXT, '{"index": "shop"}']))
    assert ([query.line for query in file.queries], sorted(dict(file.skipped))) == ([2, 5], [1, 3, 4, 6])


@pytest.mark.slow
@given(
    st.lists(st.sampled_from([*FORMATS.values(), "GET ", "/_search", "{", "}", "[", '"', '"""', "\n", "/*", "\0", ":"]))
)
def test_arbitrary_input_yields_only_read_requests(parts: list[str]) -> None:
    for query in QueryFile.from_text("".join(parts)).queries:
        request = build_query_request(make_query_repeatable(query, NOW))
        assert (request.method, request.path.isprintable(), " " in request.path) == ("GET", True, False)


# Maps each fragment to the expected result for its lines: a query path or a skip reason.
FRAGMENTS = {
    "": [],
    "# GET a/_search": [],
    "GET _cat/indices": [(1, Skip.NOT_A_SEARCH)],
    "POST a/_refresh": [(1, Skip.NOT_A_SEARCH)],
    "PUT a": [(1, Skip.NOT_A_SEARCH)],
    'PUT a/_settings\n{"index": {"refresh_interval": -1}}': [(1, Skip.NOT_A_SEARCH), (2, Skip.OTHER_BODY)],
    f"POST a/_delete_by_query\n{TEXT}": [(1, Skip.NOT_A_SEARCH), (2, Skip.OTHER_BODY)],
    'POST _bulk\n{"index": {}}\n{"size": 3}': [
        (1, Skip.NOT_A_SEARCH),
        (2, Skip.OTHER_BODY),
        (3, Skip.OTHER_BODY),
    ],
    f"curl -XPOST localhost:9200/a/_delete_by_query \\\n -d '\n{TEXT}'": [(1, Skip.NOT_A_SEARCH)],
    "GET a/_count": [(1, "/a/_count")],
    "curl localhost:9200/*/_count": [(1, "/%2A/_count")],
    "curl -sG $ES/b/_count --data-urlencode 'q=x y' # it's quick": [(1, "/b/_count?q=x+y")],
    "curl localhost:9200/a/_search -d @query.json": [(1, Skip.EXTERNAL_BODY)],
    'curl localhost:9200/a/_search -d "$QUERY"': [(1, Skip.VARIABLE)],
    "GET a/_search\nAccept: */*\n\n< query.json": [(4, Skip.EXTERNAL_BODY)],
    "GET ${index}/_search": [(1, Skip.VARIABLE)],
    f'{{"index": "shop"}}\n{TEXT}': [(2, "/shop/_search")],
    '{"index": "alone"}': [(1, Skip.NO_BODY)],
    '{"path": "/c/_search", "params": {"q": "x", "lenient": true}}': [(1, "/c/_search?q=x&lenient=true")],
    '{"operation-type": "esql", "query": "FROM a"},': [(1, Skip.OTHER_LANGUAGE)],
    '{"operation-type": "put-pipeline", "body": {"processors": []}},': [(1, Skip.NOT_A_SEARCH)],
    '{"operation-type": "search", "param-source": "terms"},': [(1, Skip.EXTERNAL_BODY)],
    '[\n {"operation-type": "bulk"},\n {"index": "d", "body": {}}\n]': [
        (2, Skip.NOT_A_SEARCH),
        (3, "/d/_search"),
    ],
    '{"operation-type": "bulk", "bulk-size": {{ size }}},': [(1, Skip.NOT_A_SEARCH)],
    '{"operation-type": "search", "body": {"size": {{ size }} }},': [(1, Skip.VARIABLE)],
    "{% if large %}": [(1, Skip.DIRECTIVE)],
    'GET a/_search\n{"query": {"match_all": {}}': [(2, Skip.INVALID_JSON)],
    'GET a/_search\n{"query": {"match":': [(2, Skip.INVALID_JSON)],
    "tidy /*": [(1, Skip.UNRECOGNIZED)],
    "ls /*": [(1, Skip.SHELL)],
    "set -e; echo 'GET a/_search'": [(1, Skip.SHELL)],
    'cat >query.json <<EOF\n{"size": 1}\nEOF': [(1, Skip.SHELL)],
    "curl -XPOST es/a/_refresh &&\n sleep 1; curl es/e/_count": [(1, Skip.NOT_A_SEARCH), (2, "/e/_count")],
    'POST _ingest/pipeline/p/_simulate?verbose\n{"docs": []}': [(1, "/_ingest/pipeline/p/_simulate")],
    FORMATS["slow log"]: [(1, "/shop/_search")],
    FORMATS["slow log"][:-20]: [(1, Skip.TRUNCATED)],
}


@pytest.mark.slow
@seed(68)
@settings(max_examples=400)
@given(st.lists(st.sampled_from([*FRAGMENTS]), max_size=12), st.sampled_from(["\n", "\r\n", "\r"]))
def test_entries_parse_the_same_regardless_of_neighbors(fragments: list[str], newline: str) -> None:
    expected, offset = [], 0
    for item in fragments:
        expected += [(offset + line, result) for line, result in FRAGMENTS[item]]
        offset += item.count("\n") + 1
    file = QueryFile.from_text("\n".join(fragments).replace("\n", newline))
    assert sorted([*((item.line, build_query_path(item)) for item in file.queries), *file.skipped]) == expected


def summarize_query_file(text: str) -> list[str]:
    """Return the path of each query, followed by the reasons that fail the CI gate."""
    file = QueryFile.from_text(text)
    return [*map(build_query_path, file.queries), *(reason for _, reason in file.skipped if reason not in HARMLESS)]


@pytest.mark.parametrize(
    ("text", "paths"),
    [
        ("curl -XPOST es/shop/_refresh && curl es/shop/_count", ["/shop/_count"]),
        ("curl es/a/_count; curl es/b/_count || curl es/c/_count &", ["/a/_count", "/b/_count", "/c/_count"]),
        ("diff <(curl es/a/_count) <(curl es/b/_count)", ["/a/_count", "/b/_count"]),
        ("n=$(\n  curl es/a/_count\n)", ["/a/_count"]),
        ("export ES=http://es:9200\ncurl $ES/_count", ["/_count"]),
        ("TAG=new\ncurl es/a/_count?q=$TAG", ["/a/_count?q=new"]),
        ("curl -X $METHOD $AUTH http://$HOST/_count", ["/_count"]),
        ("curl -sGd q=a --url-query df=b es/a/_count", ["/a/_count?q=a&df=b"]),
        ('curl es/a/_count -d @- <<\'EOF\'\n{"query": {"term": {"a": "$TAG"}}}\nEOF', ["/a/_count"]),
        ('curl $ES/_msearch -d \'{"index": "a"}\n{}\n\'', ["/a/_search"]),
        ("POST {{es}}/shop/_doc/_search", ["/shop/_doc/_search"]),
        ('GET a/_search/template\n{"source": {"size": "{{n}}"}, "params": {"n": 1}}', ["/a/_search/template"]),
        ('GET a/_search\n{"suggest": {"s": {"phrase": {"collate": {"query": "{{suggestion}}"}}}}}', ["/a/_search"]),
        ('POST _ingest/pipeline/_simulate\n{"pipeline": {"description": "{{a}}"}}', ["/_ingest/pipeline/_simulate"]),
        ('GET a/_count\n\n> {%\n  client.log("done");\n%}\n>> count.json', ["/a/_count"]),
    ],
)
def test_parsed_searches_match_what_client_would_send(text: str, paths: list[str]) -> None:
    assert summarize_query_file(text) == paths


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('curl es/a/_search -d @- <<EOF\n{"query": {"term": {"a": "$TAG"}}}\nEOF', Skip.VARIABLE),
        ('curl "es/a/_search?q=$TAG"', Skip.VARIABLE),
        ('curl "es/a/_search?q=`date`"', Skip.VARIABLE),
        ("curl es/sh$REST/_search", Skip.VARIABLE),
        ("curl.exe es/%INDEX%/_search", Skip.VARIABLE),
        ('curl "$INDEX_URL/_search"', Skip.VARIABLE),
        ('curl "$TARGET/_doc/_search"', Skip.VARIABLE),
        ("curl ${ES}_search", Skip.VARIABLE),
        ("curl $URL", Skip.VARIABLE),
        ('curl es/a/_search "$@"', Skip.VARIABLE),
        ("i=a\nif true; then i=b; fi\ncurl es/$i/_search", Skip.VARIABLE),
        ("i=a\nfor i in b c; do curl es/$i/_search; done", Skip.VARIABLE),
        ('POST {{es}}/a/_search\n\n{"query": {"term": {"a": "{{tag}}"}}}', Skip.VARIABLE),
        ('GET a/_search\n{"query": {"term": {"${field}": 1}}}', Skip.VARIABLE),
        ('GET a/_search/template\n{"id": "t", "params": {"a": "{{tag}}"}}', Skip.VARIABLE),
        ("GET a/_search?q={{tag}}", Skip.VARIABLE),
        ("GET {{url}}/_search", Skip.VARIABLE),
        (f"@tag = {'x' * 900}\nGET a/_search?q={{{{tag}}}}", Skip.VARIABLE),
        ('{"operation-type": "raw-request", "path": "/a/_search", "body": {"size": {{ n }} }}', Skip.VARIABLE),
        ('{"operation-type": "{{ type }}"}', Skip.VARIABLE),
        ("echo '{}' | curl es/a/_search -d @-", Skip.EXTERNAL_BODY),
        ("curl -G es/a/_search --data-urlencode q@terms.txt", Skip.EXTERNAL_BODY),
        ("curl es/a/_refresh es/a/_search", Skip.OTHER_COMMAND),
        ("true && wget -O- es/a/_search", Skip.OTHER_COMMAND),
        ("n=`curl es/a/_count`", Skip.OTHER_COMMAND),
        ("cat indices | xargs -I@ curl es/@/_search", Skip.OTHER_COMMAND),
        ("#!/bin/sh\nssh es1 'curl localhost:9200/a/_search'", Skip.OTHER_COMMAND),
        ("curl es/a/_search --data-binary=@query.json", Skip.EXTERNAL_BODY),
        ("#!/bin/sh\n  -d '{}'", Skip.INVALID_COMMAND),
        ("echo 'unclosed", Skip.INVALID_COMMAND),
        ("curl https://proxy/engine/a/_doc/_search", Skip.OTHER_PATH),
        ("curl 'kibana/api/console/proxy?path=a/_search&method=GET'", Skip.OTHER_PATH),
        ("GET a/_knn_search", Skip.OTHER_PATH),
        ("GET a/_search;", Skip.OTHER_PATH),
    ],
)
def test_unparsable_search_fails_ci_gate(text: str, reason: Skip) -> None:
    assert summarize_query_file(text) == [reason]


SCRIPT = """#!/usr/bin/env bash
set -euo pipefail
ES=${ES:-http://localhost:9200}
OPTIONS=(--silent --fail)
log() {
    printf '%s\\n' "$*" >&2  # it's only a log
}
[[ -n $ES ]] || { log "no URL"; exit 2; }
case $1 in
    load | all) ./load.py --count $((2 * (3 + 4))) ;;
    *) log 'nothing to do' ;;
esac
head -n 3 books.json
until curl "${OPTIONS[@]}" "$ES/_cluster/health"; do sleep 1; done
"""


@pytest.mark.parametrize(
    "text",
    [
        SCRIPT,
        'set -e\nES=http://es:9200\necho "Loading $ES"\n[ -f a ] || exit 1\ncommand -v curl\ncurl $ES',
        "POST _bulk\nContent-Type: application/x-ndjson\n\n< bulk.json",
        'POST _snapshot/a/b/_restore\n{"indices": ["shop"]}',
        'PUT _snapshot/a/b\n{"indices": "shop", "ignore_unavailable": true}',
        'PUT shop/_doc/1\n{"index": "a", "size": 3}',
        "curl -XDELETE $URL",
        'curl -XPOST "$ES/$INDEX/_doc/$ID" -d "$DOCUMENT"',
        "curl $ES/_cat/indices/$INDEX",
        "GET _plugins/_alerting/monitors/_search",
        '{"operation-type": "raw-request", "method": "PUT", "path": "/a", "body": {"path": {{ n }} }}',
        '{"operation": {"operation-type": "raw-request", "method": "POST", "path": "/a/_close", "n": {{ n }} }}',
    ],
)
def test_shell_commands_and_writes_do_not_fail_ci_gate(text: str) -> None:
    assert summarize_query_file(f"{text}\ncurl es/shop/_count") == ["/shop/_count"]


@pytest.mark.parametrize(
    "part", ["echo a\n", "curl a/_count;", "echo '\"'\"\n", "a=$(", "cat <<A ", "a=$a$a\n", "> {%\n", "{}", "read a b "]
)
def test_parsing_cost_is_linear_in_input_length(part: str) -> None:
    steps = []
    for count in (100, 400):
        with count_calls() as calls:
            QueryFile.from_text(part * count)
        steps += calls
    assert steps[1] < 4.4 * steps[0]


@pytest.mark.parametrize(("depth", "skipped"), [(20, []), (45, []), (60, [Skip.TOO_DEEP]), (5000, [Skip.TOO_DEEP])])
def test_nested_bool_queries_are_skipped_only_beyond_depth_limit(depth: int, skipped: list[Skip]) -> None:
    file = QueryFile.from_text('{"query": ' + '{"bool": {"must": [' * depth + "]}}" * depth + "}")
    assert [reason for _, reason in file.skipped] == skipped
    assert [compute_query_shape_key(make_query_repeatable(query, NOW)).count("must") for query in file.queries] == [
        depth
    ] * (not skipped)
