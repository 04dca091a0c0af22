"""Loads indices into the sandbox, from their latest snapshot if the host can read it, or else as a sample."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from shardlift.comparing.choice import AT_REST, NOT_RESTORED, SAMPLE_BYTES, SAMPLE_DOCUMENTS, Choice, sample_index
from shardlift.comparing.fields import names_of
from shardlift.engine.protocol import Samples
from shardlift.errors import EngineError
from shardlift.model import BackupSeen
from shardlift.model.comparison import Copied, Described, Request
from shardlift.model.read_filters import ReadFilters
from shardlift.text.readable import some
from shardlift.text.remedy import advise
from shardlift.work.comparison.bench import WORK_S, Bench, fine, path, refusal

_FILLING_S = 1800.0  # no further index is copied after this
_PLAIN_INDICES = "/_index_template/shardlift-copies"


@dataclass(slots=True)
class Filling:
    """Copies the selected indices into the sandbox.

    `backups`: the backup of each index.
    `repositories`: the repository definitions.
    `filters`: the account's read filters.
    `left_out`: why each skipped index was not copied.
    """

    bench: Bench
    samples: Samples
    engine: str
    backups: Mapping[str, BackupSeen]
    repositories: Mapping[str, Mapping[str, Any]]
    filters: ReadFilters
    left_out: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    _registered: dict[str, bool] = field(default_factory=dict)

    async def fill(self, choice: Choice) -> list[Copied]:
        """Copy the selected indices into the sandbox, flush them to disk, and return those that were copied."""
        copied, end_s = [], self.bench.clock.elapsed_s() + _FILLING_S
        described = {one.name: one async for one in self.samples.described(choice.indices)}
        # Elasticsearch's built-in templates would reserve names such as `logs-*-*` for data streams.
        await self.bench.do("PUT", _PLAIN_INDICES, {"index_patterns": choice.indices, "priority": 2**31 - 2})
        for name in choice.indices:
            if name not in described or self.bench.clock.elapsed_s() > end_s:
                self.left_out[name] = (
                    "the time limit for copying indices was reached" if name in described else "it was deleted"
                )
                continue
            snapshot = await self._restored(name) if name in choice.whole else ""
            if why := "" if snapshot else await self._sample(described[name]):
                self.left_out[name] = why
                await self.bench.do("DELETE", path(name))
                continue
            if snapshot and described[name].settings.get("index.verified_read_only") == "true":
                await self.bench.do("PUT", path(name, "/_block/write"))  # Elasticsearch 9 requires it of a 7.x index
            requests = [Request("POST", path(name, "/_refresh")), Request("GET", path(name, "/_count"))]
            if fine(counted := (await self.bench.send(requests, WORK_S))[-1]):
                copied.append(Copied(name, counted.body["count"], snapshot))
            else:
                self.left_out[name] = f"the sandbox cannot search its copy: {refusal(counted, {name})}"
        await self.bench.do("POST", "/_flush?expand_wildcards=all")
        self._note_filters([described[one.index] for one in copied if not one.snapshot])
        return copied

    def _note_filters(self, sampled: Sequence[Described]) -> None:
        """Warn that samples may be incomplete: unlike snapshots, they are read through the account's filters."""
        known = self.filters.known
        if filtered := [one.name for one in sampled if any(x.can_match((one.name, *one.aliases)) for x in known)]:
            self.notes.append(
                f"The samples of {some(filtered)} contain only the documents and fields that the account can read, "
                f"because it has {some([str(one) for one in known])}"
            )
        # The roles from `shardlift cluster role` have no filters, and cannot read role definitions.
        if sampled and (roles := [one for one in self.filters.unreadable_roles if not one.startswith("shardlift")]):
            self.notes.append(
                f"The samples may lack documents or fields, because Shardlift cannot check "
                f"the roles {some(roles)} for filters"
            )

    async def _restored(self, index: str) -> str:
        """Restore an index into the sandbox. Returns the snapshot name, or an empty string on failure."""
        backup = self.backups[index]
        if not await self._readable(backup.repository):
            return ""
        self.bench.say(f"restoring {index} from the snapshot {backup.snapshot}")
        address = f"/_snapshot/{quote(backup.repository, safe='')}/{quote(backup.snapshot, safe='')}/_restore"
        body = {
            "indices": [index],
            "include_global_state": False,
            "include_aliases": False,
            "index_settings": AT_REST,
            "ignore_index_settings": NOT_RESTORED,
        }
        reply = await self.bench.do("POST", f"{address}?wait_for_completion=true", body)
        shards = reply.body["snapshot"]["shards"] if fine(reply) else None
        if shards and shards["successful"] == shards["total"] > 0:
            return backup.snapshot
        why = f"{shards['failed']} of {shards['total']} shards failed" if shards else refusal(reply, {index})
        self.notes.append(f"The snapshot {backup.snapshot} could not restore {index} in the sandbox: {why}")
        await self.bench.do("DELETE", path(index))
        return ""

    async def _readable(self, repository: str) -> bool:
        """Register a snapshot repository in the sandbox, and return whether it is readable.

        The sandbox has no network, so only file system repositories work.
        """
        if repository not in self._registered:
            found, address = self.repositories.get(repository, {}), f"/_snapshot/{quote(repository, safe='')}"
            why = f"its type is {found.get('type')}, and the sandbox has no network"
            if found.get("type") == "fs":
                body = {"type": "fs", "settings": {**found["settings"], "readonly": True}}
                reply = await self.bench.do("PUT", f"{address}?verify=false", body)
                why = "" if fine(reply) else "its directory is not in path.repo on this host"
            self._registered[repository] = not why
            self.notes += [f"The sandbox cannot read the repository {repository}: {why}"] * bool(why)
        return self._registered[repository]

    async def _sample(self, index: Described) -> str:
        """Copy the first documents of an index. Returns the reason for a failure, or an empty string on success."""
        if index.mappings.get("_source", {}).get("enabled") is False:
            return "sampling requires _source"
        names = {index.name, *names_of(index.mappings)}
        if not fine(reply := await self.bench.do("PUT", path(index.name), sample_index(index))):
            return f"the sandbox cannot create it: {refusal(reply, names)}"
        documents = sent_bytes = refused = 0
        try:
            async with aclosing(self.samples.documents(index.name)) as pages:
                async for page in pages:
                    self.bench.say(f"copying a sample of {index.name}", done_documents=documents)
                    lines = _lines(hits := page[: SAMPLE_DOCUMENTS - documents])
                    refused += await self._write(index.name, lines, len(hits)) if lines else 0
                    documents, sent_bytes = documents + len(hits), sent_bytes + len(lines)
                    if documents >= SAMPLE_DOCUMENTS or sent_bytes >= SAMPLE_BYTES:
                        break
        except EngineError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                return advise(
                    "the account cannot read it; `shardlift cluster role {} --compare` prints the required role",
                    self.engine,
                )
            return f"the cluster did not return its documents: {error.message}"
        if refused and refused < documents:
            self.notes.append(f"The sandbox rejected {refused:,} of {documents:,} documents from {index.name}")
        return "the sandbox rejected its stored documents" if refused == documents > 0 else ""

    async def _write(self, index: str, lines: str, count: int) -> int:
        """Bulk-index documents into the sandbox, and return how many were rejected."""
        reply = await self.bench.do("POST", path(index, "/_bulk?filter_path=items.*.error.type"), lines)
        return len(reply.body.get("items", ())) if fine(reply) else count


def _lines(hits: Sequence[Mapping[str, Any]]) -> str:
    def pair(hit: Mapping[str, Any]) -> str:
        routing = {"routing": hit["_routing"]} if "_routing" in hit else {}
        return f"{json.dumps({'create': {'_id': hit['_id'], **routing}})}\n{json.dumps(hit.get('_source', {}))}\n"

    return "".join(map(pair, hits))
