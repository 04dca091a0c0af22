"""Loads indices into the sandbox, from their latest snapshot if the host can read it, or else as a sample."""

import json
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from shardlift.comparison.fields import collect_mapping_names
from shardlift.comparison.index_selection import (
    NOT_RESTORED,
    SAMPLE_BYTES,
    SAMPLE_DOCUMENTS,
    SANDBOX_INDEX_SETTINGS,
    IndexSelection,
    build_sample_index_body,
)
from shardlift.comparison.sandbox.client import (
    LONG_TIMEOUT_S,
    SandboxClient,
    build_index_path,
    describe_error_response,
    is_success,
)
from shardlift.engine.protocol import SamplesApi
from shardlift.errors import EngineError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.remedy import advise
from shardlift.model import ObservedBackup, ObservedRepository
from shardlift.model.comparison import CopiedIndex, IndexMetadata, Request
from shardlift.model.read_filters import ReadFilters

_TIME_BUDGET_S = 1800.0  # no further index is copied after this
_PLAIN_INDICES = "/_index_template/shardlift-copies"


@dataclass(slots=True)
class IndexLoader:
    """Copies the selected indices into the sandbox.

    `backups`: the backup of each index.
    `repositories`: the repository definitions.
    `filters`: the account's read filters.
    `omitted`: why each skipped index was not copied.
    `failures`: why each index failed to load completely, if a new snapshot would not help.
    """

    client: SandboxClient
    samples: SamplesApi
    engine: str
    backups: Mapping[str, ObservedBackup]
    repositories: Mapping[str, Mapping[str, Any]]
    filters: ReadFilters
    omitted: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    failures: dict[str, str] = field(default_factory=dict)
    _repository_problems: dict[str, str] = field(default_factory=dict)

    async def load_indices(self, selection: IndexSelection) -> list[CopiedIndex]:
        """Copy the selected indices into the sandbox, flush them to disk, and return those that were copied."""
        copied = []
        end_s = self.client.clock.elapsed_s() + _TIME_BUDGET_S
        described = {index.name: index async for index in self.samples.iter_index_metadata(selection.indices)}
        # Elasticsearch's built-in templates would reserve names such as `logs-*-*` for data streams.
        await self.client.send_request(
            "PUT", _PLAIN_INDICES, {"index_patterns": selection.indices, "priority": 2**31 - 2}
        )
        for name in selection.indices:
            if name not in described or self.client.clock.elapsed_s() > end_s:
                self.omitted[name] = (
                    "the time limit for copying indices was reached" if name in described else "it was deleted"
                )
                self.failures[name] = self.omitted[name] if name in described else "an index was deleted meanwhile"
                continue
            snapshot = await self._restore_index(name) if name in selection.fully_restorable else ""
            if reason := "" if snapshot else await self._copy_sample(described[name]):
                self.omitted[name] = reason
                await self.client.send_request("DELETE", build_index_path(name))
                continue
            if snapshot and described[name].settings.get("index.verified_read_only") == "true":
                await self.client.send_request(
                    "PUT", build_index_path(name, "/_block/write")
                )  # Elasticsearch 9 requires it of a 7.x index
            requests = [
                Request("POST", build_index_path(name, "/_refresh")),
                Request("GET", build_index_path(name, "/_count")),
            ]
            if is_success(counted := (await self.client.send_all(requests, LONG_TIMEOUT_S))[-1]):
                documents = counted.body["count"]
                total = await self._count_in_cluster(described[name])
                copied.append(CopiedIndex(name, documents, snapshot, None if total is None else max(total, documents)))
            else:
                self.omitted[name] = f"the sandbox cannot search its copy: {describe_error_response(counted, {name})}"
                self.failures[name] = "the sandbox cannot search some of its copies"
        await self.client.send_request("POST", "/_flush?expand_wildcards=all")
        self._add_read_filter_warnings([described[index.index] for index in copied if not index.snapshot])
        return copied

    async def find_snapshot_problem(self, repository: ObservedRepository | None) -> str:
        """Return why the sandbox could not use a new snapshot in Shardlift's repository, or an empty string."""
        if repository is None or repository.read_only:
            return (
                "the cluster has no snapshot repository for Shardlift. "
                "To register one, see `shardlift docs snapshots#repositories`"
            )
        if repository.unsafe:
            return f"new snapshots in {repository.name} are unsafe. See `shardlift docs backups#after-a-rollback`"
        if repository.problem:
            return f"the cluster cannot read the repository {repository.name}: {repository.problem}"
        return await self._register_repository(repository.name)

    async def _count_in_cluster(self, index: IndexMetadata) -> int | None:
        """Count the documents of the original index. Return None if the account cannot see all of them."""
        if any(read_filter.can_match((index.name, *index.aliases)) for read_filter in self.filters.known):
            return None
        try:
            return await self.samples.count_documents(index.name)
        except EngineError:
            return None

    def _add_read_filter_warnings(self, sampled: Sequence[IndexMetadata]) -> None:
        """Add a warning if the account's read filters may have hidden data from the samples.

        Indices that are restored from a snapshot are not affected by these filters.
        """
        known = self.filters.known
        if filtered := [
            index.name for index in sampled if any(x.can_match((index.name, *index.aliases)) for x in known)
        ]:
            self.notes.append(
                f"The samples of {format_names(filtered)} contain only the documents "
                "and fields that the account can read, "
                f"because it has {format_names([str(read_filter) for read_filter in known])}"
            )
        # The roles from `shardlift cluster role` have no filters, and cannot read role definitions.
        if sampled and (roles := [role for role in self.filters.unreadable_roles if not role.startswith("shardlift")]):
            self.notes.append(
                f"The samples may lack documents or fields, because Shardlift cannot check "
                f"the roles {format_names(roles)} for filters"
            )

    async def _restore_index(self, index: str) -> str:
        """Restore an index into the sandbox. Returns the snapshot name, or an empty string on failure."""
        backup = self.backups[index]
        if problem := await self._register_repository(backup.repository):
            if problem not in self.notes:
                self.notes.append(problem)
            return ""
        self.client.set_progress(f"restoring {index} from the snapshot {backup.snapshot}")
        address = f"/_snapshot/{quote(backup.repository, safe='')}/{quote(backup.snapshot, safe='')}/_restore"
        body = {
            "indices": [index],
            "include_global_state": False,
            "include_aliases": False,
            "index_settings": SANDBOX_INDEX_SETTINGS,
            "ignore_index_settings": NOT_RESTORED,
        }
        reply = await self.client.send_request("POST", f"{address}?wait_for_completion=true", body)
        shards = reply.body["snapshot"]["shards"] if is_success(reply) else None
        if shards and shards["successful"] == shards["total"] > 0:
            return backup.snapshot
        reason = (
            f"{shards['failed']} of {pluralize(shards['total'], 'shard')} failed"
            if shards
            else describe_error_response(reply, {index})
        )
        self.notes.append(f"The snapshot {backup.snapshot} could not restore {index} in the sandbox: {reason}")
        self.failures[index] = f"the snapshot {backup.snapshot} failed to restore in the sandbox"
        await self.client.send_request("DELETE", build_index_path(index))
        return ""

    async def _register_repository(self, repository: str) -> str:
        """Register a snapshot repository in the sandbox. Return why it is unreadable, or an empty string.

        The sandbox has no network, so only file system repositories work.
        """
        if repository not in self._repository_problems:
            definition = self.repositories.get(repository, {})
            address = f"/_snapshot/{quote(repository, safe='')}"
            reason = f"its type is {definition.get('type')}, and the sandbox has no network"
            if definition.get("type") == "fs":
                body = {"type": "fs", "settings": {**definition["settings"], "readonly": True}}
                reply = await self.client.send_request("PUT", f"{address}?verify=false", body)
                reason = "" if is_success(reply) else "its directory is not in path.repo on this host"
            problem = f"The sandbox cannot read the repository {repository}: {reason}"
            self._repository_problems[repository] = problem if reason else ""
        return self._repository_problems[repository]

    async def _copy_sample(self, index: IndexMetadata) -> str:
        """Copy the first documents of an index. Returns the reason for a failure, or an empty string on success."""
        if index.mappings.get("_source", {}).get("enabled") is False:
            return "sampling requires _source"
        names = {index.name, *collect_mapping_names(index.mappings)}
        if not is_success(
            reply := await self.client.send_request("PUT", build_index_path(index.name), build_sample_index_body(index))
        ):
            return f"the sandbox cannot create it: {describe_error_response(reply, names)}"
        documents = sent_bytes = refused = 0
        try:
            async with aclosing(self.samples.scroll_documents(index.name)) as pages:
                async for page in pages:
                    self.client.set_progress(f"copying a sample of {index.name}", done_documents=documents)
                    lines = _build_bulk_body(hits := page[: SAMPLE_DOCUMENTS - documents])
                    refused += await self._write_documents(index.name, lines, len(hits)) if lines else 0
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

    async def _write_documents(self, index: str, lines: str, count: int) -> int:
        """Bulk-index documents into the sandbox, and return how many were rejected."""
        reply = await self.client.send_request(
            "POST", build_index_path(index, "/_bulk?filter_path=items.*.error.type"), lines
        )
        return len(reply.body.get("items", ())) if is_success(reply) else count


def _build_bulk_body(hits: Sequence[Mapping[str, Any]]) -> str:
    def format_bulk_item(hit: Mapping[str, Any]) -> str:
        routing = {"routing": hit["_routing"]} if "_routing" in hit else {}
        return f"{json.dumps({'create': {'_id': hit['_id'], **routing}})}\n{json.dumps(hit.get('_source', {}))}\n"

    return "".join(map(format_bulk_item, hits))
