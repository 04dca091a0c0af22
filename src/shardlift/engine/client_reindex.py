"""Client-side reindexing, for engines without the reindex module."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from shardlift.engine import calls
from shardlift.engine.raw_sources import format_bulk_entry
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from shardlift.model import ReindexTask

_PAGE_SIZE = 500
_REQUEST_MAX = 10 << 20  # characters of up to four bytes; by default, engines reject requests over 100 MB
_SUCCESS_STATUSES = frozenset({200, 201, 409})  # 409: the document already exists
_BUSY = 429
_RETRY_DELAYS_S = (1.0, 5.0, 20.0, 60.0)  # backoff while a node is too busy to accept a bulk request


class ClientReindexer:
    """A background task that copies documents from one index to another.

    `per_second` is the rate limit in documents, and can be changed while the task runs. `state` reports the progress.
    """

    def __init__(self, transport: Transport, old: str, new: str, per_second: int, hits_max: int) -> None:
        self._transport = transport
        self._page_size = min(hits_max, _PAGE_SIZE)
        self._old = old
        self.new = new
        self.per_second = per_second
        self.state = ReindexTask(0, 0, running=True)
        self._task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Cancel the reindex and wait until it has stopped writing."""
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        self.state = replace(self.state, running=False)

    async def _run(self) -> None:
        failure = ""
        try:
            page = await self._transport.request(calls.build_open_scroll_call(self._old, self._page_size))
            while hits := page["hits"]["hits"]:  # an empty page ends the scroll
                for lines in _build_bulk_bodies(hits):
                    await self._create_documents(lines)
                copied = self.state.copied + len(hits)
                self.state = ReindexTask(copied, page["hits"]["total"]["value"], running=True)
                await asyncio.sleep(len(hits) / self.per_second)
                page = await self._transport.request(calls.build_next_scroll_page_call(page["_scroll_id"]))
        except EngineError as error:
            failure = error.message
        except (LookupError, TypeError) as error:
            failure = f"unexpected search response ({type(error).__name__}: {error})"
        self.state = replace(self.state, running=False, failure=failure)

    async def _create_documents(self, lines: str) -> None:
        """Create the documents missing from the new index. Raises EngineError if a document is rejected."""
        failed: list[dict[str, Any]] = []
        for pause_s in _RETRY_DELAYS_S:
            response = await self._transport.request(calls.build_bulk_call(self.new, lines))
            failed = [item["index"] for item in response["items"] if item["index"]["status"] not in _SUCCESS_STATUSES]
            if not failed:
                return
            if any(item["status"] != _BUSY for item in failed):
                break
            await asyncio.sleep(pause_s)
        raise EngineError(f"{self.new} rejected the document {failed[0]['_id']}: {failed[0]['error'].get('reason')}")


def _build_bulk_bodies(hits: list[dict[str, Any]]) -> Iterator[str]:
    """Yield bulk bodies that create the documents with their versions. An oversized document gets its own."""
    body = ""
    for hit in hits:
        routing = {"routing": hit["_routing"]} if "_routing" in hit else {}
        action = {"index": {"_id": hit["_id"], "version": hit["_version"], "version_type": "external", **routing}}
        lines = format_bulk_entry(action, hit["_source"])
        if body and len(body) + len(lines) > _REQUEST_MAX:
            yield body
            body = ""
        body += lines
    yield body
