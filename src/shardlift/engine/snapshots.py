"""Snapshot and repository operations on a real cluster: requests and response parsers.

A repository has one file with the names, states and indices of all snapshots, and an additional file per snapshot.
Listing is therefore fast, but has no timestamps and is sorted by name. The master also serves the list from memory,
even if the files are gone. Only a snapshot's details show its age and prove that it still exists.

Index names are requested only for named snapshots. Elasticsearch 8.3 and later can omit them from a listing. The other
engines still collect them on the master, and `filter_path` drops them from the response.
"""

import asyncio
import re
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from shardlift.cache import Cache
from shardlift.engine import parsers
from shardlift.engine.calls import MOUNTS as FILE_SYSTEMS
from shardlift.engine.calls import (
    NODE_LOCATIONS,
    Call,
    Effect,
    build_recoveries_call,
    join_fields,
    join_names,
    split_names,
)
from shardlift.engine.failures import format_engine_error
from shardlift.engine.graveyard import GRAVEYARD, parse_deletion_times
from shardlift.engine.mounts import search_mount_sources
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.protocol import ProbeError
from shardlift.engine.repository_storage import build_clean_up_call, parse_data_disks, parse_repository_roots
from shardlift.engine.snapshot_policies import (
    SLM_POLICIES,
    SM_POLICIES,
    PolicyRepositories,
    mark_remote_stores,
    parse_slm_repositories,
    parse_sm_repositories,
)
from shardlift.engine.snapshot_search import REPOSITORY_TIMEOUT_S, SnapshotSearch
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.messages.quoting import request
from shardlift.model import EngineKind, Observation, ObservedRepository, ObservedSnapshot, SnapshotState, Version
from shardlift.model.abandoned_history import get_repository_location
from shardlift.model.backups import (
    Mount,
    SnapshotNeeds,
    add_backups,
    exclude_lost_mounts,
    find_mounted_indices,
    find_observed_mounts,
)
from shardlift.model.observation import Disk
from shardlift.model.rebuilt_names import is_rebuilt_name
from shardlift.model.repository_probe import PROBE, build_probe, is_read_only
from shardlift.model.repository_storage import RepositoryRoots
from shardlift.model.snapshot import Restore, RunningSnapshot
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.verification import describe_unshared_storage

_EXTRA_TIMEOUT_S = 30.0
_FAILED = frozenset({500})
_NON_RETRYABLE_STATUSES = frozenset({400, 404, 409, 500})
_PAGE_SIZE = 20
_CONCURRENCY = 4
_OMITS_INDEX_NAMES = Version(8, 3, 0)
_POLICY_KEYS = ("policy", "sm_policy")  # in the metadata of the snapshots of SLM and of SM
_SM_PLUGIN = "opensearch-index-management"
_CLUSTER_UUID_KEY = "shardlift_cluster_uuid"
TEMPORARY_SETTINGS_KEY = "shardlift_temporary_settings"
_NEWER = re.compile(r"unknown field \[|requires (?:Elasticsearch|OpenSearch) version")
# The engines repeat this for each node, amid several hundred characters of node IDs and nested exceptions.
_UNSHARED = re.compile(
    r"a file written by [\w-]+ to the store \[[^\[\]]*\] cannot be accessed on the node \[\{([^{}]*)\}"
)
_NEWER_REMEDY = (
    "the repository is probably intact, but was written by a newer version or the other engine. OpenSearch cannot "
    "read repositories from Elasticsearch 7.12 or later. Restore into the engine that wrote it, and copy the "
    "documents from there"
)
_DETAILS = (
    "snapshot",
    "uuid",
    "state",
    "start_time_in_millis",
    "end_time_in_millis",
    "shards",
    "version",
    f"metadata.{_CLUSTER_UUID_KEY}",
)
_RESTORE_FIELDS = ("start_time_in_millis", "source.repository", "source.snapshot", "source.index")
# Details of finished snapshots never change. They are cached by cluster and snapshot UUID, without the indices.
_DETAILS_CACHE: Cache[tuple[str, str], ObservedSnapshot] = Cache(50_000)
_INDICES_CACHE: Cache[str, tuple[str, ...]] = Cache(300_000)  # by snapshot UUID, and weighted by the number of names

