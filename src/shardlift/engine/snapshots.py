"""Repositories and snapshots of a real cluster: the calls, and how to read their answers."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, TypeVar
from urllib.parse import quote

from shardlift.engine.calls import Call
from shardlift.engine.transport import Json, Transport, error_reason
from shardlift.errors import EngineError
from shardlift.model import BackupSeen, IndexSeen, Observation, SnapshotSeen, SnapshotState
from shardlift.printed import request

T = TypeVar("T")

_SNAPSHOT_PATIENCE_S = 30.0
_FAILED = frozenset({500})
_STATUS_REFUSED = 400
_STATUS_MISSING = 404
_DETAILED_SNAPSHOTS = 10  # of each repository, because the engine reads a file for each

REPOSITORIES = Call("GET", "/_snapshot/_all", master=True)


class RestSnapshots(ABC):
    """The part of `engine.rest.RestEngine` that is about snapshots."""

    _transport: Transport

    @abstractmethod
    async def _ask(self, call: Call, read: Callable[[Any], T]) -> T: ...

    @abstractmethod
    async def _or_none(self, reading: Any) -> Any: ...

    @abstractmethod
    async def _closed_count(self) -> bool:
        """Return whether a call may include closed indices."""

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        answer = await self._transport.ask(add_repository_call(name, settings))
        if "error" in answer:
            raise EngineError(
                f"{request('PUT /_snapshot/{}', name)}: {error_reason(answer, '')}", status=answer.get("status")
            )

    async def repositories(self) -> tuple[str, ...]:
        return await self._ask(REPOSITORIES, tuple)

    async def snapshots(self, repository: str) -> tuple[SnapshotSeen, ...]:
        try:
            return await self._ask(all_snapshots_call(repository), all_snapshots)
        except EngineError as error:
            if error.status == _STATUS_MISSING:
                return ()
            raise

    async def take_snapshot(self, repository: str, name: str, indices: str) -> None:
        """If the engine gets the call twice, it answers that the snapshot exists already. That is a success.

        The engine itself would save nothing, and call that a success too, if no index matches the patterns.
        """
        closed = await self._closed_count()
        if indices != "*" and not await self._transport.ask(matching_call(indices, closed=closed)):
            raise EngineError(f"no index matches {indices}", status=_STATUS_MISSING)
        try:
            await self._transport.ask(take_snapshot_call(repository, name, indices, closed=closed))
        except EngineError as error:
            if error.status != _STATUS_REFUSED or "already" not in error.message:
                raise

    async def delete_snapshot(self, repository: str, name: str) -> None:
        await self._transport.ask(delete_snapshot_call(repository, name))

    async def _with_backups(self, seen: Observation) -> Observation:
        listings = await self._or_none(self._snapshot_listings())
        if listings is None:
            return seen
        held = snapshotted(listings.values(), seen.indices)
        return replace(seen, snapshotted=held, backups=await self._backups(listings, seen.indices))

    async def _snapshot_listings(self) -> dict[str, Any]:
        """Return names, states and indices of all snapshots, by repository."""
        repositories = await self.repositories()
        listings = (self._ask(snapshots_call(name), listing) for name in repositories)
        return dict(zip(repositories, await asyncio.gather(*listings), strict=True))

    async def _backups(self, listings: dict[str, Any], indices: tuple[IndexSeen, ...]) -> dict[str, BackupSeen]:
        """Return the newest snapshot of each index in any repository, without details if the engine has none."""
        newest: dict[str, BackupSeen] = {}
        for repository, listed in listings.items():
            names = newest_listed(listed, indices, _DETAILED_SNAPSHOTS)
            call = snapshot_details_call(repository, names)
            details = await self._or_none(self._ask(call, snapshot_details)) if names else None
            found = backups(listed, details or {}, indices)
            newest.update((name, newer(newest.get(name), backup)) for name, backup in found.items())
        return newest


def snapshots_call(repository: str) -> Call:
    """List names, states and indices of all snapshots. The repository has them in one file."""
    fields = _fields("snapshots.", ("snapshot", "state", "indices"))
    return Call("GET", f"{_repository(repository)}/_all", {"verbose": "false", "filter_path": fields}, master=True)


def snapshot_details_call(repository: str, names: tuple[str, ...]) -> Call:
    """Return details of some snapshots. The repository has one file for each."""
    path = f"{_repository(repository)}/{','.join(quote(name, safe='') for name in names)}"
    fields = _fields("snapshots.", ("snapshot", "end_time_in_millis", "shards.failed"))
    return Call("GET", path, {"ignore_unavailable": "true", "filter_path": fields}, master=True)


def all_snapshots_call(repository: str) -> Call:
    """List every snapshot with all details."""
    names = ("snapshot", "state", "indices", "start_time_in_millis", "end_time_in_millis", "shards", "version")
    return Call("GET", f"{_repository(repository)}/_all", {"filter_path": _fields("snapshots.", names)}, master=True)


def add_repository_call(name: str, settings: Mapping[str, str]) -> Call:
    """The engine answers 500 if a node cannot use the location. No other node would answer anything else."""
    body = {"type": "fs", "settings": dict(settings)}
    return Call("PUT", _repository(name), body=body, answers=_FAILED, patience_s=_SNAPSHOT_PATIENCE_S, master=True)


def take_snapshot_call(repository: str, name: str, indices: str, *, closed: bool) -> Call:
    """Start a snapshot. The engine answers before it ends. `closed`: patterns also match closed indices."""
    path = f"{_repository(repository)}/{quote(name, safe='')}"
    body = {"indices": indices, "expand_wildcards": "all" if closed else "open"}
    return Call("PUT", path, {"wait_for_completion": "false"}, body=body, master=True)


def matching_call(indices: str, *, closed: bool) -> Call:
    """Return a setting of each index that names and patterns match. The engine answers 404 for an unknown name."""
    path = f"/{quote(indices, safe=',*')}/_settings/index.uuid"
    return Call("GET", path, {"expand_wildcards": "all" if closed else "open"}, master=True)


def delete_snapshot_call(repository: str, name: str) -> Call:
    path = f"{_repository(repository)}/{quote(name, safe='')}"
    return Call("DELETE", path, answers=frozenset({404}), patience_s=_SNAPSHOT_PATIENCE_S, master=True)


def _repository(name: str) -> str:
    return f"/_snapshot/{quote(name, safe='')}"


def _fields(prefix: str, names: tuple[str, ...]) -> str:
    return ",".join(prefix + name for name in names)


def all_snapshots(body: Json) -> tuple[SnapshotSeen, ...]:
    """Return a repository's snapshots. A state that Shardlift does not know, such as INCOMPATIBLE, counts as failed."""
    return tuple(_snapshot(one) for one in body.get("snapshots", ()))


