"""Tests that client-side reindexing keeps each bulk request below the engine's size limit.

Shardlift copies the documents itself if the engine cannot.
"""

import json
from typing import Any, cast

import pytest

from shardlift.engine.calls import Call
from shardlift.engine.client_reindex import ClientReindexer
from shardlift.engine.parsers import find_reindex_task_id, parse_running_tasks

pytestmark = pytest.mark.slow

LONG = "\u8bd7" * 3_000_000  # nine megabytes in UTF-8, and twice as much in JSON
DOCUMENTS = {"a": "short", "b": LONG, "c": LONG, "d": LONG, "e": LONG, "f": "short"}


class FakeBulkTransport:
    """A fake transport that returns one page of documents and records bulk requests."""

    def __init__(self) -> None:
        self.requests: list[str] = []

    async def request(self, call: Call) -> Any:
        if call.path.endswith("/_bulk"):
            self.requests.append(str(call.body))
            return {"items": [{"index": {"status": 201}}] * (str(call.body).count("\n") // 2)}
        first = call.path.endswith("/_search")
        hits = (
            [{"_id": name, "_version": 1, "_source": json.dumps({"text": text})} for name, text in DOCUMENTS.items()]
            if first
            else []
        )
        return {"_scroll_id": "s", "hits": {"total": {"value": len(DOCUMENTS)}, "hits": hits}}


async def test_large_documents_are_split_across_bulk_requests() -> None:
    engine = FakeBulkTransport()
    copying = ClientReindexer(cast("Any", engine), "old", "new", per_second=1_000_000, hits_max=1000)
    await copying._task
    assert (copying.state.copied, copying.state.failure) == (len(DOCUMENTS), "")
    assert len(engine.requests) > 1
    assert max(len(body.encode()) for body in engine.requests) < 100_000_000
    lines = [json.loads(line) for body in engine.requests for line in body.splitlines()]
    assert {
        action["index"]["_id"]: source["text"] for action, source in zip(lines[::2], lines[1::2], strict=True)
    } == DOCUMENTS


def test_canceled_task_that_stays_listed_is_not_waited_for() -> None:
    """OpenSearch 2.19 never ends a task that is canceled while the flood stage makes it repeat a bulk request."""
    task = {"node": "n", "id": 7, "description": "reindex from [old] to [new]"}
    running, canceled = ({"tasks": [task | {"cancelled": flag}]} for flag in (False, True))
    assert (find_reindex_task_id(running, "new"), find_reindex_task_id(canceled, "new")) == ("n:7", None)
    assert parse_running_tasks(canceled) == (), "it would block every upgrade"
