"""Index operations on a real cluster."""

import asyncio
import itertools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import quote

from shardlift.engine import calls, cluster_objects, indexed_values, parsers, samples, sources
from shardlift.engine.client_reindex import ClientReindexer
from shardlift.engine.failures import INDEX_EXISTS, format_engine_error
from shardlift.engine.index_roles import fetch_index_roles
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.read_filters import detect_read_filters
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import request
from shardlift.model import WRITE_BLOCK, EngineKind, IndexBody, ReindexTask, Version
from shardlift.model.cluster_objects import PolicyStep
from shardlift.model.index_roles import IndexRoles
from shardlift.model.read_filters import ReadFilters
from shardlift.model.reindexing import (
    HITS_MAX,
    CountProbe,
    DocumentKey,
    FieldGroup,
    IndexedValues,
    ValueCount,
    WordProbe,
)

_STATUS_REFUSED = 400
_FIRST_BLOCK_API = Version(7, 9, 0)  # `_block/write`, which waits for writes; OpenSearch has always had it
_WRITES_TIMEOUT_S = 30.0  # matches the engine's own timeout for in-flight writes
_POLL_INTERVAL_S = 0.2
_SAMPLE_SIZE = 10
_NAMES_PER_REQUEST = 100
_PRIORITY_MAX = 2**31 - 1
_REBUILT_PATTERN = "rebuilt-*,.rebuilt-*"  # matches the names from `make_rebuilt_index_name`
_STATS_FIELDS = ("routing.primary", "routing.state", "docs.count", "seq_no.max_seq_no")


class PrimaryStats(NamedTuple):
    """The statistics of a primary shard."""

    documents: int
    max_seq_no: int