def _snapshot(entry: Json) -> SnapshotSeen:
    state = SnapshotState(entry["state"]) if entry["state"] in {*SnapshotState} else SnapshotState.FAILED
    shards = entry.get("shards", {})
    return SnapshotSeen(
        name=entry["snapshot"],
        state=state,
        indices=tuple(entry["indices"]),
        started_at=_moment(entry.get("start_time_in_millis")),
        ended_at=None if state is SnapshotState.RUNNING else _moment(entry.get("end_time_in_millis")),
        shards=shards.get("total", 0),
        failed_shards=shards.get("failed", 0),
        version=entry.get("version", ""),
    )


def _moment(millis: int | None) -> datetime | None:
    return datetime.fromtimestamp(millis / 1000, UTC) if millis else None


def listing(body: Json) -> Json:
    """Check that a list of snapshots has the fields that the functions below need, and return it."""
    for one in body.get("snapshots", ()):
        _ = one["snapshot"], one["state"], one["indices"]
    return body


def snapshotted(listings: Iterable[Json], found: Iterable[IndexSeen]) -> frozenset[str]:
    """Return the indices that are in a successful snapshot of any repository. `listings`: one per repository."""
    safe = {
        index
        for listing in listings
        for snapshot in listing.get("snapshots", ())
        if snapshot["state"] == "SUCCESS"
        for index in snapshot["indices"]
    }
    return frozenset(index.name for index in found if index.name in safe)


def newest_listed(listing: Json, found: Iterable[IndexSeen], limit: int) -> tuple[str, ...]:
    """Return the last `limit` finished snapshots of a repository with any of these indices, in the engine's order.

    The engine sorts them by time, or by name if the repository has no times.
    """
    names = {index.name for index in found}
    held = [one["snapshot"] for one in _finished(listing) if not names.isdisjoint(one["indices"])]
    return tuple(held[-limit:])


def snapshot_details(body: Json) -> dict[str, BackupSeen]:
    """Return details by snapshot name, from `_snapshot/<repository>/<names>`."""
    return {one["snapshot"]: _backup(one) for one in body.get("snapshots", ())}


def _backup(entry: Json) -> BackupSeen:
    return BackupSeen(
        entry["snapshot"], _moment(entry.get("end_time_in_millis")), entry.get("shards", {}).get("failed")
    )


def backups(listing: Json, details: Mapping[str, BackupSeen], found: Iterable[IndexSeen]) -> dict[str, BackupSeen]:
    """Return the newest finished snapshot of each index in one repository. `details`: of some of the snapshots."""
    names = {index.name for index in found}
    newest: dict[str, BackupSeen] = {}
    for entry in _finished(listing):
        backup = details.get(entry["snapshot"], BackupSeen(entry["snapshot"], None, None))
        newest.update((name, newer(newest.get(name), backup)) for name in names.intersection(entry["indices"]))
    return newest


def newer(one: BackupSeen | None, other: BackupSeen) -> BackupSeen:
    """Return the snapshot that ended later, or the second one if that is unknown."""
    if one is None or one.ended_at is None:
        return other
    return one if other.ended_at is None or other.ended_at < one.ended_at else other


def _finished(listing: Json) -> Iterator[Json]:
    return (one for one in listing.get("snapshots", ()) if one["state"] in {"SUCCESS", "PARTIAL"})