REPOSITORIES = Call(
    "GET", "/_snapshot/_all", {"filter_path": "*.type,*.settings.readonly"}, accepts_master_timeout=True
)
DEFINITIONS = Call("GET", "/_snapshot/_all", accepts_master_timeout=True)
PROGRESS = Call(
    "GET",
    "/_snapshot/_status",
    {"filter_path": join_fields("snapshots.", ("snapshot", "repository", "shards_stats", "stats.*.size_in_bytes"))},
    accepts_master_timeout=True,
)
MOUNTS = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": "metadata.indices.*.settings.*snapshot*"},
    accepts_master_timeout=True,
)


class RestSnapshots(ABC):
    """The snapshot methods of `engine.rest.RestEngine`.

    `repository_s` is the timeout for reading one repository during an observation.
    """

    _transport: Transport
    denied_requests: list[str]
    repository_s = REPOSITORY_TIMEOUT_S
    _lists_index_names = False

    @abstractmethod
    async def _fetch[T](self, call: Call, read: Callable[[Any], T]) -> T: ...

    @abstractmethod
    async def _fetch_optional[T](self, reading: Awaitable[T]) -> T | None: ...

    @abstractmethod
    async def _supports_closed_indices(self) -> bool:
        """Return whether requests may include closed indices."""

    @abstractmethod
    async def _find_oldest_elasticsearch(self) -> Version | None: ...

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        response = await self._transport.request(build_add_repository_call(name, settings))
        if "error" in response:
            raise EngineError(
                f"{request('PUT /_snapshot/{}', name)}: {format_engine_error(response, '')}",
                status=response.get("status"),
            )

    async def fetch_repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        return await self._fetch(DEFINITIONS, parse_repository_definitions)

    async def reregister_repository(self, name: str, definition: Mapping[str, object]) -> None:
        """Unregister a snapshot repository and register it again.

        Registering drops the settings that the engine hides from its API, such as `secret_key`. A temporary probe
        repository therefore confirms first that the definition works without them.

        The repository is also registered once, without verification, before it is unregistered. This fails early if the
        account is allowed to unregister repositories but not to register them.
        """
        if (probe := build_probe(definition)) is not None:
            await self._transport.request(
                build_unregister_repository_call(PROBE)
            )  # fails if the account could not remove the probe
            probed = await self._transport.request(build_register_repository_call(PROBE, probe, verify=True))
            await self._transport.request(build_unregister_repository_call(PROBE))
            # A repository that a crash left unregistered has nothing to lose.
            if "error" in probed and (is_read_only(definition) or name in await self.fetch_repository_definitions()):
                raise ProbeError(
                    "it does not work with the settings that the engine shows, which omit access_key and secret_key: "
                    + format_engine_error(probed, ""),
                    status=probed.get("status"),
                )
        await self._transport.request(build_register_repository_call(name, definition, verify=False))
        in_use = "error" in await self._transport.request(build_unregister_repository_call(name))
        response = await self._transport.request(build_register_repository_call(name, definition, verify=True))
        reason = format_engine_error(response, "")
        if "error" in response and not (in_use and ("currently used" in reason or "system repository" in reason)):
            raise EngineError(f"{request('PUT /_snapshot/{}', name)}: {reason}", status=response.get("status"))

    async def verify_repository(self, name: str) -> str:
        response = await self._transport.request(build_verify_repository_call(name))
        if "error" not in response:
            return ""
        # With `http.detailed_errors.enabled: false`, the error is a string that starts with the Java class name.
        if not (reason := format_engine_error(response, "")).startswith(("repository_", "Repository")):
            raise EngineError(f"{request('POST /_snapshot/{}/_verify', name)}: {reason}", status=response.get("status"))
        return parse_verification_failure(response)

    async def list_repositories(self) -> tuple[ObservedRepository, ...]:
        return await self._fetch(REPOSITORIES, parse_repositories)

    async def list_policy_repositories(self) -> PolicyRepositories:
        if await self._find_oldest_elasticsearch() is not None:
            return await self._fetch(SLM_POLICIES, parse_slm_repositories)
        return await self._fetch_sm_repositories()

    async def _fetch_sm_repositories(self) -> PolicyRepositories:
        """Return none if the policies are unreadable, so that an operator must choose the repository."""
        return await self._fetch_optional(self._fetch(SM_POLICIES, parse_sm_repositories)) or {}

    async def list_snapshots(
        self, repository: str, detailed: Collection[str] | None = None
    ) -> tuple[ObservedSnapshot, ...]:
        call = build_list_snapshots_call(repository, omits_index_names=await self._can_omit_index_names())
        try:
            listed = await self._query_repository(call, lambda body: parse_snapshots(body, repository))
        except EngineError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return ()
            raise
        wanted = [snapshot for name, snapshot in listed.items() if detailed is None or name in detailed]
        return tuple((listed | {entry.name: entry for entry in await self.add_snapshot_details(wanted)}).values())

    async def _can_omit_index_names(self) -> bool:
        if not self._lists_index_names:  # only this result is kept, because it stays valid after a rollback
            oldest = await self._find_oldest_elasticsearch()
            self._lists_index_names = oldest is None or oldest < _OMITS_INDEX_NAMES
        return not self._lists_index_names

    async def add_snapshot_details(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        if not listed:
            return []
        cluster_uuid, repository = await self._transport.identity.fetch_cluster_uuid() or "", listed[0].repository
        found = {
            snapshot.name: replace(known, repository=repository)
            for snapshot in listed
            if (known := _DETAILS_CACHE.get((cluster_uuid, snapshot.uuid))) and known.state is snapshot.state
        }
        unknown = [snapshot.name for snapshot in listed if snapshot.name not in found]
        found |= await self.fetch_snapshots(repository, unknown, indices=False)
        return [found.get(snapshot.name) or _mark_as_lost(snapshot) for snapshot in listed]

    async def add_snapshot_indices(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        known = {entry.name: names for entry in listed if (names := _INDICES_CACHE.get(entry.uuid)) is not None}
        for page in split_names((entry.name for entry in listed if entry.name not in known), len(listed)):
            call = build_snapshot_indices_call(listed[0].repository, page)
            known |= await self._query_repository(call, parse_snapshot_indices)
        for entry in listed:
            if entry.uuid and entry.name in known and entry.state is not SnapshotState.RUNNING:
                _INDICES_CACHE.put(entry.uuid, known[entry.name], 1 + len(known[entry.name]))
        return [replace(entry, indices=known[entry.name]) for entry in listed if entry.name in known]

    async def fetch_snapshots(
        self, repository: str, names: Collection[str], *, indices: bool = True
    ) -> dict[str, ObservedSnapshot]:
        cluster_uuid = await self._transport.identity.fetch_cluster_uuid()
        pages = split_names(filter(_is_snapshot_name, names), _PAGE_SIZE)
        found: dict[str, ObservedSnapshot] = {}

        async def run_worker() -> None:
            for page in pages:
                call = build_snapshot_details_call(repository, page, indices=indices)
                found.update(await self._query_repository(call, read_page))

        def read_page(body: Json) -> dict[str, ObservedSnapshot]:
            return parse_snapshots(body, repository, cluster_uuid, has_indices=indices)

        for result in await asyncio.gather(*(run_worker() for _ in range(_CONCURRENCY)), return_exceptions=True):
            if result is not None and not (isinstance(result, EngineError) and result.status == HTTPStatus.NOT_FOUND):
                raise result
        for snapshot in found.values():
            if cluster_uuid and snapshot.uuid and snapshot.state is not SnapshotState.RUNNING:
                _DETAILS_CACHE.put((cluster_uuid, snapshot.uuid), replace(snapshot, indices=None))
        return found

    async def list_running_snapshots(self) -> tuple[RunningSnapshot, ...]:
        running = await self._fetch(PROGRESS, parse_running_snapshots)
        policies = {
            repository: await self._fetch_optional(self._fetch(build_policies_call(repository), parse_policies)) or {}
            for repository in sorted({snapshot.repository for snapshot in running})
        }
        return tuple(replace(entry, policy=policies[entry.repository].get(entry.name, "")) for entry in running)

    async def list_mounted_indices(self) -> tuple[Mount, ...]:
        return await self._fetch(MOUNTS, parse_mounted_indices)

    async def take_snapshot(
        self, repository: str, name: str, indices: str, *, partial: bool = False, temporary_settings: str = ""
    ) -> None:
        """Start a snapshot.

        An "already exists" response to a duplicate request is treated as success. The index patterns are checked first,
        because if none matched, the engine would create an empty snapshot and report success.
        """
        closed = await self._supports_closed_indices()
        if (
            indices != "*"
            and not partial
            and not await self._transport.request(build_resolve_indices_call(indices, closed=closed))
        ):
            raise EngineError(f"no index matches {indices}", status=HTTPStatus.NOT_FOUND.value)
        cluster_uuid = await self._transport.identity.fetch_cluster_uuid()
        metadata = {_CLUSTER_UUID_KEY: cluster_uuid, TEMPORARY_SETTINGS_KEY: temporary_settings}
        try:
            call = build_take_snapshot_call(repository, name, indices, metadata, closed=closed, partial=partial)
            await self._transport.request(call)
        except ChangeRefusedError as error:
            if error.status != HTTPStatus.BAD_REQUEST or "already" not in error.message:
                raise

    async def delete_snapshot(self, repository: str, name: str) -> None:
        await self._transport.request(build_delete_snapshot_call(repository, name))

    async def clean_up_repository(self, repository: str) -> None:
        await self._transport.request(build_clean_up_call(_format_repository_path(repository)))

    async def fetch_repository_roots(self) -> Mapping[str, RepositoryRoots]:
        return await self._fetch(NODE_LOCATIONS, parse_repository_roots)

    async def fetch_data_disks(self) -> Mapping[str, tuple[Disk, ...]]:
        return await self._fetch(FILE_SYSTEMS, parse_data_disks)

    async def require_readable_snapshot(self, repository: str, name: str) -> None:
        # Without ignore_unavailable, the engine reports why a snapshot is unreadable.
        await self._query_repository(build_snapshot_details_call(repository, [name], require_all=True), len)

    async def _add_backups(
        self, observation: Observation, marks: SnapshotMarks, with_policy: PolicyRepositories
    ) -> Observation:
        """Add each index's backup to the observation. `with_policy` has the repositories of the SLM policies."""
        self._lists_index_names |= any(
            node.engine is EngineKind.OPENSEARCH or node.version < _OMITS_INDEX_NAMES for node in observation.nodes
        )
        repositories = await self._fetch_optional(self.list_repositories())
        needs_locations = repositories and (marks.abandoned or marks.verifications.results)
        defined = await self._fetch_optional(self.fetch_repository_definitions()) if needs_locations else {}
        if repositories is None or defined is None:
            return observation
        marks = replace(marks, locations={name: get_repository_location(entry) for name, entry in defined.items()})
        if searched := [repository.name for repository in repositories if marks.holds_backups(repository)]:
            observation = replace(
                observation, restores=await self._fetch_optional(self._fetch_restores(observation)) or {}
            )
            if any(is_rebuilt_name(index.name) for index in observation.indices):
                if (deletions := await self._fetch_optional(self._fetch(GRAVEYARD, parse_deletion_times))) is None:
                    return observation
                observation = replace(observation, deletions=deletions)
            if any(plugin.name == _SM_PLUGIN for node in observation.nodes for plugin in node.plugins):
                with_policy = with_policy | await self._fetch_sm_repositories()
        search = SnapshotSearch(self, timeout_s=self.repository_s)
        sources, _ = await asyncio.gather(
            search_mount_sources(self, find_observed_mounts(observation), self.repository_s),
            self._search_backups(search, searched, observation, marks),
        )
        marked = search.mark_repositories(mark_remote_stores(repositories, observation.nodes), marks, with_policy)
        observation, _ = await asyncio.to_thread(add_backups, observation, marked, search.snapshots, marks)
        return exclude_lost_mounts(observation, sources.not_found)

    async def _search_backups(
        self, search: SnapshotSearch, repositories: Sequence[str], observation: Observation, marks: SnapshotMarks
    ) -> None:
        async def decide(snapshots: list[ObservedSnapshot]) -> SnapshotNeeds:
            return (await asyncio.to_thread(add_backups, observation, (), snapshots, marks))[1]

        await search.list_snapshots(repositories, all_details=bool(marks.abandoned))
        await search.read_until_decided(decide)
        await search.explain_unreadable()
        self.denied_requests += (
            error.message for error in search.errors.values() if error.status == HTTPStatus.FORBIDDEN
        )

    async def _fetch_restores(self, observation: Observation) -> dict[str, Restore]:
        call = build_recoveries_call(_RESTORE_FIELDS, hidden_and_closed=observation.has_closed_shards)
        return await self._fetch(call, parse_restores)

    async def _query_repository[T](self, call: Call, read: Callable[[Any], T]) -> T:
        """Send a request that reads a repository. Repository errors are not retried, because all nodes would fail."""
        response: T | str = await self._fetch(
            replace(call, accepted_statuses=_FAILED),
            lambda body: format_engine_error(body, "") if "error" in body else read(body),
        )
        if not isinstance(response, str):
            return response
        if response.startswith(("repository_", "snapshot_")):
            message = f"{call.method} {call.path}: {response}"
            remedy = _NEWER_REMEDY if _NEWER.search(response) else None
            raise EngineError(message, status=HTTPStatus.INTERNAL_SERVER_ERROR.value, remedy=remedy)
        return await self._fetch(call, read)


def _is_snapshot_name(name: str) -> bool:
    """Return whether the engine would take this for one snapshot's name, and not for a list, a pattern or `_all`."""
    return bool(name) and not name.startswith(("_", "-")) and {"*", ","}.isdisjoint(name)


def _mark_as_lost(snapshot: ObservedSnapshot) -> ObservedSnapshot:
    """Return a listed snapshot that has no details. If it had finished, it has lost its file."""
    return snapshot if snapshot.state is SnapshotState.RUNNING else replace(snapshot, state=SnapshotState.FAILED)


# Requests


def build_list_snapshots_call(repository: str, *, omits_index_names: bool = False) -> Call:
    """Build the request for the names and states of all snapshots."""
    params = {"verbose": "false", "filter_path": join_fields("snapshots.", ("snapshot", "uuid", "state"))}
    params |= {"index_names": "false"} if omits_index_names else {}
    return Call(
        "GET",
        f"{_format_repository_path(repository)}/_all",
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_snapshot_details_call(
    repository: str, names: Sequence[str], *, indices: bool = False, require_all: bool = False
) -> Call:
    """Build a request for snapshot details.

    The engine skips unreadable snapshots. With `require_all`, the request fails instead.
    """
    fields = join_fields("snapshots.", (*_DETAILS, "indices") if indices else _DETAILS)
    params = {"ignore_unavailable": str(not require_all).lower(), "filter_path": fields}
    return Call(
        "GET",
        f"{_format_repository_path(repository)}/{join_names(names)}",
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_snapshot_indices_call(repository: str, names: Sequence[str]) -> Call:
    """Build the request for the indices of some snapshots. It reads no snapshot's own file."""
    fields = join_fields("snapshots.", ("snapshot", "indices"))
    return Call(
        "GET",
        f"{_format_repository_path(repository)}/{join_names(names)}",
        {"verbose": "false", "ignore_unavailable": "true", "filter_path": fields},
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_policies_call(repository: str) -> Call:
    """Build the request for the policies of the running snapshots. It does not read the repository."""
    fields = join_fields("snapshots.", ("snapshot", *(f"metadata.{key}" for key in _POLICY_KEYS)))
    path = f"{_format_repository_path(repository)}/_current"
    return Call("GET", path, {"filter_path": fields}, accepts_master_timeout=True)


def build_add_repository_call(name: str, settings: Mapping[str, str]) -> Call:
    """Build the request that registers a shared file system repository.

    The engine returns 500 if a node cannot use the location. Retrying on another node would not help.
    """
    body = {"type": "fs", "settings": dict(settings)}
    return Call(
        "PUT",
        _format_repository_path(name),
        body=body,
        accepted_statuses=_FAILED,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
        declared_effect=Effect.REPEATABLE,
    )


def build_register_repository_call(name: str, definition: Mapping[str, object], *, verify: bool) -> Call:
    """Build the request that registers a repository.

    With `verify`, every node tests the repository. It stays registered even if a test fails.
    """
    params = {"verify": str(verify).lower()}
    return Call(
        "PUT",
        _format_repository_path(name),
        params,
        definition,
        accepted_statuses=_NON_RETRYABLE_STATUSES,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_verify_repository_call(name: str) -> Call:
    """Build a repository verification request.

    The master writes a test file, and each master-eligible and data node reads it and writes its own.
    """
    return Call(
        "POST",
        f"{_format_repository_path(name)}/_verify",
        declared_effect=Effect.NONE,
        accepted_statuses=_FAILED,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_unregister_repository_call(name: str) -> Call:
    """Build the request that unregisters a repository but keeps its files. It fails if the repository is in use."""
    return Call(
        "DELETE",
        _format_repository_path(name),
        accepted_statuses=_NON_RETRYABLE_STATUSES,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_take_snapshot_call(
    repository: str, name: str, indices: str, metadata: Mapping[str, str | None], *, closed: bool, partial: bool = False
) -> Call:
    """Build the request that starts a snapshot without waiting for completion.

    With `closed`, patterns also match closed indices. The metadata has the cluster UUID, because nothing else in a
    snapshot identifies its cluster. Elasticsearch before 7.3 drops the metadata.
    """
    path = f"{_format_repository_path(repository)}/{quote(name, safe='')}"
    body: dict[str, object] = {"indices": indices, "expand_wildcards": "all" if closed else "open"}
    if partial:
        body["partial"] = True
    if known := {key: value for key, value in metadata.items() if value}:
        body["metadata"] = known
    return Call("PUT", path, {"wait_for_completion": "false"}, body=body, accepts_master_timeout=True)


def build_resolve_indices_call(indices: str, *, closed: bool) -> Call:
    """Build a request that resolves index patterns. It uses the cluster state, which requires no index privileges."""
    params = {"expand_wildcards": "all" if closed else "open", "filter_path": "metadata.indices.*.state"}
    path = f"/_cluster/state/metadata/{quote(indices, safe=',*')}"
    return Call("GET", path, params, accepts_master_timeout=True)


def build_delete_snapshot_call(repository: str, name: str) -> Call:
    path = f"{_format_repository_path(repository)}/{quote(name, safe='')}"
    return Call(
        "DELETE",
        path,
        accepted_statuses=frozenset({404}),
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def _format_repository_path(name: str) -> str:
    return f"/_snapshot/{quote(name, safe='')}"


# Response parsers. They raise the same errors as those in `engine.parsers`.


def parse_repositories(body: Json) -> tuple[ObservedRepository, ...]:
    """Parse a `_snapshot/_all` response. Repositories of type `url` are always read-only."""
    return tuple(
        ObservedRepository(
            name,
            entry["type"] == "url" or parsers.parse_setting_values(entry.get("settings", {})).get("readonly") == "true",
            type=entry["type"],
        )
        for name, entry in sorted(body.items())
    )


def parse_verification_failure(body: Json) -> str:
    """Return the error message of a failed repository verification.

    Recent Elasticsearch releases list the cause for each node in the `suppressed` field.
    """
    error = body["error"]
    if nodes := set(_UNSHARED.findall(str(error))):
        return describe_unshared_storage(nodes)
    causes = error.get("suppressed") if isinstance(error, Mapping) else None
    return format_engine_error({"error": causes[0] if causes else error}, "")


def parse_repository_definitions(body: Json) -> dict[str, dict[str, object]]:
    """Return the request body needed to register each repository, by name.

    OpenSearch reports encryption settings as `crypto_metadata`, but expects them as `crypto_settings` in a request.
    """
    keys = {"type": "type", "settings": "settings", "crypto_metadata": "crypto_settings"}
    return {
        name: {keys[key]: definition[key] for key in keys if key in definition}
        for name, definition in sorted(body.items())
    }


def parse_running_snapshots(body: Json) -> tuple[RunningSnapshot, ...]:
    """Parse `_snapshot/_status`. It omits `processed` while that equals `incremental`."""
    running = []
    for entry in body.get("snapshots", ()):
        shards, stats = entry["shards_stats"], entry["stats"]
        total_bytes = stats["incremental"]["size_in_bytes"]
        done_bytes = stats.get("processed", {}).get("size_in_bytes", total_bytes)
        progress = shards["done"] + shards["failed"], shards["total"], done_bytes, total_bytes
        running.append(RunningSnapshot(entry["snapshot"], entry["repository"], *progress))
    return tuple(running)


def parse_policies(body: Json) -> dict[str, str]:
    """Return the policy of each running snapshot that has one."""
    return {
        entry["snapshot"]: str(policy)
        for entry in body.get("snapshots", ())
        for policy in entry.get("metadata", {}).values()
    }


def parse_snapshot_indices(body: Json) -> dict[str, tuple[str, ...]]:
    """Return the indices by snapshot name. Most snapshots have the same ones, so they share the strings."""
    return {entry["snapshot"]: tuple(map(sys.intern, entry.get("indices", ()))) for entry in body.get("snapshots", ())}


def parse_snapshots(
    body: Json, repository: str, cluster_uuid: str | None = None, *, has_indices: bool = False
) -> dict[str, ObservedSnapshot]:
    """Return snapshots by name, with the fields that were requested. `cluster_uuid` is the responding cluster's."""
    return {
        entry["snapshot"]: _parse_snapshot(entry, repository, cluster_uuid, has_indices=has_indices)
        for entry in body.get("snapshots", ())
    }


def _parse_snapshot(entry: Json, repository: str, cluster_uuid: str | None, *, has_indices: bool) -> ObservedSnapshot:
    state = _parse_state(entry)
    is_running = state is SnapshotState.RUNNING
    shards = entry.get("shards", {})
    source_uuid = (entry.get("metadata") or {}).get(_CLUSTER_UUID_KEY)
    is_marked = None not in (source_uuid, cluster_uuid)
    return ObservedSnapshot(
        name=entry["snapshot"],
        state=state,
        indices=tuple(entry.get("indices", ())) if has_indices else None,
        started_at=_parse_timestamp(entry.get("start_time_in_millis")),
        ended_at=None if is_running else _parse_timestamp(entry.get("end_time_in_millis")),
        shards=shards.get("total", 0),
        failed_shards=0 if is_running else shards.get("failed", 0),  # Elasticsearch 7 counts the unfinished ones
        version=entry.get("version", ""),
        uuid=entry.get("uuid", ""),
        foreign=is_marked and source_uuid != cluster_uuid,
        is_own=is_marked and source_uuid == cluster_uuid,
        repository=repository,
    )


def _parse_state(entry: Json) -> SnapshotState:
    """Parse a snapshot's state. Unknown states, such as INCOMPATIBLE, are treated as failed."""
    return SnapshotState(entry["state"]) if entry.get("state") in {*SnapshotState} else SnapshotState.FAILED


def _parse_timestamp(millis: int | None) -> datetime | None:
    return datetime.fromtimestamp(millis / 1000, UTC) if millis else None


def parse_restores(body: Json) -> dict[str, Restore]:
    """Return the indices that a recovery API response shows as restored from a snapshot.

    The result can be incomplete, because the API stops reporting the snapshot as a shard copy's source once the copy
    relocates or its node restarts.
    """
    restores = {}
    for index, value in body.items():
        for entry in sorted(value["shards"], key=lambda shard: -shard["start_time_in_millis"]):
            source, at = entry.get("source", {}), _parse_timestamp(entry["start_time_in_millis"])
            if "snapshot" in source and at is not None:
                restores[index] = Restore(at, source["repository"], source["snapshot"], source["index"])
    return restores


def parse_mounted_indices(state: Json) -> tuple[Mount, ...]:
    """Return the mounted indices, from a cluster state's metadata with flat settings."""
    indices = state.get("metadata", {}).get("indices", {})
    return find_mounted_indices(
        {name: parsers.parse_setting_values(index["settings"]) for name, index in indices.items()}
    )
