"""Snapshot and repository operations on a real cluster: requests and response parsers.

A repository has one file with the names, states and indices of all snapshots, and an additional file per snapshot.
Listing is therefore fast, but has no timestamps and is sorted by name. The master also serves the list from memory,
even if the files are gone. Only a snapshot's details show its age and prove that it still exists.
"""

import asyncio
import itertools
import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from shardlift.cache import Cache
from shardlift.engine import parsers
from shardlift.engine.calls import Call, Effect, build_recoveries_call, join_fields, join_names, split_names
from shardlift.engine.failures import format_engine_error
from shardlift.engine.mounts import search_mount_sources
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.protocol import ProbeError
from shardlift.engine.transport import Json, Transport
from shardlift.errors import EngineError
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import request
from shardlift.model import Observation, ObservedRepository, ObservedSnapshot, SnapshotState
from shardlift.model.abandoned_history import (
    AbandonedHistory,
    find_original_repository,
    find_unsafe_period_start,
    get_repository_location,
    mark_unsafe_snapshots,
)
from shardlift.model.backups import (
    Mount,
    Restore,
    add_backups,
    exclude_lost_mounts,
    find_mounted_indices,
    find_observed_mounts,
)
from shardlift.model.repository_probe import PROBE, build_probe, is_read_only
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications, describe_unshared_storage
from shardlift.timing.deadlines import active_timeout

_EXTRA_TIMEOUT_S = 30.0
_FAILED = frozenset({500})
_NON_RETRYABLE_STATUSES = frozenset({400, 404, 409, 500})
_PAGE_SIZE = 20
_CONCURRENCY = 4
_FINISHED = {SnapshotState.SUCCESS, SnapshotState.PARTIAL}
_CLUSTER_UUID_KEY = "shardlift_cluster_uuid"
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

REPOSITORIES = Call(
    "GET", "/_snapshot/_all", {"filter_path": "*.type,*.settings.readonly"}, accepts_master_timeout=True
)
DEFINITIONS = Call("GET", "/_snapshot/_all", accepts_master_timeout=True)
MOUNTS = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": "metadata.indices.*.settings.*snapshot*"},
    accepts_master_timeout=True,
)


@dataclass
class _RepositoryListing:
    """The snapshots read so far from one repository.

    `fetched_names` contains the names of the snapshots whose details were just fetched, rather than loaded from the
    cache.
    """

    name: str
    cluster_uuid: str | None
    snapshots: dict[str, ObservedSnapshot] = field(default_factory=dict)
    fetched_names: set[str] = field(default_factory=set)
    problem: str = ""
    location: str = ""
    abandoned: tuple[AbandonedHistory, ...] = ()
    verifications: Verifications = NO_VERIFICATIONS
    periods: UpgradePeriods = ()

    def annotate_snapshots(self) -> list[ObservedSnapshot]:
        snapshots = mark_unsafe_snapshots(self.abandoned, self.location, self.snapshots.values())
        original = find_original_repository(self.abandoned, self.name) or self.name
        return self.verifications.mark_snapshots(original, self.location, snapshots)

    def to_repository(self) -> ObservedRepository:
        since = find_unsafe_period_start(self.abandoned, self.location, self.snapshots.values())
        result = self.verifications.find_result(self.name, self.location)
        return ObservedRepository(self.name, problem=self.problem, unsafe=since is not None, verification=result)

    def load_cached_details(self) -> list[str]:
        """Fill in snapshot details from the cache, and return the names of the snapshots that still lack them."""
        for name, listed in self.snapshots.items():
            known = _DETAILS_CACHE.get((self.cluster_uuid or "", listed.uuid))
            if known is not None and listed.state is known.state:
                self.snapshots[name] = replace(known, indices=listed.indices)
        return [name for name, snapshot in self.snapshots.items() if snapshot.started_at is None]

    def get_usable_snapshots(self) -> list[ObservedSnapshot]:
        """Return the snapshots to evaluate as backups.

        If there was a problem reading the repository, snapshots whose details came from the cache may no longer exist.
        Those snapshots are returned without an end time.
        """
        return [
            replace(snapshot, ended_at=None) if self.problem and snapshot.name not in self.fetched_names else snapshot
            for snapshot in self.annotate_snapshots()
        ]

    def record_details(self, name: str, details: ObservedSnapshot | None) -> None:
        """Record a snapshot's details.

        A finished snapshot without details has lost its file and is marked as failed.
        """
        listed = self.snapshots[name]
        self.fetched_names.add(name)
        if details is None:
            state = listed.state if listed.state is SnapshotState.RUNNING else SnapshotState.FAILED
            details = replace(listed, state=state, started_at=None, ended_at=None)
        self.snapshots[name] = replace(details, indices=listed.indices)
        if self.cluster_uuid and details.uuid and details.state is not SnapshotState.RUNNING:
            _DETAILS_CACHE.put((self.cluster_uuid, details.uuid), replace(details, indices=()))


