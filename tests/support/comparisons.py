"""Sample queries and search responses for comparison tests."""

from __future__ import annotations

from datetime import UTC, datetime

from shardlift.comparing.answers import answer_of
from shardlift.comparing.judge import Answers
from shardlift.model.comparison import Origin, Query, Reply

NOW = datetime(2026, 1, 5, 2, 0, tzinfo=UTC)
NAMES = {"shop", "title", "tag", "type", "sent", "date", "dd MMM yyyy"}
MATCH = Query(Origin.FILE, ("shop",), {"query": {"match": {"title": "zebra"}}}, line=3)
DOCUMENT = Query(Origin.MADE, ("shop",), {"sent": "05 Dez 2020"}, ("_doc", "k7"), label="a stored document")


def hits(*found, total=None, relation="eq", **more) -> Reply:
    """Return a search response. Each positional argument is a hit's ID, score and optional sort values."""
    listed = [
        {"_index": "shop", "_id": one, "_score": score} | ({"sort": rest} if rest else {})
        for one, score, *rest in found
    ]
    counted = {"value": len(found) if total is None else total, "relation": relation}
    return Reply(200, {"took": 3, "timed_out": False, "hits": {"total": counted, "hits": listed}, **more})


def aggregated(result) -> Reply:
    return hits(total=9, aggregations={"a": result})


def months(name: str, count: int = 7) -> Reply:
    return aggregated({"buckets": [{"key_as_string": name, "key": 1577836800000, "doc_count": count}]})


def refusal(kind: str, reason: str, status: int = 400, **more) -> Reply:
    cause = {"type": kind, "reason": reason}
    return Reply(status, {"error": {"root_cause": [cause], **cause, **more}, "status": status})


def answers(query: Query, *replies: Reply, matches=None) -> Answers:
    return Answers([answer_of(query, one) for one in replies], matches)


ABC = hits(("a", 3.0), ("b", 2.0), ("c", 2.0), total=50)
