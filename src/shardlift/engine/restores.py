"""Snapshot restores on a real cluster: requests and response parsers.

Restore progress comes entirely from the engine. The routing table lists the primaries still waiting for a snapshot, and
the recovery API lists those whose recovery has started.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from urllib.parse import quote

from shardlift.engine import snapshots
from shardlift.engine.calls import STATE_PATIENCE_S, Ask, Call, recoveries
from shardlift.engine.transport import Json, error_reason, missing_privilege
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.restore import Contents, IndexRestore, NameKind, RestoreOrder, RestoresSeen

_PATIENCE_S = 30.0
_REFUSALS = frozenset({400, 404, 409, 500})  # every other node would respond in the same way
_PROBLEM_MAX = 300
_NOTHING = "#shardlift-asks-for-a-privilege"  # a repository name cannot contain #
_NEEDED = ("cluster:admin/snapshot/restore", "cluster:admin/repository/delete", "cluster:admin/repository/put")
_COPY_FIELDS = (
    "primary", "recovery_source.type", "recovery_source.snapshot", "unassigned_info.allocation_status",
    "unassigned_info.details", "unassigned_info.failed_attempts",
)  # fmt: skip
_RECOVERY_FIELDS = ("start_time_in_millis", "source.snapshot", "index.size.recovered_in_bytes")
_CONTENT_FIELDS = (
    "snapshot", "indices", "data_streams", "failures.index", "failures.reason", "include_global_state",
    "feature_states",
)  # fmt: skip
_NAME_FIELDS = ("indices.*.state", "indices.*.aliases", "data_stream.*.*.name", "data_stream.*.*.data_streams")

NAMES = Call(
    "GET",
    "/_cluster/state/metadata",
    {"filter_path": ",".join(f"metadata.{name}" for name in _NAME_FIELDS)},
    patience_s=STATE_PATIENCE_S,
    master=True,
)
WAITING = Call(
    "GET",
    "/_cluster/state/routing_table",
    {"filter_path": ",".join(f"routing_table.indices.*.shards.*.{name}" for name in _COPY_FIELDS)},
    master=True,
)
# Without security, Elasticsearch responds with one of these errors.
PRIVILEGES = Call("GET", "/_security/user/_has_privileges", body={"cluster": [*_NEEDED]}, answers=_REFUSALS | {405})
MAY_DELETE = Call("DELETE", f"/_snapshot/{quote(_NOTHING)}", answers=_REFUSALS | {403}, master=True)


class RestRestores:
    """REST implementation of `engine.protocol.Restores`.

    The callback passed to the constructor reports whether requests may include closed indices.
    """

    def __init__(self, ask: Ask, closed_count: Callable[[], Awaitable[bool]]) -> None:
        self._ask = ask
        self._closed_count = closed_count

    async def holders(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        async def look(repository: str) -> tuple[str, str | None]:
            call = replace(snapshots.snapshots_call(repository), answers=_REFUSALS)
            one = (await self._ask(call, snapshots.listed)).get(snapshot)
            return repository, None if one is None else one.uuid

        known = await self._ask(snapshots.REPOSITORIES, snapshots.repositories)
        found = await asyncio.gather(*(look(one.name) for one in known))
        return {repository: its for repository, its in found if its is not None and uuid in {"", its}}

    async def contents(self, repository: str, snapshot: str) -> Contents:
        found = await self._ask(contents_call(repository, snapshot), contents)
        with suppress(EngineError):  # the engine reads a file for each shard, which can take minutes
            return replace(found, sizes=await self._ask(sizes_call(repository, snapshot), sizes))
        return found

    async def names(self) -> Mapping[str, NameKind]:
        return await self._ask(NAMES, names)

    async def begin(self, order: RestoreOrder) -> None:
        if (refused := await self._ask(restore_call(order), refusal)) is not None:
            raise refused

    async def set_closed(self, index: str, *, closed: bool) -> None:
        call = close_call(index, closed=closed, waits=not closed or await self._closed_count())
        # Closing flushes each shard. A corrupt one fails at that point, so only a second request can succeed.
        if not (await self._ask(call, acknowledged) or (closed and await self._ask(call, acknowledged))):
            raise EngineError(f"the engine did not confirm {call.method} {call.path}")

    async def seen(self) -> RestoresSeen:
        """Return the restore progress. A primary that starts between the two requests still counts as pending."""
        routing = await self._ask(WAITING, waiting)
        begun = await self._ask(recoveries(_RECOVERY_FIELDS, hidden_and_closed=await self._closed_count()), recovering)
        found = []
        for index, one in sorted(routing.items()):
            other = begun.get(index)
            if other is not None and one.snapshot in {"", other.snapshot}:
                found.append(
                    replace(
                        one, snapshot=other.snapshot, done_bytes=other.done_bytes, started_at_ms=other.started_at_ms
                    )
                )
            elif one.snapshot:
                found.append(one)
        return RestoresSeen(tuple(found), tuple(sorted(routing)))

    async def lacking(self, engine: EngineKind) -> tuple[str, ...]:
        """Return the restore and rollback privileges that the account lacks.

        OpenSearch has no privilege check API, so this tries to unregister a repository that cannot exist. The restore
        privilege cannot be probed this way, because the security plugin denies every restore of a missing snapshot.
        """
        if engine is EngineKind.ELASTICSEARCH:
            return await self._ask(PRIVILEGES, unprivileged)
        return await self._ask(MAY_DELETE, forbidden)


# Requests


def contents_call(repository: str, snapshot: str) -> Call:
    params = {"filter_path": ",".join(f"snapshots.{name}" for name in _CONTENT_FIELDS)}
    return Call("GET", _path(repository, snapshot), params, patience_s=_PATIENCE_S, master=True)


def sizes_call(repository: str, snapshot: str) -> Call:
    params = {"filter_path": "snapshots.indices.*.stats.total.size_in_bytes"}
    path = f"{_path(repository, snapshot)}/_status"
    return Call("GET", path, params, answers=_REFUSALS, patience_s=_PATIENCE_S, master=True)


def restore_call(order: RestoreOrder) -> Call:
    """Build a restore request. The engine creates the indices atomically, and responds before restoring their data."""
    body: dict[str, object] = {
        "indices": [*order.names] or ["-*"],  # an empty list would mean all
        "ignore_unavailable": True,  # the security plugin looks for a data stream among the indices
        "include_global_state": order.global_state,
        "include_aliases": order.aliases,
    }
    if order.feature_states is not None:
        body["feature_states"] = [*order.feature_states] or ["none"]
    if order.pattern:
        body |= {"rename_pattern": order.pattern, "rename_replacement": order.replacement}
    path = f"{_path(order.repository, order.snapshot)}/_restore"
    return Call("POST", path, body=body, answers=_REFUSALS, patience_s=STATE_PATIENCE_S, master=True)


def close_call(index: str, *, closed: bool, waits: bool) -> Call:
    """Build the request that opens or closes an index.

    Set `waits` if the engine waits for active shards by default. The wait is then disabled, because a damaged index
    never gets any.
    """
    path = f"/{quote(index, safe='')}/{'_close' if closed else '_open'}"
    return Call(
        "POST", path, {"wait_for_active_shards": "0"} if waits else {}, patience_s=STATE_PATIENCE_S, master=True
    )


def _path(repository: str, snapshot: str) -> str:
    return f"/_snapshot/{quote(repository, safe='')}/{quote(snapshot, safe='')}"


# Response parsers. They raise the same errors as those in `engine.parse`.


def contents(body: Json) -> Contents:
    (one,) = body["snapshots"]
    return Contents(
        tuple(sorted(one.get("indices", ()))),
        tuple(sorted(one.get("data_streams", ()))),
        frozenset(failure["index"] for failure in one.get("failures", ())),
        failures=tuple(failure["reason"] for failure in one.get("failures", ())),
        global_state=one.get("include_global_state", True),
        feature_states={state["feature_name"]: tuple(state["indices"]) for state in one.get("feature_states", ())},
    )


def acknowledged(body: Json) -> bool:
    return bool(body["acknowledged"])


def sizes(body: Json) -> dict[str, int]:
    (one,) = body["snapshots"]
    return {name: index["stats"]["total"]["size_in_bytes"] for name, index in one["indices"].items()}


def names(state: Json) -> dict[str, NameKind]:
    """Return the kind of every index, alias and data stream name.

    Elasticsearch lists data stream aliases alongside the data streams.
    """
    metadata, found = state.get("metadata", {}), {}
    for name, index in metadata.get("indices", {}).items():
        found[name] = NameKind.CLOSED if index["state"] == "close" else NameKind.INDEX
        found |= dict.fromkeys(index.get("aliases", ()), NameKind.ALIAS)
    for kind, listed in metadata.get("data_stream", {}).items():
        found |= dict.fromkeys(listed, NameKind.DATA_STREAM if kind == "data_stream" else NameKind.ALIAS)
    return found


def refusal(body: Json) -> EngineError | None:
    """Return the error in a restore response, or None.

    The status is set to 400, because the engine reports most rejections as 500 although they are permanent.
    """
    return EngineError(error_reason(body, ""), status=HTTPStatus.BAD_REQUEST.value) if "error" in body else None


def waiting(state: Json) -> dict[str, IndexRestore]:
    """Return the restore state of every index in the routing table.

    The snapshot name is set only while a primary is waiting for it. If a primary cannot be allocated to any node, its
    restore fails permanently.
    """
    found = {}
    for name, index in state.get("routing_table", {}).get("indices", {}).items():
        copies = [copy for shard in index["shards"].values() for copy in shard]
        left = [one for one in copies if one["primary"] and one.get("recovery_source", {}).get("type") == "SNAPSHOT"]
        infos = [one.get("unassigned_info", {}) for one in left]
        failed = [info for info in infos if info.get("allocation_status") == "deciders_no"]
        said = next((info["details"] for info in failed if "failed_attempts" in info), "")
        found[name] = IndexRestore(
            index=name,
            snapshot=left[0]["recovery_source"]["snapshot"] if left else "",
            shards=len(index["shards"]),
            left=len(left),
            failed=len(failed),
            problem=_innermost(said),
            node_id=node[1] if (node := re.match(r"failed shard on node \[([\w-]+)\]", said)) else "",
        )
    return found


def _innermost(details: str) -> str:
    """Return the root cause in an exception message. Newer releases include a full stack trace."""
    cause = details.replace("\nCaused by: ", "; nested: ").rpartition("; nested: ")[2]
    return cause.partition("\n")[0].strip("; ")[:_PROBLEM_MAX]


def recovering(body: Json) -> dict[str, IndexRestore]:
    """Return the indices in a recovery API response that have shards recovered from a snapshot."""
    found = {}
    for name, index in body.items():
        if shards := [one for one in index["shards"] if "snapshot" in one.get("source", {})]:
            found[name] = IndexRestore(
                index=name,
                snapshot=shards[0]["source"]["snapshot"],
                shards=len(shards),
                done_bytes=sum(one["index"]["size"]["recovered_in_bytes"] for one in shards),
                started_at_ms=min(one["start_time_in_millis"] for one in shards),
            )
    return found


def unprivileged(body: Json) -> tuple[str, ...]:
    return tuple(name for name, has in sorted(body.get("cluster", {}).items()) if not has)


def forbidden(body: Json) -> tuple[str, ...]:
    """Return the missing privilege named in a 403 response, or an empty tuple."""
    privilege = missing_privilege(error_reason(body, "")) if body.get("status") == HTTPStatus.FORBIDDEN else None
    return () if privilege is None else (privilege,)
