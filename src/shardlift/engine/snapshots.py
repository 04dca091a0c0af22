"""Snapshot and repository operations on a real cluster: requests and response parsers.

A repository has one file with the names, states and indices of all snapshots, and an additional file per snapshot.
Listing is therefore fast, but has no timestamps and is sorted by name. The master also serves the list from memory,
even if the files are gone. Only a snapshot's details show its age and prove that it still exists.
"""

from __future__ import annotations

import asyncio
import itertools
import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, TypeVar
from urllib.parse import quote

from shardlift.engine import parse
from shardlift.engine.calls import STATE_PATIENCE_S, Call, join_fields, join_names, recoveries, split_names
from shardlift.engine.protocol import ProbeError
from shardlift.engine.transport import Json, Transport, error_reason
from shardlift.errors import EngineError
from shardlift.model import Observation, RepositorySeen, SnapshotSeen, SnapshotState
from shardlift.model.abandoned_history import AbandonedHistory, affected_since, locate, mark_unsafe
from shardlift.model.backups import Mount, Restore, mounts, with_backups
from shardlift.model.repository_probe import PROBE, build_probe, is_read_only
from shardlift.model.verification import NO_VERIFICATIONS, Verifications, describe_unshared
from shardlift.system.cache import Cache
from shardlift.system.deadlines import active_timeout
from shardlift.text.printed import request

T = TypeVar("T")

_PATIENCE_S = 30.0
_FAILED = frozenset({500})
_REFUSALS = frozenset({400, 404, 409, 500})
_PAGE, _PAGES_AT_ONCE = 20, 4
_FINISHED = {SnapshotState.SUCCESS, SnapshotState.PARTIAL}
_MARK = "shardlift_cluster_uuid"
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
    "snapshot", "uuid", "state", "start_time_in_millis", "end_time_in_millis", "shards", "version", f"metadata.{_MARK}",
)  # fmt: skip
_RESTORE_FIELDS = ("start_time_in_millis", "source.repository", "source.snapshot", "source.index")
# Details of finished snapshots never change. They are cached by cluster and snapshot UUID, without the indices.
_KNOWN: Cache[tuple[str, str], SnapshotSeen] = Cache(50_000)

REPOSITORIES = Call("GET", "/_snapshot/_all", {"filter_path": "*.type,*.settings.readonly"}, master=True)
DEFINITIONS = Call("GET", "/_snapshot/_all", master=True)
MOUNTS = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": "metadata.indices.*.settings.*snapshot*"},
    patience_s=STATE_PATIENCE_S,
    master=True,
)


@dataclass
class _Listing:
    """The snapshots read so far from one repository. `fresh` names those whose details were just fetched."""

    name: str
    cluster_uuid: str | None
    snapshots: dict[str, SnapshotSeen] = field(default_factory=dict)
    fresh: set[str] = field(default_factory=set)
    problem: str = ""
    location: str = ""
    abandoned: tuple[AbandonedHistory, ...] = ()
    verifications: Verifications = NO_VERIFICATIONS

    def marked(self) -> list[SnapshotSeen]:
        snapshots = mark_unsafe(self.abandoned, self.location, self.snapshots.values())
        return self.verifications.mark(self.name, self.location, snapshots)

    def repository(self) -> RepositorySeen:
        since = affected_since(self.abandoned, self.location, self.snapshots.values())
        result = self.verifications.find_result(self.name, self.location)
        return RepositorySeen(self.name, problem=self.problem, unsafe=since is not None, verification=result)

    def remember(self) -> list[str]:
        """Fill in snapshot details from the cache, and return the names of the snapshots that still lack them."""
        for name, listed in self.snapshots.items():
            known = _KNOWN.get((self.cluster_uuid or "", listed.uuid))
            if known is not None and listed.state is known.state:
                self.snapshots[name] = replace(known, indices=listed.indices)
        return [name for name, one in self.snapshots.items() if one.started_at is None]

    def proven(self) -> list[SnapshotSeen]:
        """Return the snapshots to evaluate as backups.

        If the repository has a problem, snapshots known only from the cache may be gone, so their end time is cleared.
        """
        return [
            replace(one, ended_at=None) if self.problem and one.name not in self.fresh else one for one in self.marked()
        ]

    def learn(self, name: str, details: SnapshotSeen | None) -> None:
        """Record a snapshot's details.

        A finished snapshot without details has lost its file and is marked as failed.
        """
        listed = self.snapshots[name]
        self.fresh.add(name)
        if details is None:
            state = listed.state if listed.state is SnapshotState.RUNNING else SnapshotState.FAILED
            details = replace(listed, state=state, started_at=None, ended_at=None)
        self.snapshots[name] = replace(details, indices=listed.indices)
        if self.cluster_uuid and details.uuid and details.state is not SnapshotState.RUNNING:
            _KNOWN.put((self.cluster_uuid, details.uuid), replace(details, indices=()))