class RestIndices:
    """REST implementation of `engine.protocol.IndicesApi`.

    Minimal distributions have no `_reindex`. For those, documents are copied client-side, and copying stops if this
    process exits.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._numbers = itertools.count(1)
        self._reindexers: dict[str, ClientReindexer] = {}

    async def fetch_index(self, name: str) -> IndexBody | None:
        return parsers.parse_index_body(await self._transport.request(calls.build_get_index_call(name)), name)

    async def list_rebuilt_indices(self) -> tuple[IndexBody, ...]:
        response = await self._transport.request(calls.build_index_markers_call(_REBUILT_PATTERN))
        return tuple(IndexBody(name, mappings=body["mappings"]) for name, body in response.items())

    async def create(self, body: IndexBody) -> None:
        try:
            await self._transport.request(calls.build_create_index_call(body))
        except ChangeRefusedError as error:  # an earlier, unanswered request may have created it
            if INDEX_EXISTS not in error.types:
                raise

    async def delete(self, name: str) -> None:
        await self._transport.request(calls.build_delete_index_call(name))

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        await self._transport.request(calls.build_put_index_settings_call([name], settings))

    async def put_meta(self, index: IndexBody) -> None:
        await self._transport.request(calls.build_put_meta_call(index))

    async def block_writes(self, name: str) -> None:
        oldest = min(await self._fetch_versions())
        if parsers.infer_engine(oldest) is EngineKind.ELASTICSEARCH and oldest < _FIRST_BLOCK_API:
            response = await self._transport.request(calls.build_put_index_settings_call([name], {WRITE_BLOCK: "true"}))
        else:
            response = await self._transport.request(calls.build_write_block_call(name))
        if not response["acknowledged"] or not all(index["blocked"] for index in response.get("indices", ())):
            raise EngineError(f"the engine did not confirm the write block on {name} for every shard")

    async def wait_for_writes(self, name: str) -> None:
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + _WRITES_TIMEOUT_S
        pending = await self._fetch_write_tasks(name)
        overdue = False
        while pending:
            if overdue:
                raise EngineError(f"writes to {name} are still in progress")
            await asyncio.sleep(_POLL_INTERVAL_S)
            overdue = clock() >= deadline_s
            pending &= await self._fetch_write_tasks(name)

    async def _fetch_write_tasks(self, name: str) -> frozenset[str]:
        response = await self._transport.request(calls.WRITE_TASKS)
        if "node_failures" in response:
            raise EngineError("GET /_tasks: a node did not list its tasks")
        return parsers.parse_write_tasks(response, name)

    async def flush(self, name: str) -> None:
        if (await self._transport.request(calls.build_flush_index_call(name)))["_shards"]["failed"]:
            raise EngineError(f"a shard of {name} could not be flushed")

    async def count(self, name: str) -> int:
        await self._transport.request(calls.build_refresh_call(name))
        response = await self._transport.request(calls.build_count_call(name))
        if failed := response["_shards"]["failed"]:
            raise EngineError(f"{request('GET /{}/_count', name)}: {pluralize(failed, 'shard')} did not respond")
        if not response["_shards"]["successful"]:
            raise EngineError(f"{request('GET /{}/_count', name)}: no shard responded", status=_STATUS_REFUSED)
        return int(response["count"])

    async def count_stored_documents(self, name: str, primaries: int) -> int:
        return sum(primary.documents for primary in await self._fetch_primary_stats(name, primaries))

    async def fetch_max_seq_nos(self, name: str, primaries: int) -> list[int]:
        return [primary.max_seq_no for primary in await self._fetch_primary_stats(name, primaries)]

    async def _fetch_primary_stats(self, name: str, primaries: int) -> list[PrimaryStats]:
        stats = parse_primary_stats(await self._transport.request(build_document_stats_call(name)))
        if len(stats) != primaries:
            raise EngineError(
                f"{request('GET /{}/_stats', name)}: "
                f"only {len(stats)} of {pluralize(primaries, 'primary', 'primaries')} responded"
            )
        return [stats[shard] for shard in sorted(stats)]

    async def has_only_empty_documents(self, name: str) -> bool:
        hits = samples.parse_hits(
            await self._transport.request(samples.build_search_call(name, _SAMPLE_SIZE, scroll=False))
        )
        return bool(hits) and not any(hit.get("_source") for hit in hits)

    async def sample_documents(self, name: str, size: int) -> list[DocumentKey]:
        response = await self._transport.request(indexed_values.build_random_sample_call(name, size))
        return sorted(map(indexed_values.parse_document_key, samples.parse_hits(response)))

    async def list_documents(self, name: str, hits_max: int) -> list[DocumentKey]:
        documents = list[DocumentKey]()
        page = await self._transport.request(calls.build_open_scroll_call(name, hits_max, has_sources=False))
        while hits := samples.parse_hits(page):
            documents += map(indexed_values.parse_document_key, hits)
            page = await self._transport.request(calls.build_next_scroll_page_call(page["_scroll_id"]))
        await self._transport.request(samples.build_clear_scroll_call(page["_scroll_id"]))
        return documents

    async def sample_shard(self, name: str, shard: int, size: int, *, is_random: bool) -> list[DocumentKey]:
        response = await self._transport.request(
            sources.build_shard_sample_call(name, shard, size, is_random=is_random)
        )
        return list(map(indexed_values.parse_document_key, samples.parse_hits(response)))

    async def fetch_sources(self, name: str, documents: Sequence[DocumentKey]) -> list[str | None]:
        return sources.parse_sources(await self._transport.request(sources.build_get_sources_call(name, documents)))

    async def count_word_matches(
        self, name: str, documents: Sequence[DocumentKey], probes: Sequence[WordProbe]
    ) -> list[int]:
        response = await self._transport.request(indexed_values.build_word_counts_call(name, documents, probes))
        return indexed_values.parse_word_counts(response)

    async def fetch_indexed_values(
        self, name: str, documents: Sequence[DocumentKey], group: FieldGroup
    ) -> IndexedValues:
        response = await self._transport.request(indexed_values.build_values_call(name, documents, group))
        return indexed_values.parse_indexed_values(response, group)

    async def count_values(self, name: str, probes: Sequence[CountProbe]) -> list[ValueCount]:
        response = await self._transport.request(indexed_values.build_value_counts_call(name, probes))
        return indexed_values.parse_value_counts(response)

    async def fetch_read_filters(self) -> ReadFilters:
        return await detect_read_filters(self._transport)

    async def fetch_roles(self) -> IndexRoles:
        return await fetch_index_roles(self._transport)

    async def fetch_mapping_parts(self, paths: Sequence[str]) -> Mapping[str, Mapping[str, Any]]:
        return parse_state_mappings(await self._transport.request(build_mapping_parts_call(paths)))

    async def start_reindex(self, old: str, new: str, per_second: int, hits_max: int = HITS_MAX) -> str:
        types = max(await self._fetch_versions()).major in {1, 7}
        response = await self._transport.request(calls.build_reindex_call(old, new, per_second, hits_max, types=types))
        if "task" in response:
            return str(response["task"])
        reason = format_engine_error(response, response)
        if "uri [/_reindex" not in reason:
            raise ChangeRefusedError(f"POST /_reindex: {reason}", status=response.get("status"))
        task = f"own-{next(self._numbers)}"
        self._reindexers[task] = ClientReindexer(self._transport, old, new, per_second, hits_max)
        return task

    async def find_reindex_task(self, new: str) -> str | None:
        own_task = next(
            (task for task, reindexer in self._reindexers.items() if reindexer.new == new and reindexer.state.running),
            None,
        )
        if own_task is not None:
            return own_task
        response = await self._transport.request(calls.REINDEX_TASKS)
        if "node_failures" in response:  # a reindex task may still be running on the failed node
            raise EngineError("GET /_tasks: a node did not list its tasks")
        return parsers.find_reindex_task_id(response, new)

    async def fetch_reindex_task(self, task: str) -> ReindexTask:
        if task in self._reindexers:
            return self._reindexers[task].state
        state = parsers.parse_reindex_task(await self._transport.request(calls.build_get_task_call(task)))
        if not state.running:
            return state
        return parsers.add_slice_progress(state, await self._transport.request(calls.build_reindex_slices_call(task)))

    async def rethrottle(self, task: str, per_second: int) -> None:
        if task in self._reindexers:
            self._reindexers[task].per_second = per_second
        else:
            await self._transport.request(calls.build_rethrottle_call(task, per_second))

    async def cancel_reindex(self, task: str) -> None:
        if task in self._reindexers:
            await self._reindexers[task].stop()
        else:
            await self._transport.request(calls.build_cancel_task_call(task))

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        added: list[dict[str, object]] = [
            {"add": {"index": new, "alias": alias, **fields}} for alias, fields in aliases.items()
        ]
        await self._transport.request(calls.build_update_aliases_call([{"remove_index": {"index": old}}, *added]))

    async def delete_copy(self, new: str, old: str, guard: str) -> None:
        actions: list[dict[str, object]] = [{"add": {"index": old, "alias": guard}}, {"remove_index": {"index": new}}]
        await self._transport.request(calls.build_update_aliases_call(actions))

    async def delete_standalone(self, name: str) -> None:
        await self._transport.request(calls.build_update_aliases_call([{"remove_index": {"index": name}}]))

    async def add_alias(self, index: str, alias: str) -> None:
        await self._transport.request(calls.build_update_aliases_call([{"add": {"index": index, "alias": alias}}]))

    async def remove_alias(self, index: str, alias: str) -> None:
        call = calls.build_update_aliases_call([{"remove": {"index": index, "alias": alias}}])
        await self._transport.request(replace(call, accepted_statuses=frozenset({HTTPStatus.NOT_FOUND})))

    async def rollover(self, name: str, index: str) -> None:
        if await self.fetch_rollover_time_ms(index) is None:
            await self._transport.request(calls.build_rollover_call(name))

    async def fetch_rollover_time_ms(self, name: str) -> int | None:
        return parsers.parse_rollover_time_ms(await self._transport.request(calls.build_rollover_info_call(name)), name)

    async def replace_backing_index(self, data_stream: str, old: str, new: str) -> None:
        actions = (("remove_backing_index", old), ("add_backing_index", new))
        await self._transport.request(
            calls.build_modify_data_stream_call(
                [{action: {"data_stream": data_stream, "index": index}} for action, index in actions]
            )
        )

    async def fetch_policy_step(self, name: str) -> PolicyStep | None:
        state = await self._transport.request(cluster_objects.build_policy_step_call(name))
        return cluster_objects.parse_policy_step(state.get("metadata", {}).get("indices", {}).get(name, {}))

    async def move_to_policy_step(self, name: str, current: PolicyStep, phase: str, action: str) -> None:
        await self._transport.request(cluster_objects.build_move_to_step_call(name, current, phase, action))

    async def list_followed_indices(self, names: Sequence[str]) -> frozenset[str]:
        followed = set[str]()
        for batch in calls.split_names(names, _NAMES_PER_REQUEST):
            followed |= parse_followed_indices(await self._transport.request(build_lease_sources_call(batch)))
        return frozenset(followed)

    async def has_template(self, name: str) -> bool:
        return bool((await self._transport.request(build_template_call("GET", name))).get("index_templates"))

    async def put_empty_template(self, name: str, indices: Sequence[str]) -> None:
        body = {"index_patterns": list(indices), "priority": _PRIORITY_MAX}
        await self._transport.request(build_template_call("PUT", name, body))

    async def delete_template(self, name: str) -> None:
        await self._transport.request(build_template_call("DELETE", name))

    async def close(self) -> None:
        """Stop all client-side reindex tasks."""
        for reindexer in self._reindexers.values():
            await reindexer.stop()

    async def _fetch_versions(self) -> frozenset[Version]:
        try:
            versions = parsers.parse_versions(await self._transport.request(calls.VERSIONS))
        except LookupError, TypeError, ValueError:
            versions = frozenset()
        if not versions:
            raise EngineError("GET /_nodes: no node reported its version")
        return versions


def build_mapping_parts_call(paths: Sequence[str]) -> calls.Call:
    params = {"filter_path": calls.join_fields("metadata.indices.*.mappings.*.", tuple(paths))}
    return calls.Call("GET", "/_cluster/state/metadata", params, accepts_master_timeout=True)


def parse_state_mappings(state: Json) -> dict[str, Mapping[str, Any]]:
    """Return each index's mapping. The cluster state lists it under its mapping type, such as `_doc`."""
    indices = state.get("metadata", {}).get("indices", {})
    return {
        name: mapping
        for name, index in indices.items()
        for kind, mapping in index["mappings"].items()
        if kind != "_default_"  # in version 6, the template for a type that does not exist yet
    }