class RestSnapshots(ABC):
    """The snapshot methods of `engine.rest.RestEngine`.

    `repository_s` is the timeout for reading one repository during an observation.
    """

    _transport: Transport
    denied_requests: list[str]
    repository_s = _EXTRA_TIMEOUT_S

    @abstractmethod
    async def _fetch[T](self, call: Call, read: Callable[[Any], T]) -> T: ...

    @abstractmethod
    async def _fetch_optional[T](self, reading: Awaitable[T]) -> T | None: ...

    @abstractmethod
    async def _supports_closed_indices(self) -> bool:
        """Return whether requests may include closed indices."""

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

    async def list_snapshots(
        self, repository: str, detailed: Collection[str] | None = None
    ) -> tuple[ObservedSnapshot, ...]:
        listing = _RepositoryListing(repository, await self._transport.identity.fetch_cluster_uuid())
        try:
            await self._fetch_listing(listing)
        except EngineError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return ()
            raise
        await self._fetch_details(
            listing, listing.load_cached_details() if detailed is None else listing.snapshots.keys() & detailed
        )
        return tuple(listing.snapshots.values())

    async def list_mounted_indices(self) -> tuple[Mount, ...]:
        return await self._fetch(MOUNTS, parse_mounted_indices)

    async def take_snapshot(self, repository: str, name: str, indices: str, *, partial: bool = False) -> None:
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
        try:
            call = build_take_snapshot_call(repository, name, indices, cluster_uuid, closed=closed, partial=partial)
            await self._transport.request(call)
        except ChangeRefusedError as error:
            if error.status != HTTPStatus.BAD_REQUEST or "already" not in error.message:
                raise

    async def delete_snapshot(self, repository: str, name: str) -> None:
        await self._transport.request(build_delete_snapshot_call(repository, name))

    async def _add_backups(
        self,
        observation: Observation,
        abandoned: tuple[AbandonedHistory, ...],
        verifications: Verifications,
        periods: UpgradePeriods,
    ) -> Observation:
        """Add each index's backup to the observation. Repositories time out and fail independently."""
        repositories = await self._fetch_optional(self.list_repositories())
        needs_locations = repositories and (abandoned or verifications.results)
        defined = await self._fetch_optional(self.fetch_repository_definitions()) if needs_locations else {}
        if repositories is None or defined is None:
            return observation
        cluster_uuid = await self._transport.identity.fetch_cluster_uuid()
        listings = {
            repository.name: _RepositoryListing(
                repository.name,
                cluster_uuid,
                location=get_repository_location(defined.get(repository.name, {})),
                abandoned=abandoned,
                verifications=verifications,
                periods=periods,
            )
            for repository in repositories
            if not repository.read_only or find_original_repository(abandoned, repository.name)
        }
        restored = (await self._fetch_optional(self._fetch_restores()) if listings else None) or {}
        sources, _ = await asyncio.gather(
            search_mount_sources(self, find_observed_mounts(observation), self.repository_s),
            asyncio.gather(*(self._scan_repository(listing, observation, restored) for listing in listings.values())),
        )
        evaluated = [
            repository if repository.read_only else listings[repository.name].to_repository()
            for repository in repositories
        ]
        proven = {listing.name: listing.get_usable_snapshots() for listing in listings.values()}
        observation = await asyncio.to_thread(add_backups, observation, evaluated, proven, restored, periods)
        return exclude_lost_mounts(observation, sources.not_found)

    async def _fetch_restores(self) -> dict[str, Restore]:
        return await self._fetch(
            build_recoveries_call(_RESTORE_FIELDS, hidden_and_closed=await self._supports_closed_indices()),
            parse_restores,
        )

    async def _scan_repository(
        self, listing: _RepositoryListing, observation: Observation, restored: Mapping[str, Restore]
    ) -> None:
        """Read a repository within the timeout, and record the reason if the listing is incomplete."""
        try:
            async with active_timeout(self.repository_s):
                await self._find_latest_snapshots(listing, observation, restored)
        except TimeoutError:
            detail = (
                f"only {len(listing.fetched_names)} of its {pluralize(len(listing.snapshots), 'snapshot')}"
                if listing.snapshots
                else "nothing"
            )
            listing.problem = f"the engine read {detail} within {self.repository_s:.0f} s"
        except EngineError as error:
            listing.problem = error.message
            if error.status == HTTPStatus.FORBIDDEN:
                self.denied_requests.append(error.message)

    async def _find_latest_snapshots(
        self, listing: _RepositoryListing, observation: Observation, restored: Mapping[str, Restore]
    ) -> None:
        """Load the timestamps of all snapshots that contain an existing index.

        Snapshots selected as backups are always fetched again, to confirm that they are still readable.
        """
        await self._fetch_listing(listing)
        existing = {index.name for index in observation.indices}
        listing.snapshots = {
            name: snapshot for name, snapshot in listing.snapshots.items() if not existing.isdisjoint(snapshot.indices)
        }
        finished = {name for name, snapshot in listing.snapshots.items() if snapshot.state in _FINISHED}
        unknown = finished.intersection(listing.load_cached_details())
        while True:  # terminates because each iteration fetches new snapshots
            evaluated = await asyncio.to_thread(
                add_backups, observation, (), {listing.name: listing.annotate_snapshots()}, restored, listing.periods
            )
            selected = {backup.snapshot for backup in evaluated.backups.values()}
            if evaluated.rollback_backups:
                selected |= {backup.snapshot for backup in evaluated.rollback_backups.backups.values()}
            pending = selected - listing.fetched_names or unknown - listing.fetched_names
            if not pending:
                break
            await self._fetch_details(listing, pending)
            if any(listing.snapshots[name].started_at is None for name in pending):  # the others may be gone too
                await self._fetch_details(listing, finished - listing.fetched_names)
        lost = sorted(name for name in finished if listing.snapshots[name].started_at is None)
        if lost:  # without ignore_unavailable, the engine reports why a snapshot is unreadable
            await self._query_repository(
                build_snapshot_details_call(listing.name, lost[-1:], require_all=True), lambda _: None
            )

    async def _fetch_listing(self, listing: _RepositoryListing) -> None:
        listing.snapshots = await self._query_repository(build_list_snapshots_call(listing.name), parse_snapshot_list)

    async def _fetch_details(self, listing: _RepositoryListing, names: Iterable[str]) -> None:
        """Fetch the details of the given snapshots, several pages in parallel."""
        pages = split_names(_sort_by_likely_recency(names), _PAGE_SIZE)

        async def run_worker() -> None:
            for page in pages:
                details = await self._query_repository(
                    build_snapshot_details_call(listing.name, page),
                    lambda body: parse_snapshot_details(body, listing.cluster_uuid),
                )
                for name in page:
                    listing.record_details(name, details.get(name))

        for result in await asyncio.gather(*(run_worker() for _ in range(_CONCURRENCY)), return_exceptions=True):
            if result is not None:
                raise result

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