class RestSnapshots(ABC):
    """The snapshot methods of `engine.rest.RestEngine`.

    `repository_s` is the timeout for reading one repository during an observation.
    """

    _transport: Transport
    refused: list[str]
    repository_s = _PATIENCE_S

    @abstractmethod
    async def _ask(self, call: Call, read: Callable[[Any], T]) -> T: ...

    @abstractmethod
    async def _or_none(self, reading: Awaitable[T]) -> T | None: ...

    @abstractmethod
    async def _closed_count(self) -> bool:
        """Return whether requests may include closed indices."""

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        answer = await self._transport.ask(add_repository_call(name, settings))
        if "error" in answer:
            raise EngineError(
                f"{request('PUT /_snapshot/{}', name)}: {error_reason(answer, '')}", status=answer.get("status")
            )

    async def repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        return await self._ask(DEFINITIONS, definitions)

    async def register_again(self, name: str, definition: Mapping[str, object]) -> None:
        """Re-register a repository, after a probe confirms that it works without its hidden settings.

        Any registration drops the hidden settings. The initial request without verification fails early if the account
        can unregister the repository but not register it.
        """
        if (probe := build_probe(definition)) is not None:
            await self._transport.ask(unregister_call(PROBE))  # fails if the account could not remove the probe
            probed = await self._transport.ask(register_call(PROBE, probe, verify=True))
            await self._transport.ask(unregister_call(PROBE))
            # A repository that a crash left unregistered has nothing to lose.
            if "error" in probed and (is_read_only(definition) or name in await self.repository_definitions()):
                raise ProbeError(
                    "it does not work with the settings that the engine shows, which omit access_key and secret_key: "
                    + error_reason(probed, ""),
                    status=probed.get("status"),
                )
        await self._transport.ask(register_call(name, definition, verify=False))
        stays = "error" in await self._transport.ask(unregister_call(name))
        answer = await self._transport.ask(register_call(name, definition, verify=True))
        reason = error_reason(answer, "")
        if "error" in answer and not (stays and ("currently used" in reason or "system repository" in reason)):
            raise EngineError(f"{request('PUT /_snapshot/{}', name)}: {reason}", status=answer.get("status"))

    async def verify_repository(self, name: str) -> str:
        answer = await self._transport.ask(verify_call(name))
        if "error" not in answer:
            return ""
        # With `http.detailed_errors.enabled: false`, the error is a string that starts with the Java class name.
        if not (reason := error_reason(answer, "")).startswith(("repository_", "Repository")):
            raise EngineError(f"{request('POST /_snapshot/{}/_verify', name)}: {reason}", status=answer.get("status"))
        return verification_failure(answer)

    async def repositories(self) -> tuple[RepositorySeen, ...]:
        return await self._ask(REPOSITORIES, repositories)

    async def snapshots(self, repository: str, detailed: Collection[str] | None = None) -> tuple[SnapshotSeen, ...]:
        listing = _Listing(repository, await self._transport.identity.cluster_uuid())
        try:
            await self._list(listing)
        except EngineError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return ()
            raise
        await self._detail(listing, listing.remember() if detailed is None else listing.snapshots.keys() & detailed)
        return tuple(listing.snapshots.values())

    async def mounts(self) -> tuple[Mount, ...]:
        return await self._ask(MOUNTS, mounted)

    async def take_snapshot(self, repository: str, name: str, indices: str, *, partial: bool = False) -> None:
        """Start a snapshot, treating the "already exists" response to a duplicate request as success.

        The patterns are checked first, because the engine would report success for an empty snapshot if no index
        matches.
        """
        closed = await self._closed_count()
        if indices != "*" and not partial and not await self._transport.ask(matching_call(indices, closed=closed)):
            raise EngineError(f"no index matches {indices}", status=HTTPStatus.NOT_FOUND.value)
        cluster_uuid = await self._transport.identity.cluster_uuid()
        try:
            call = take_snapshot_call(repository, name, indices, cluster_uuid, closed=closed, partial=partial)
            await self._transport.ask(call)
        except EngineError as error:
            if error.status != HTTPStatus.BAD_REQUEST or "already" not in error.message:
                raise

    async def delete_snapshot(self, repository: str, name: str) -> None:
        await self._transport.ask(delete_snapshot_call(repository, name))

    async def _with_backups(
        self, seen: Observation, abandoned: tuple[AbandonedHistory, ...], verifications: Verifications
    ) -> Observation:
        """Add each index's backup to the observation. Repositories time out and fail independently."""
        found = await self._or_none(self.repositories())
        needs_locations = found and (abandoned or verifications.results)
        defined = await self._or_none(self.repository_definitions()) if needs_locations else {}
        if found is None or defined is None:
            return seen
        cluster_uuid = await self._transport.identity.cluster_uuid()
        listings = {
            one.name: _Listing(
                one.name,
                cluster_uuid,
                location=locate(defined.get(one.name, {})),
                abandoned=abandoned,
                verifications=verifications,
            )
            for one in found
            if not one.read_only
        }
        restored = (await self._or_none(self._restores()) if listings else None) or {}
        await asyncio.gather(*(self._survey(listing, seen, restored) for listing in listings.values()))
        judged = [listings[one.name].repository() if one.name in listings else one for one in found]
        proven = {listing.name: listing.proven() for listing in listings.values()}
        return await asyncio.to_thread(with_backups, seen, judged, proven, restored)

    async def _restores(self) -> dict[str, Restore]:
        return await self._ask(recoveries(_RESTORE_FIELDS, hidden_and_closed=await self._closed_count()), restores)

    async def _survey(self, listing: _Listing, seen: Observation, restored: Mapping[str, Restore]) -> None:
        """Read a repository within the timeout, and record the reason if the listing is incomplete."""
        try:
            async with active_timeout(self.repository_s):
                await self._find_newest(listing, seen, restored)
        except TimeoutError:
            what = (
                f"only {len(listing.fresh)} of its {len(listing.snapshots)} snapshots"
                if listing.snapshots
                else "nothing"
            )
            listing.problem = f"the engine read {what} within {self.repository_s:.0f} s"
        except EngineError as error:
            listing.problem = error.message
            if error.status == HTTPStatus.FORBIDDEN:
                self.refused.append(error.message)

    async def _find_newest(self, listing: _Listing, seen: Observation, restored: Mapping[str, Restore]) -> None:
        """Load the timestamps of all snapshots that contain an existing index.

        Snapshots selected as backups are always fetched again, to confirm that they are still readable.
        """
        await self._list(listing)
        present = {index.name for index in seen.indices}
        listing.snapshots = {
            name: one for name, one in listing.snapshots.items() if not present.isdisjoint(one.indices)
        }
        finished = {name for name, one in listing.snapshots.items() if one.state in _FINISHED}
        unknown = finished.intersection(listing.remember())
        while True:  # terminates because each iteration fetches new snapshots
            judged = await asyncio.to_thread(with_backups, seen, (), {listing.name: listing.marked()}, restored)
            asked = {one.snapshot for one in judged.backups.values()} - listing.fresh or unknown - listing.fresh
            if not asked:
                break
            await self._detail(listing, asked)
            if any(listing.snapshots[name].started_at is None for name in asked):  # the others may be gone too
                await self._detail(listing, finished - listing.fresh)
        lost = sorted(name for name in finished if listing.snapshots[name].started_at is None)
        if lost:  # without ignore_unavailable, the engine reports why a snapshot is unreadable
            await self._read(details_call(listing.name, lost[-1:], all_of_them=True), lambda _: None)

    async def _list(self, listing: _Listing) -> None:
        listing.snapshots = await self._read(snapshots_call(listing.name), listed)

    async def _detail(self, listing: _Listing, names: Iterable[str]) -> None:
        """Fetch the details of the given snapshots, several pages in parallel."""
        pages = split_names(_likely_newest_first(names), _PAGE)

        async def work() -> None:
            for page in pages:
                found = await self._read(
                    details_call(listing.name, page), lambda body: details(body, listing.cluster_uuid)
                )
                for name in page:
                    listing.learn(name, found.get(name))

        for result in await asyncio.gather(*(work() for _ in range(_PAGES_AT_ONCE)), return_exceptions=True):
            if result is not None:
                raise result

    async def _read(self, call: Call, read: Callable[[Any], T]) -> T:
        """Send a request that reads a repository. Repository errors are not retried, because all nodes would fail."""
        answer: T | str = await self._ask(
            replace(call, answers=_FAILED), lambda body: error_reason(body, "") if "error" in body else read(body)
        )
        if not isinstance(answer, str):
            return answer
        if answer.startswith(("repository_", "snapshot_")):
            message, remedy = f"{call.method} {call.path}: {answer}", _NEWER_REMEDY if _NEWER.search(answer) else None
            raise EngineError(message, status=HTTPStatus.INTERNAL_SERVER_ERROR.value, remedy=remedy)
        return await self._ask(call, read)


