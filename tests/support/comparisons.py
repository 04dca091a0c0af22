"""Sample queries and search responses for comparison tests."""

from datetime import UTC, datetime

from shardlift.comparison.differences import VersionResults
from shardlift.comparison.query_results import parse_query_result
from shardlift.model.comparison import Origin, Query, Reply

NOW = datetime(2026, 1, 5, 2, 0, tzinfo=UTC)
NAMES = {"shop", "title", "tag", "type", "sent", "date", "dd MMM yyyy"}
MATCH = Query(Origin.FILE, ("shop",), {"query": {"match": {"title": "zebra"}}}, line=3)
DOCUMENT = Query(Origin.MADE, ("shop",), {"sent": "05 Dez 2020"}, ("_doc", "k7"), label="a stored document")


def make_search_response(*hit_specs, total=None, relation="eq", **more) -> Reply:
    """Return a search response. Each positional argument is a hit's ID, score and optional sort values."""
    listed = [
        {"_index": "shop", "_id": doc_id, "_score": score} | ({"sort": rest} if rest else {})
        for doc_id, score, *rest in hit_specs
    ]
    counted = {"value": len(hit_specs) if total is None else total, "relation": relation}
    return Reply(200, {"took": 3, "timed_out": False, "hits": {"total": counted, "hits": listed}, **more})


def make_aggregation_response(result) -> Reply:
    return make_search_response(total=9, aggregations={"a": result})


def make_date_histogram_response(name: str, count: int = 7) -> Reply:
    return make_aggregation_response({"buckets": [{"key_as_string": name, "key": 1577836800000, "doc_count": count}]})


def make_error_response(kind: str, reason: str, status: int = 400, **more) -> Reply:
    cause = {"type": kind, "reason": reason}
    return Reply(status, {"error": {"root_cause": [cause], **cause, **more}, "status": status})


def parse_responses(query: Query, *replies: Reply, matches=None) -> VersionResults:
    return VersionResults([parse_query_result(query, reply) for reply in replies], matches)


ABC = make_search_response(("a", 3.0), ("b", 2.0), ("c", 2.0), total=50)