def _sort_by_likely_recency(names: Iterable[str]) -> list[str]:
    """Sort snapshot names so that the likely newest come first, in case fetching them times out.

    The last name of each series, such as `nightly-*`, comes first, then the second to last, and so on.
    """
    series: dict[str, list[str]] = {}
    for name in sorted(names, reverse=True):
        series.setdefault(re.split(r"\d", name, maxsplit=1)[0], []).append(name)
    return [name for turn in itertools.zip_longest(*series.values()) for name in turn if name is not None]


# Requests


def build_list_snapshots_call(repository: str) -> Call:
    """Build the request for the names, states and indices of all snapshots."""
    params = {"verbose": "false", "filter_path": join_fields("snapshots.", ("snapshot", "uuid", "state", "indices"))}
    return Call(
        "GET",
        f"{_format_repository_path(repository)}/_all",
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_snapshot_details_call(repository: str, names: Sequence[str], *, require_all: bool = False) -> Call:
    """Build a request for snapshot details.

    The engine skips unreadable snapshots. With `require_all`, the request fails instead.
    """
    params = {"ignore_unavailable": str(not require_all).lower(), "filter_path": join_fields("snapshots.", _DETAILS)}
    return Call(
        "GET",
        f"{_format_repository_path(repository)}/{join_names(names)}",
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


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
    repository: str, name: str, indices: str, cluster_uuid: str | None, *, closed: bool, partial: bool = False
) -> Call:
    """Build the request that starts a snapshot without waiting for completion.

    With `closed`, patterns also match closed indices. The cluster UUID is stored as metadata, because nothing else in a
    snapshot identifies its cluster. Elasticsearch before 7.3 drops the metadata.
    """
    path = f"{_format_repository_path(repository)}/{quote(name, safe='')}"
    body: dict[str, object] = {"indices": indices, "expand_wildcards": "all" if closed else "open"}
    if partial:
        body["partial"] = True
    if cluster_uuid is not None:
        body["metadata"] = {_CLUSTER_UUID_KEY: cluster_uuid}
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


def parse_snapshot_list(body: Json) -> dict[str, ObservedSnapshot]:
    """Return a repository's snapshots by name, without their details."""
    return {
        entry["snapshot"]: ObservedSnapshot(
            entry["snapshot"],
            _parse_state(entry),
            tuple(entry.get("indices", ())),
            None,
            None,
            0,
            0,
            uuid=entry.get("uuid", ""),
        )
        for entry in body.get("snapshots", ())
    }


def parse_snapshot_details(body: Json, cluster_uuid: str | None) -> dict[str, ObservedSnapshot]:
    """Return snapshot details by name, without the indices. `cluster_uuid` identifies the responding cluster."""
    return {entry["snapshot"]: _parse_snapshot(entry, cluster_uuid) for entry in body.get("snapshots", ())}


def _parse_snapshot(entry: Json, cluster_uuid: str | None) -> ObservedSnapshot:
    state = _parse_state(entry)
    shards = entry.get("shards", {})
    source_uuid = (entry.get("metadata") or {}).get(_CLUSTER_UUID_KEY)
    return ObservedSnapshot(
        name=entry["snapshot"],
        state=state,
        indices=(),
        started_at=_parse_timestamp(entry.get("start_time_in_millis")),
        ended_at=None if state is SnapshotState.RUNNING else _parse_timestamp(entry.get("end_time_in_millis")),
        shards=shards.get("total", 0),
        failed_shards=shards.get("failed", 0),
        version=entry.get("version", ""),
        uuid=entry.get("uuid", ""),
        foreign=None not in (source_uuid, cluster_uuid) and source_uuid != cluster_uuid,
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