def _likely_newest_first(names: Iterable[str]) -> list[str]:
    """Sort snapshot names so that the likely newest come first, in case fetching them times out.

    The last name of each series, such as `nightly-*`, comes first, then the second to last, and so on.
    """
    series: dict[str, list[str]] = {}
    for name in sorted(names, reverse=True):
        series.setdefault(re.split(r"\d", name, maxsplit=1)[0], []).append(name)
    return [name for turn in itertools.zip_longest(*series.values()) for name in turn if name is not None]


# Requests


def snapshots_call(repository: str) -> Call:
    """Build the request for the names, states and indices of all snapshots."""
    params = {"verbose": "false", "filter_path": join_fields("snapshots.", ("snapshot", "uuid", "state", "indices"))}
    return Call("GET", f"{_repository(repository)}/_all", params, patience_s=_PATIENCE_S, master=True)


def details_call(repository: str, names: Sequence[str], *, all_of_them: bool = False) -> Call:
    """Build a request for snapshot details. Unreadable snapshots are skipped, or fail it if `all_of_them` is set."""
    params = {"ignore_unavailable": str(not all_of_them).lower(), "filter_path": join_fields("snapshots.", _DETAILS)}
    return Call("GET", f"{_repository(repository)}/{join_names(names)}", params, patience_s=_PATIENCE_S, master=True)