def build_template_call(method: str, name: str, body: Mapping[str, object] | None = None) -> calls.Call:
    """Build a request for a composable index template. Elasticsearch has those since 7.8."""
    accepted = frozenset[int]() if body else frozenset({HTTPStatus.NOT_FOUND})
    path = f"/_index_template/{quote(name, safe='')}"
    return calls.Call(method, path, body=body, accepted_statuses=accepted, accepts_master_timeout=True)


def build_lease_sources_call(names: Sequence[str]) -> calls.Call:
    params = {"level": "shards", "filter_path": "indices.*.shards.*.retention_leases.leases.source"}
    return calls.Call("GET", f"/{calls.join_names(names)}/_stats/docs", params)


def parse_followed_indices(body: Json) -> set[str]:
    """Return the indices whose operations are retained for something other than their own replicas.

    A follower's lease has the source `ccr` on Elasticsearch, and `replication` on OpenSearch.
    """
    return {
        name
        for name, index in body.get("indices", {}).items()
        for copies in index["shards"].values()
        for copy in copies
        if any(lease["source"] != "peer recovery" for lease in copy["retention_leases"]["leases"])
    }


def build_document_stats_call(name: str) -> calls.Call:
    fields = calls.join_fields("indices.*.shards.*.", _STATS_FIELDS)
    return calls.Call("GET", f"/{quote(name, safe='')}/_stats/docs", {"level": "shards", "filter_path": fields})


def parse_primary_stats(body: Json) -> dict[int, PrimaryStats]:
    """Return the statistics of each active primary, by shard number. They omit unassigned and failed shards."""
    return {
        int(shard): PrimaryStats(copy["docs"]["count"], copy["seq_no"]["max_seq_no"])
        for index in body.get("indices", {}).values()
        for shard, copies in index["shards"].items()
        for copy in copies
        if copy["routing"]["primary"] and copy["routing"]["state"] in {"STARTED", "RELOCATING"} and "seq_no" in copy
    }
