"""Tests that a mistake in a query file never makes a comparison run a different request than the intended one."""

import json

import pytest

from shardlift.comparison.parsers.entries import HARMLESS, Skip
from shardlift.comparison.parsers.query_file import QueryFile

BODY = '{"query": {"match": {"title": "chair"}}}'


def parse(text: str) -> tuple[list[tuple], list[Skip]]:
    """Return the indices and parameters of each query, and the skip reasons that fail the CI gate."""
    file = QueryFile.from_text(text.replace("BODY", BODY))
    failures = [reason for _, reason in file.skipped if reason not in HARMLESS]
    return [(query.indices, query.params) for query in file.queries], failures


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"{method} shop/{api}\nBODY"
            for method in ("GET", "POST")
            for api in ("_serach", "_find", "_search/tempalte")
        ),
        *(f"GET {path}\nBODY" for path in ("shop", "shop/search", "shop/_Search", "_serach", "shop/item/_serach")),
        'GET shop/_serach\n{"min_score": 2}',
        'GET shop/_find\n{"size": 0}',
        "GET shop/_serach?q=chair",
        "GET _all/_cuont",
        "curl es/shop/_serach -d 'BODY'",
        '{"path": "/shop/_serach", "body": BODY}',
        'POST _ingest/pipeline/dates/_simulte\n{"docs": []}',
    ],
)
def test_search_with_unknown_api_is_not_compared(text: str) -> None:
    assert parse(text) == ([], [Skip.OTHER_PATH])


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"GET {path}"
            for path in ("account", "_cat/count", "shop/_search_shards", "_search/pipeline", "shop/_doc/search")
        ),
        *(f"POST {path}\nBODY" for path in ("shop/_delete_by_query", "_reindex", "shop/_doc", "_scripts/relevant")),
        "GET _render/template\nBODY",
        "POST _snapshot/shelf/nightly/_mount",
    ],
)
def test_other_api_is_not_mistaken_for_search(text: str) -> None:
    assert parse(text) == ([], [])


def test_search_with_own_index_can_follow_any_request() -> None:
    assert parse('GET shop/_mapping\n{"index": "shop", "body": BODY}') == ([(("shop",), {})], [])


@pytest.mark.parametrize(
    ("fields", "params"),
    [
        ({"params": {"routing": None, "size": 0}}, {"size": "0"}),
        ({"routing": "a", "request-params": {"routing": None}}, {"routing": "a"}),
        ({"params": {"routing": ["a", 1, True]}}, {"routing": "a,1,true"}),
    ],
)
def test_parameters_are_sent_in_url_syntax_and_null_is_omitted(fields: dict, params: dict) -> None:
    assert parse(json.dumps({"index": "shop", "body": {}, **fields})) == ([(("shop",), params)], [])


@pytest.mark.parametrize(
    "fields", [{"params": {"sort": {"price": "asc"}}}, {"params": {"routing": ["a", None]}}, {"routing": {"id": 1}}]
)
def test_search_with_parameter_that_url_cannot_express_is_not_compared(fields: dict) -> None:
    assert parse(json.dumps({"index": "shop", "body": {}, **fields})) == ([], [Skip.UNUSED_PART])