def add_repository_call(name: str, settings: Mapping[str, str]) -> Call:
    """Build the request that registers a shared file system repository.

    The engine returns 500 if a node cannot use the location. Retrying on another node would not help.
    """
    body = {"type": "fs", "settings": dict(settings)}
    return Call("PUT", _repository(name), body=body, answers=_FAILED, patience_s=_PATIENCE_S, master=True)


def register_call(name: str, definition: Mapping[str, object], *, verify: bool) -> Call:
    """Build the request that registers a repository.

    With `verify`, every node tests the repository. It stays registered even if a test fails.
    """
    params = {"verify": str(verify).lower()}
    return Call("PUT", _repository(name), params, definition, answers=_REFUSALS, patience_s=_PATIENCE_S, master=True)


def verify_call(name: str) -> Call:
    """Build a repository verification request.

    The master writes a test file, and each master-eligible and data node reads it and writes its own.
    """
    return Call("POST", f"{_repository(name)}/_verify", answers=_FAILED, patience_s=_PATIENCE_S, master=True)


def unregister_call(name: str) -> Call:
    """Build the request that unregisters a repository but keeps its files. It fails if the repository is in use."""
    return Call("DELETE", _repository(name), answers=_REFUSALS, patience_s=_PATIENCE_S, master=True)


def take_snapshot_call(
    repository: str, name: str, indices: str, cluster_uuid: str | None, *, closed: bool, partial: bool = False
) -> Call:
    """Build the request that starts a snapshot without waiting for completion.

    With `closed`, patterns also match closed indices. The cluster UUID is stored as metadata, because nothing else in a
    snapshot identifies its cluster. Elasticsearch before 7.3 drops the metadata.
    """
    path = f"{_repository(repository)}/{quote(name, safe='')}"
    body: dict[str, object] = {"indices": indices, "expand_wildcards": "all" if closed else "open"}
    if partial:
        body["partial"] = True
    if cluster_uuid is not None:
        body["metadata"] = {_MARK: cluster_uuid}
    return Call("PUT", path, {"wait_for_completion": "false"}, body=body, master=True)


