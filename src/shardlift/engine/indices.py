"""Index operations on a real cluster."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from shardlift.engine import calls, parse, samples
from shardlift.engine.copying import Copying
from shardlift.engine.read_filters import detect_read_filters
from shardlift.engine.transport import Json, Transport, error_reason
from shardlift.errors import EngineError
from shardlift.model import WRITE_BLOCK, EngineKind, IndexBody, ReindexTask, Version
from shardlift.model.read_filters import ReadFilters
from shardlift.text.printed import request

_STATUS_REFUSED = 400
_FIRST_BLOCK = Version(7, 9, 0)  # `_block/write`, which waits for writes; OpenSearch has always had it
_WRITES_S = 30.0  # matches the engine's own timeout for in-flight writes
_LOOK_S = 0.2
_SAMPLE_SIZE = 10
_MADE = "rebuilt-*,.rebuilt-*"  # matches the names from `planning.reindexing.new_name`


class RestIndices:
    """REST implementation of `engine.protocol.Indices`.

    Minimal distributions have no `_reindex`. For those, documents are copied client-side, and copying stops if this
    process exits.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._numbers = itertools.count(1)
        self._own: dict[str, Copying] = {}

    async def read(self, name: str) -> IndexBody | None:
        return parse.index_body(await self._transport.ask(calls.index(name)), name)

    async def marked(self) -> tuple[IndexBody, ...]:
        found = await self._transport.ask(calls.marked_indices(_MADE))
        return tuple(IndexBody(name, mappings=body["mappings"]) for name, body in found.items())

    async def create(self, body: IndexBody) -> None:
        try:
            await self._transport.ask(calls.create_index(body))
        except EngineError as error:  # the request may be sent twice if the first response is lost
            if error.status != _STATUS_REFUSED or "already_exists" not in error.message:
                raise

    async def delete(self, name: str) -> None:
        await self._transport.ask(calls.delete_index(name))

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        await self._transport.ask(calls.put_index_settings(name, settings))

    async def block_writes(self, name: str) -> None:
        oldest = min(await self._versions())
        if parse.engine_of(oldest) is EngineKind.ELASTICSEARCH and oldest < _FIRST_BLOCK:
            answer = await self._transport.ask(calls.put_index_settings(name, {WRITE_BLOCK: "true"}))
            waited = False
        else:
            answer = await self._transport.ask(calls.block_writes(name))
            waited = bool(answer.get("indices"))  # the engine does not wait if the index was already blocked
        if not answer["acknowledged"] or not all(one["blocked"] for one in answer.get("indices", ())):
            raise EngineError(f"the engine did not confirm the write block on {name} for every shard")
        if not waited:
            await self._writes_end(name)

    async def _writes_end(self, name: str) -> None:
        """Wait for in-flight writes that were accepted before the write block reached all nodes."""
        clock = asyncio.get_running_loop().time
        end_s = clock() + _WRITES_S
        left, overdue = await self._writes(name), False
        while left:
            if overdue:
                raise EngineError(f"writes to {name} are still in progress")
            await asyncio.sleep(_LOOK_S)
            overdue = clock() >= end_s
            left &= await self._writes(name)

    async def _writes(self, name: str) -> frozenset[str]:
        found = await self._transport.ask(calls.WRITE_TASKS)
        if "node_failures" in found:
            raise EngineError("GET /_tasks: a node did not list its tasks")
        return parse.writes_to(found, name)

    async def count(self, name: str) -> int:
        await self._transport.ask(calls.refresh(name))
        found = await self._transport.ask(calls.count(name))
        if found["_shards"]["failed"]:
            raise EngineError(f"{request('GET /{}/_count', name)}: {found['_shards']['failed']} shards did not respond")
        if not found["_shards"]["successful"]:
            raise EngineError(f"{request('GET /{}/_count', name)}: no shard responded", status=_STATUS_REFUSED)
        return int(found["count"])

    async def count_stored(self, name: str, primaries: int) -> int:
        stored = stored_documents(await self._transport.ask(stored_documents_call(name)))
        if len(stored) != primaries:
            raise EngineError(
                f"{request('GET /{}/_stats', name)}: only {len(stored)} of {primaries} primaries responded"
            )
        return sum(stored.values())

    async def has_only_empty_documents(self, name: str) -> bool:
        hits = samples.hits(await self._transport.ask(samples.documents_call(name, _SAMPLE_SIZE, scroll=False)))
        return bool(hits) and not any(hit.get("_source") for hit in hits)

    async def read_filters(self) -> ReadFilters:
        return await detect_read_filters(self._transport)

    async def begin_reindex(self, old: str, new: str, per_second: int) -> str:
        types = max(await self._versions()).major in {1, 7}
        answer = await self._transport.ask(calls.reindex(old, new, per_second, types=types))
        if "task" in answer:
            return str(answer["task"])
        reason = error_reason(answer, answer)
        if "uri [/_reindex" not in reason:
            raise EngineError(f"POST /_reindex: {reason}", status=answer.get("status"))
        task = f"own-{next(self._numbers)}"
        self._own[task] = Copying(self._transport, old, new, per_second)
        return task

    async def find_reindex(self, new: str) -> str | None:
        own = next((task for task, one in self._own.items() if one.new == new and one.state.running), None)
        if own is not None:
            return own
        found = await self._transport.ask(calls.REINDEX_TASKS)
        if "node_failures" in found:  # a reindex task may still be running on the failed node
            raise EngineError("GET /_tasks: a node did not list its tasks")
        return parse.reindex_into(found, new)

    async def reindex_task(self, task: str) -> ReindexTask:
        if task in self._own:
            return self._own[task].state
        found = parse.reindex_task(await self._transport.ask(calls.reindex_task(task)))
        if not found.running:
            return found
        return parse.with_slices(found, await self._transport.ask(calls.reindex_slices(task)))

    async def rethrottle(self, task: str, per_second: int) -> None:
        if task in self._own:
            self._own[task].per_second = per_second
        else:
            await self._transport.ask(calls.rethrottle(task, per_second))

    async def cancel_reindex(self, task: str) -> None:
        if task in self._own:
            await self._own[task].stop()
        else:
            await self._transport.ask(calls.cancel_task(task))

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        added: list[dict[str, object]] = [
            {"add": {"index": new, "alias": alias, **fields}} for alias, fields in aliases.items()
        ]
        await self._transport.ask(calls.update_aliases([{"remove_index": {"index": old}}, *added]))

    async def write_index(self, data_stream: str) -> str:
        found = await self._transport.ask(calls.data_stream(data_stream))
        return str(found["data_streams"][0]["indices"][-1]["index_name"])

    async def rollover(self, name: str, index: str) -> None:
        if await self.rolled_over_ms(index) is None:
            # Every rollover creates an index, so never retry on another node if the response is lost.
            node = self._transport.order()[0]
            await self._transport.ask_node(node, calls.rollover(name), timeout_s=self._transport.timeout_s)

    async def rolled_over_ms(self, name: str) -> int | None:
        return parse.rolled_over_ms(await self._transport.ask(calls.rollover_info(name)))

    async def replace_in_stream(self, data_stream: str, old: str, new: str) -> None:
        actions = (("remove_backing_index", old), ("add_backing_index", new))
        await self._transport.ask(
            calls.modify_data_stream([{what: {"data_stream": data_stream, "index": index}} for what, index in actions])
        )

    async def close(self) -> None:
        """Stop all client-side reindex tasks."""
        for one in self._own.values():
            await one.stop()

    async def _versions(self) -> frozenset[Version]:
        try:
            found = parse.versions(await self._transport.ask(calls.VERSIONS))
        except (LookupError, TypeError, ValueError):
            found = frozenset()
        if not found:
            raise EngineError("GET /_nodes: no node reported its version")
        return found


def stored_documents_call(name: str) -> calls.Call:
    fields = calls.join_fields("indices.*.shards.*.", ("routing.primary", "routing.state", "docs.count"))
    return calls.Call("GET", f"/{quote(name, safe='')}/_stats/docs", {"level": "shards", "filter_path": fields})


def stored_documents(body: Json) -> dict[str, int]:
    """Return the document count of each active primary. The statistics omit unassigned and failed shards."""
    return {
        shard: copy["docs"]["count"]
        for index in body.get("indices", {}).values()
        for shard, copies in index["shards"].items()
        for copy in copies
        if copy["routing"]["primary"] and copy["routing"]["state"] in {"STARTED", "RELOCATING"}
    }
