"""Snapshot restores on a real cluster: requests and response parsers.

Restore progress comes entirely from the engine. The routing table lists the primaries still waiting for a snapshot, and
the recovery API lists those whose recovery has started.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from itertools import chain
from urllib.parse import quote

from shardlift.engine import parsers, snapshots
from shardlift.engine.calls import (
    NAMES_PER_CHANGE,
    Call,
    Effect,
    Requester,
    build_metadata_call,
    build_put_index_settings_call,
    build_recoveries_call,
    join_fields,
    join_names,
    split_names,
)
from shardlift.engine.failures import extract_missing_privilege, format_engine_error, parse_error_types
from shardlift.engine.graveyard import GRAVEYARD, parse_deletion_times
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import EngineKind, ObservedIndex
from shardlift.model.cluster_objects import PolicyStep
from shardlift.model.ism import ISM_OFF
from shardlift.model.restore import (
    IndexRestore,
    IndexSettings,
    NameKind,
    ObservedRestores,
    RestoreSpec,
    SnapshotContents,
)
from shardlift.model.snapshot import CREATE_SNAPSHOT

_EXTRA_TIMEOUT_S = 30.0
_NON_RETRYABLE_STATUSES = frozenset({400, 404, 409, 500})  # every other node would respond in the same way
_PROBLEM_MAX = 300
_PROBE_NAME = "#shardlift-asks-for-a-privilege"  # a repository name cannot contain #
_REQUIRED_PRIVILEGES = (
    CREATE_SNAPSHOT,
    "cluster:admin/snapshot/restore",
    "cluster:admin/repository/delete",
    "cluster:admin/repository/put",
)
_COPY_FIELDS = (
    "primary", "recovery_source.type", "recovery_source.snapshot", "unassigned_info.allocation_status",
    "unassigned_info.details", "unassigned_info.failed_attempts",
)  # fmt: skip
_RECOVERY_FIELDS = ("start_time_in_millis", "source.snapshot", "index.size.recovered_in_bytes")
_CONTENT_FIELDS = (
    "snapshot", "indices", "data_streams", "failures.index", "failures.reason", "include_global_state",
    "feature_states", f"metadata.{snapshots.TEMPORARY_SETTINGS_KEY}",
)  # fmt: skip
_NAME_FIELDS = ("indices.*.state", "indices.*.aliases", "data_stream.*.*.name", "data_stream.*.*.data_streams")
_PLACEMENT_SETTINGS = ("*allocation*", "*replicas", "*number_of_shards", "*store*type", "*snapshot*")
_STEP_FIELDS = ("phase", "action", "step", "lifecycle_date_millis")
_NAMES_PER_REQUEST = 100

NAMES = Call(
    "GET",
    "/_cluster/state/metadata",
    {"filter_path": ",".join(f"metadata.{name}" for name in _NAME_FIELDS)},
    accepts_master_timeout=True,
)
WAITING = Call(
    "GET",
    "/_cluster/state/routing_table",
    {"filter_path": ",".join(f"routing_table.indices.*.shards.*.{name}" for name in _COPY_FIELDS)},
    accepts_master_timeout=True,
)
PLACEMENTS = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": join_fields("metadata.indices.*.settings.", _PLACEMENT_SETTINGS)},
    extra_timeout_s=_EXTRA_TIMEOUT_S,
    accepts_master_timeout=True,
)
HOST_NAMES = Call("GET", "/_nodes/os", {"filter_path": "nodes.*.host", "timeout": "3s"})
# Without security, Elasticsearch responds with one of these errors.
PRIVILEGES = Call(
    "GET",
    "/_security/user/_has_privileges",
    body={"cluster": [*_REQUIRED_PRIVILEGES]},
    accepted_statuses=_NON_RETRYABLE_STATUSES | {405},
)
MAY_DELETE = Call(
    "DELETE",
    f"/_snapshot/{quote(_PROBE_NAME)}",
    accepted_statuses=_NON_RETRYABLE_STATUSES | {403},
    accepts_master_timeout=True,
    declared_effect=Effect.NONE,
)
MAY_SNAPSHOT = replace(MAY_DELETE, method="PUT", path=f"{MAY_DELETE.path}/{quote(_PROBE_NAME)}")


class RestRestores:
    """REST implementation of `engine.protocol.RestoresApi`.

    The `supports_closed_indices` callback reports whether requests may include closed indices.
    """

    def __init__(self, fetch: Requester, supports_closed_indices: Callable[[], Awaitable[bool]]) -> None:
        self._fetch = fetch
        self._supports_closed_indices = supports_closed_indices

    async def locate_snapshot(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        async def search_repository(repository: str) -> tuple[str, str | None]:
            call = replace(snapshots.build_list_snapshots_call(repository), accepted_statuses=_NON_RETRYABLE_STATUSES)
            snapshot_info = (await self._fetch(call, lambda body: snapshots.parse_snapshots(body, repository))).get(
                snapshot
            )
            return repository, None if snapshot_info is None else snapshot_info.uuid

        known = await self._fetch(snapshots.REPOSITORIES, snapshots.parse_repositories)
        results = await asyncio.gather(*(search_repository(repository.name) for repository in known))
        return {
            repository: found_uuid
            for repository, found_uuid in results
            if found_uuid is not None and uuid in {"", found_uuid}
        }

    async def fetch_contents(self, repository: str, snapshot: str) -> SnapshotContents:
        contents = await self._fetch(build_snapshot_contents_call(repository, snapshot), parse_snapshot_contents)
        with suppress(EngineError):  # the engine reads a file for each shard, which can take minutes
            return replace(
                contents, sizes=await self._fetch(build_index_sizes_call(repository, snapshot), parse_index_sizes)
            )
        return contents

    async def list_names(self) -> Mapping[str, NameKind]:
        return await self._fetch(NAMES, parse_names)

    async def fetch_indices(self) -> tuple[ObservedIndex, ...]:
        return await self._fetch(build_metadata_call(templates=False), parsers.parse_indices)

    async def fetch_placement_settings(self) -> Mapping[str, IndexSettings]:
        return await self._fetch(PLACEMENTS, parse_placement_settings)

    async def fetch_host_names(self) -> Mapping[str, str]:
        return await self._fetch(HOST_NAMES, parse_host_names)

    async def fetch_policy_steps(self, indices: Sequence[str]) -> Mapping[str, PolicyStep]:
        steps: dict[str, PolicyStep] = {}
        for page in split_names(indices, _NAMES_PER_REQUEST):
            steps |= await self._fetch(build_explain_policies_call(page), parse_explained_steps)
        return steps

    async def delete_data_stream(self, name: str) -> None:
        await self._fetch(build_delete_data_stream_call(name), is_acknowledged)

    async def start_restore(self, order: RestoreSpec) -> None:
        if (error := await self._fetch(build_restore_call(order), parse_restore_error)) is not None:
            raise error

    async def set_closed(self, indices: Sequence[str], *, closed: bool) -> None:
        call = build_open_or_close_call(
            indices, closed=closed, waits_for_shards=not closed or await self._supports_closed_indices()
        )
        # Closing flushes each shard. A corrupt one fails at that point, so only a second request can succeed.
        if not (await self._fetch(call, is_acknowledged) or (closed and await self._fetch(call, is_acknowledged))):
            raise EngineError(f"the engine did not confirm {call.method} {call.path}")

    async def put_settings(self, indices: Sequence[str], settings: Mapping[str, object]) -> None:
        for batch in split_names(indices, NAMES_PER_CHANGE):
            await self._fetch(build_put_index_settings_call(batch, settings), is_acknowledged)

    async def fetch_deletion_times(self) -> Mapping[str, float]:
        return await self._fetch(GRAVEYARD, parse_deletion_times)

    async def fetch_progress(self) -> ObservedRestores:
        """Return the progress of snapshot restores.

        The routing table and the shard recoveries are read in two requests. A primary shard that starts between them is
        still reported as pending.
        """
        routing = await self._fetch(WAITING, parse_pending_restores)
        started = await self._fetch(
            build_recoveries_call(_RECOVERY_FIELDS, hidden_and_closed=await self._supports_closed_indices()),
            parse_snapshot_recoveries,
        )
        restores = []
        for index, restore in sorted(routing.items()):
            recovery = started.get(index)
            if recovery is not None and restore.snapshot in {"", recovery.snapshot}:
                restores.append(
                    replace(
                        restore,
                        snapshot=recovery.snapshot,
                        done_bytes=recovery.done_bytes,
                        started_at_ms=recovery.started_at_ms,
                    )
                )
            elif restore.snapshot:
                restores.append(restore)
        return ObservedRestores(tuple(restores), tuple(sorted(routing)))

    async def find_missing_privileges(self, engine: EngineKind) -> tuple[str, ...]:
        """Return the snapshot, restore and rollback privileges that the account lacks.

        OpenSearch has no API for checking privileges, so this tries to write to and to unregister a repository that
        cannot exist, and checks whether the requests are denied. The restore privilege cannot be tested this way,
        because the security plugin always denies a request to restore a nonexistent snapshot.
        """
        if engine is EngineKind.ELASTICSEARCH:
            return await self._fetch(PRIVILEGES, parse_missing_privileges)
        denied = [await self._fetch(call, parse_denied_privilege) for call in (MAY_DELETE, MAY_SNAPSHOT)]
        return tuple(chain.from_iterable(denied))


# Requests


def build_snapshot_contents_call(repository: str, snapshot: str) -> Call:
    params = {"filter_path": ",".join(f"snapshots.{name}" for name in _CONTENT_FIELDS)}
    return Call(
        "GET",
        _format_snapshot_path(repository, snapshot),
        params,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_index_sizes_call(repository: str, snapshot: str) -> Call:
    params = {"filter_path": "snapshots.indices.*.stats.total.size_in_bytes"}
    path = f"{_format_snapshot_path(repository, snapshot)}/_status"
    return Call(
        "GET",
        path,
        params,
        accepted_statuses=_NON_RETRYABLE_STATUSES,
        extra_timeout_s=_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
    )


def build_restore_call(order: RestoreSpec) -> Call:
    """Build a restore request. The engine creates the indices atomically, and responds before restoring their data."""
    body: dict[str, object] = {
        "indices": [*order.names] or ["-*"],  # an empty list would mean all
        "ignore_unavailable": True,  # the security plugin looks for a data stream among the indices
        "include_global_state": order.global_state,
        "include_aliases": order.aliases,
    }
    if order.feature_states is not None:
        body["feature_states"] = [*order.feature_states] or ["none"]
    if order.ignored_settings:
        body["ignore_index_settings"] = [*order.ignored_settings]
    if order.is_exempt_from_ism:
        body["index_settings"] = ISM_OFF
    if order.pattern:
        body |= {"rename_pattern": order.pattern, "rename_replacement": order.replacement}
    path = f"{_format_snapshot_path(order.repository, order.snapshot)}/_restore"
    return Call(
        "POST",
        path,
        body=body,
        accepted_statuses=_NON_RETRYABLE_STATUSES,
        accepts_master_timeout=True,
    )


def build_open_or_close_call(indices: Sequence[str], *, closed: bool, waits_for_shards: bool) -> Call:
    """Build the request that opens or closes indices.

    Pass `waits_for_shards=True` if the engine waits for active shards by default. The request then disables that wait,
    because the shards of a damaged index never become active.
    """
    path = f"/{join_names(indices)}/{'_close' if closed else '_open'}"
    return Call(
        "POST",
        path,
        {"wait_for_active_shards": "0"} if waits_for_shards else {},
        accepts_master_timeout=True,
    )


def build_explain_policies_call(indices: Sequence[str]) -> Call:
    """With `ignore_unavailable`, the engine would omit an index that the account may not explain."""
    params = {"filter_path": join_fields("indices.*.", _STEP_FIELDS)}
    return Call("GET", f"/{join_names(indices)}/_ilm/explain", params, accepts_master_timeout=True)


def build_delete_data_stream_call(name: str) -> Call:
    return Call("DELETE", f"/_data_stream/{quote(name, safe='')}")


def _format_snapshot_path(repository: str, snapshot: str) -> str:
    return f"/_snapshot/{quote(repository, safe='')}/{quote(snapshot, safe='')}"


# Response parsers. They raise the same errors as those in `engine.parsers`.


def parse_snapshot_contents(body: Json) -> SnapshotContents:
    (snapshot,) = body["snapshots"]
    return SnapshotContents(
        tuple(sorted(snapshot.get("indices", ()))),
        tuple(sorted(snapshot.get("data_streams", ()))),
        frozenset(failure["index"] for failure in snapshot.get("failures", ())),
        failures=tuple(failure["reason"] for failure in snapshot.get("failures", ())),
        global_state=snapshot.get("include_global_state", True),
        feature_states={state["feature_name"]: tuple(state["indices"]) for state in snapshot.get("feature_states", ())},
        temporary_settings=str(snapshot.get("metadata", {}).get(snapshots.TEMPORARY_SETTINGS_KEY, "")),
    )


def is_acknowledged(body: Json) -> bool:
    return bool(body["acknowledged"])


def parse_index_sizes(body: Json) -> dict[str, int]:
    (snapshot,) = body["snapshots"]
    return {name: index["stats"]["total"]["size_in_bytes"] for name, index in snapshot["indices"].items()}


def parse_names(state: Json) -> dict[str, NameKind]:
    """Return the kind of every index, alias and data stream name.

    Elasticsearch lists data stream aliases alongside the data streams.
    """
    metadata = state.get("metadata", {})
    names = {}
    for name, index in metadata.get("indices", {}).items():
        names[name] = NameKind.CLOSED if index["state"] == "close" else NameKind.INDEX
        names |= dict.fromkeys(index.get("aliases", ()), NameKind.ALIAS)
    for kind, listed in metadata.get("data_stream", {}).items():
        names |= dict.fromkeys(listed, NameKind.DATA_STREAM if kind == "data_stream" else NameKind.ALIAS)
    return names


def parse_placement_settings(state: Json) -> dict[str, IndexSettings]:
    indices = state.get("metadata", {}).get("indices", {})
    return {name: parsers.parse_setting_values(index["settings"]) for name, index in indices.items()}


def parse_host_names(body: Json) -> dict[str, str]:
    return {node_id: node["host"] for node_id, node in body.get("nodes", {}).items()}


def parse_explained_steps(body: Json) -> dict[str, PolicyStep]:
    """Return the step of each index on which ILM has started. An index whose policy never existed has no phase."""
    return {
        name: PolicyStep(index["phase"], index["action"], index["step"], index.get("lifecycle_date_millis"))
        for name, index in body.get("indices", {}).items()
        if index.keys() >= {"phase", "action", "step"}
    }


def parse_restore_error(body: Json) -> ChangeRefusedError | None:
    """Return the error in a restore response, or None.

    The status is set to 400, because the engine reports most rejections as 500 although they are permanent.
    """
    if "error" not in body:
        return None
    return ChangeRefusedError(
        format_engine_error(body, ""), status=HTTPStatus.BAD_REQUEST.value, types=parse_error_types(body)
    )


def parse_pending_restores(state: Json) -> dict[str, IndexRestore]:
    """Return the restore state of every index in the routing table.

    The snapshot name is set only while a primary is waiting for it. If a primary cannot be allocated to any node, its
    restore fails permanently.
    """
    restores = {}
    for name, index in state.get("routing_table", {}).get("indices", {}).items():
        copies = [copy for shard in index["shards"].values() for copy in shard]
        pending = [
            copy for copy in copies if copy["primary"] and copy.get("recovery_source", {}).get("type") == "SNAPSHOT"
        ]
        infos = [copy.get("unassigned_info", {}) for copy in pending]
        failed = [info for info in infos if info.get("allocation_status") == "deciders_no"]
        details = next((info["details"] for info in failed if "failed_attempts" in info), "")
        restores[name] = IndexRestore(
            index=name,
            snapshot=pending[0]["recovery_source"]["snapshot"] if pending else "",
            shards=len(index["shards"]),
            left=len(pending),
            failed=len(failed),
            problem=_extract_root_cause(details),
            node_id=node[1] if (node := re.match(r"failed shard on node \[([\w-]+)\]", details)) else "",
        )
    return restores


def _extract_root_cause(details: str) -> str:
    """Return the root cause in an exception message. Newer releases include a full stack trace."""
    cause = details.replace("\nCaused by: ", "; nested: ").rpartition("; nested: ")[2]
    return cause.partition("\n")[0].strip("; ")[:_PROBLEM_MAX]


def parse_snapshot_recoveries(body: Json) -> dict[str, IndexRestore]:
    """Return the indices in a recovery API response that have shards recovered from a snapshot."""
    restores = {}
    for name, index in body.items():
        if shards := [shard for shard in index["shards"] if "snapshot" in shard.get("source", {})]:
            restores[name] = IndexRestore(
                index=name,
                snapshot=shards[0]["source"]["snapshot"],
                shards=len(shards),
                done_bytes=sum(shard["index"]["size"]["recovered_in_bytes"] for shard in shards),
                started_at_ms=min(shard["start_time_in_millis"] for shard in shards),
            )
    return restores


def parse_missing_privileges(body: Json) -> tuple[str, ...]:
    return tuple(name for name, has in sorted(body.get("cluster", {}).items()) if not has)


def parse_denied_privilege(body: Json) -> tuple[str, ...]:
    """Return the missing privilege named in a 403 response, or an empty tuple."""
    privilege = (
        extract_missing_privilege(format_engine_error(body, "")) if body.get("status") == HTTPStatus.FORBIDDEN else None
    )
    return () if privilege is None else (privilege,)