def matching_call(indices: str, *, closed: bool) -> Call:
    """Build a request that resolves index patterns. It uses the cluster state, which requires no index privileges."""
    params = {"expand_wildcards": "all" if closed else "open", "filter_path": "metadata.indices.*.state"}
    path = f"/_cluster/state/metadata/{quote(indices, safe=',*')}"
    return Call("GET", path, params, patience_s=STATE_PATIENCE_S, master=True)


def delete_snapshot_call(repository: str, name: str) -> Call:
    path = f"{_repository(repository)}/{quote(name, safe='')}"
    return Call("DELETE", path, answers=frozenset({404}), patience_s=_PATIENCE_S, master=True)


def _repository(name: str) -> str:
    return f"/_snapshot/{quote(name, safe='')}"


# Response parsers. They raise the same errors as those in `engine.parse`.


def repositories(body: Json) -> tuple[RepositorySeen, ...]:
    """Parse a `_snapshot/_all` response. Repositories of type `url` are always read-only."""
    return tuple(
        RepositorySeen(
            name, one["type"] == "url" or parse.flat_value(one.get("settings", {}).get("readonly")) == "true"
        )
        for name, one in sorted(body.items())
    )


def verification_failure(body: Json) -> str:
    """Return why a verification failed. Recent Elasticsearch releases list each node's cause under `suppressed`."""
    error = body["error"]
    if nodes := set(_UNSHARED.findall(str(error))):
        return describe_unshared(nodes)
    causes = error.get("suppressed") if isinstance(error, Mapping) else None
    return error_reason({"error": causes[0] if causes else error}, "")


def definitions(body: Json) -> dict[str, dict[str, object]]:
    """Return the registration body of each repository. OpenSearch expects encryption settings under another key."""
    keys = {"type": "type", "settings": "settings", "crypto_metadata": "crypto_settings"}
    return {name: {keys[key]: one[key] for key in keys if key in one} for name, one in sorted(body.items())}


def listed(body: Json) -> dict[str, SnapshotSeen]:
    """Return a repository's snapshots by name, without their details."""
    return {
        one["snapshot"]: SnapshotSeen(
            one["snapshot"], _state(one), tuple(one.get("indices", ())), None, None, 0, 0, uuid=one.get("uuid", "")
        )
        for one in body.get("snapshots", ())
    }


def details(body: Json, cluster_uuid: str | None) -> dict[str, SnapshotSeen]:
    """Return snapshot details by name, without the indices. `cluster_uuid` identifies the responding cluster."""
    return {one["snapshot"]: _details(one, cluster_uuid) for one in body.get("snapshots", ())}


def _details(entry: Json, cluster_uuid: str | None) -> SnapshotSeen:
    state, shards = _state(entry), entry.get("shards", {})
    taken_of = (entry.get("metadata") or {}).get(_MARK)
    return SnapshotSeen(
        name=entry["snapshot"],
        state=state,
        indices=(),
        started_at=_moment(entry.get("start_time_in_millis")),
        ended_at=None if state is SnapshotState.RUNNING else _moment(entry.get("end_time_in_millis")),
        shards=shards.get("total", 0),
        failed_shards=shards.get("failed", 0),
        version=entry.get("version", ""),
        uuid=entry.get("uuid", ""),
        foreign=None not in (taken_of, cluster_uuid) and taken_of != cluster_uuid,
    )


def _state(entry: Json) -> SnapshotState:
    """Parse a snapshot's state. Unknown states, such as INCOMPATIBLE, are treated as failed."""
    return SnapshotState(entry["state"]) if entry.get("state") in {*SnapshotState} else SnapshotState.FAILED


def _moment(millis: int | None) -> datetime | None:
    return datetime.fromtimestamp(millis / 1000, UTC) if millis else None


def restores(body: Json) -> dict[str, Restore]:
    """Return the restored indices in a recovery API response.

    A shard copy loses its snapshot source when it relocates or its node restarts.
    """
    found = {}
    for index, value in body.items():
        for entry in sorted(value["shards"], key=lambda one: -one["start_time_in_millis"]):
            source, at = entry.get("source", {}), _moment(entry["start_time_in_millis"])
            if "snapshot" in source and at is not None:
                found[index] = Restore(at, source["repository"], source["snapshot"], source["index"])
    return found


def mounted(state: Json) -> tuple[Mount, ...]:
    """Return the mounted indices, from a cluster state's metadata with flat settings."""
    return mounts({name: one["settings"] for name, one in state.get("metadata", {}).get("indices", {}).items()})
