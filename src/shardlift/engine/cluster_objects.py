"""Reads and creates templates, pipelines, stored scripts, lifecycle policies and aliases.

Most objects are read from the cluster state, which requires only the monitoring permission. Aliases and Index State
Management (ISM) policies need separate requests: the cluster state lists only alias names, and ISM stores its policies
in an index.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from urllib.parse import quote

from shardlift.engine import calls, parsers
from shardlift.engine.backend_roles import SM_FILTER, may_hide_policies
from shardlift.engine.calls import Call, Requester
from shardlift.engine.failures import format_engine_error
from shardlift.engine.ism import RestIsm
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.snapshot_policies import SM_POLICIES
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import (
    ISM_OBJECTS,
    SM_OBJECTS,
    Body,
    ClusterObjects,
    IndexLinks,
    ObjectKind,
    PolicyStep,
)
from shardlift.model.ism import IsmState

_EXTRA_TIMEOUT_S = 50.0  # the master serializes all mappings, even though the filter drops them
_NON_RETRYABLE_STATUSES = frozenset({400, 404, 405, 409, 500})  # every other node would respond in the same way
_STEP_FIELDS = tuple(f"indices.*.ilm.{name}" for name in ("phase", "action", "step", "creation_date"))
_STATE_FIELDS = (
    "templates", "index_template", "component_template", "ingest", "search_pipeline", "stored_scripts",
    "index_lifecycle.policies.*.policy", "data_stream", "indices.*.state", "indices.*.aliases",
    "indices.*.rollover_info.*.time", "indices.*.settings.*pipeline", "indices.*.settings.*lifecycle*",
    "indices.*.settings.*creation_date", "indices.*.settings.*analysis*_path", "index_lifecycle.operation_mode",
    "lifecycle_operation.ilm_operation_mode", "indices.*.settings.*rollover_alias", "indices.*.routing_num_shards",
    "indices.*.settings.*shardlift_write_block", "indices.*.settings.*auto_manage",
    "snapshot_lifecycle.policies.*.policy", *_STEP_FIELDS,
)  # fmt: skip
# Elasticsearch 9.2 reports these with templates and pipelines, and rejects them in a request.
_SYSTEM_FIELDS = frozenset({"created_date", "created_date_millis", "modified_date", "modified_date_millis"})
# The fields of a snapshot management policy that its author has written. The plugin adds the others.
_SM_FIELDS = ("description", "creation", "deletion", "snapshot_config", "notification", "enabled")
_TEMPLATES = frozenset({ObjectKind.COMPONENT_TEMPLATE, ObjectKind.INDEX_TEMPLATE, ObjectKind.LEGACY_TEMPLATE})

STATE = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": ",".join(f"metadata.{name}" for name in _STATE_FIELDS)},
    extra_timeout_s=_EXTRA_TIMEOUT_S,
    accepts_master_timeout=True,
)


class RestObjects:
    """REST implementation of `engine.protocol.ObjectsApi`.

    The `supports_closed_indices` callback reports whether requests may include closed indices.
    """

    def __init__(self, fetch: Requester, supports_closed_indices: Callable[[], Awaitable[bool]]) -> None:
        self._fetch = fetch
        self._supports_closed_indices = supports_closed_indices

    async def read(self, engine: EngineKind) -> ClusterObjects:
        unreadable: list[str] = []
        errors: dict[str, str] = {}

        async def fetch_optional[T](request: Awaitable[T], description: str) -> T | None:
            try:
                return await request
            except EngineError as error:
                unreadable.append(description)
                if error.status != HTTPStatus.FORBIDDEN:  # for example, the ISM index is unavailable
                    errors[description] = error.message
                return None

        objects = await self.read_metadata()
        call = build_aliases_call(hidden=await self._supports_closed_indices())
        defined = await fetch_optional(self._fetch(call, parse_alias_definitions), "alias definitions") or {}
        aliases = {
            owner: {name: defined.get(owner, {}).get(name) for name in names}
            for owner, names in objects.aliases.items()
        }
        definitions = dict(objects.definitions)
        ism = IsmState()
        if engine is EngineKind.OPENSEARCH:
            ism = await fetch_optional(RestIsm(self._fetch).read(expected=objects.indices), ISM_OBJECTS) or ism
            scheduled = await fetch_optional(self._fetch(SM_POLICIES, parse_sm_policies), SM_OBJECTS)
            definitions[ObjectKind.SM_POLICY] = scheduled or {}
            if scheduled is not None and await fetch_optional(may_hide_policies(self._fetch, SM_FILTER), SM_OBJECTS):
                unreadable.append(SM_OBJECTS)
        objects = replace(
            objects,
            definitions={kind: bodies for kind, bodies in definitions.items() if bodies},
            aliases=aliases,
            unreadable=tuple(unreadable),
            read_errors=errors,
        )
        return objects.add_ism_state(ism)

    async def read_metadata(self) -> ClusterObjects:
        return await self._fetch(STATE, parse_cluster_objects)

    async def create(self, kind: ObjectKind, name: str, body: Body, *, overwrite: bool = False) -> None:
        await self._apply_change(build_create_object_call(kind, name, body, overwrite=overwrite))

    async def repeat_policy_step(self, index: str, step: PolicyStep) -> None:
        call = build_move_to_step_call(index, step, step.phase, step.action, step.name)
        await self._apply_change(replace(call, accepted_statuses=_NON_RETRYABLE_STATUSES))

    async def update_aliases(self, actions: Sequence[Body]) -> None:
        await self._apply_change(
            replace(
                calls.build_update_aliases_call([dict(action) for action in actions]),
                accepted_statuses=_NON_RETRYABLE_STATUSES,
            )
        )

    async def _apply_change(self, call: Call) -> None:
        if problem := await self._fetch(call, parse_rejection_reason):
            raise ChangeRefusedError(problem, status=HTTPStatus.BAD_REQUEST.value)


def build_aliases_call(*, hidden: bool) -> Call:
    return Call("GET", "/_alias", {"expand_wildcards": "all"} if hidden else {}, extra_timeout_s=_EXTRA_TIMEOUT_S)


def build_create_object_call(kind: ObjectKind, name: str, body: Body, *, overwrite: bool = False) -> Call:
    params = {"create": "true"} if kind in _TEMPLATES and not overwrite else {}
    path = f"/{kind.path.format(quote(name, safe=''))}"
    method = "POST" if kind is ObjectKind.SM_POLICY else "PUT"
    return Call(method, path, params, body, accepted_statuses=_NON_RETRYABLE_STATUSES, extra_timeout_s=_EXTRA_TIMEOUT_S)


def parse_rejection_reason(body: Json) -> str:
    return format_engine_error(body, "") if "error" in body else ""


def parse_cluster_objects(state: Json) -> ClusterObjects:
    """Parse the objects in the cluster state metadata, which has alias names but no alias definitions."""
    metadata = state.get("metadata", {})
    indices = metadata.get("indices", {})
    streams = metadata.get("data_stream", {})
    aliases = {name: dict.fromkeys(entry["aliases"]) for name, entry in indices.items() if entry.get("aliases")}
    for alias, entry in streams.get("data_stream_aliases", {}).items():
        for stream in entry["data_streams"]:
            aliases.setdefault(stream, {})[alias] = None
    return ClusterObjects(
        definitions=_parse_definitions(metadata),
        aliases=aliases,
        data_streams={
            name: tuple(index["index_name"] for index in entry["indices"])
            for name, entry in streams.get("data_stream", {}).items()
        },
        stream_retentions={
            name: lifecycle.get("data_retention")
            for name, entry in streams.get("data_stream", {}).items()
            if (lifecycle := entry.get("lifecycle")) is not None and lifecycle.get("enabled", True)
        },
        indices={name: _parse_index_links(entry) for name, entry in indices.items()},
        is_ilm_stopped=_parse_ilm_mode(metadata) != "RUNNING",
    )


def _parse_ilm_mode(metadata: Json) -> str:
    """Return ILM's operation mode. Later releases of Elasticsearch 8 keep it apart from the policies."""
    earlier = metadata.get("index_lifecycle", {}).get("operation_mode", "RUNNING")
    return str(metadata.get("lifecycle_operation", {}).get("ilm_operation_mode", earlier))


def _parse_definitions(metadata: Json) -> dict[ObjectKind, Mapping[str, Body]]:
    """Return the object definitions by kind and name.

    Only `policy` is kept from an ILM or SLM entry, because the entry also contains its author's credentials.
    """
    policies = metadata.get("index_lifecycle", {}).get("policies", {})
    schedules = metadata.get("snapshot_lifecycle", {}).get("policies", {})
    definitions = {
        ObjectKind.STORED_SCRIPT: {
            name: {"script": entry} for name, entry in metadata.get("stored_scripts", {}).items()
        },
        ObjectKind.INGEST_PIPELINE: _parse_pipelines(metadata.get("ingest", {})),
        ObjectKind.SEARCH_PIPELINE: _parse_pipelines(metadata.get("search_pipeline", {})),
        ObjectKind.ILM_POLICY: {name: {"policy": entry["policy"]} for name, entry in policies.items()},
        ObjectKind.COMPONENT_TEMPLATE: metadata.get("component_template", {}).get("component_template", {}),
        ObjectKind.INDEX_TEMPLATE: metadata.get("index_template", {}).get("index_template", {}),
        ObjectKind.LEGACY_TEMPLATE: metadata.get("templates", {}),
        ObjectKind.SLM_POLICY: {name: entry["policy"] for name, entry in schedules.items()},
    }
    return {
        kind: {name: {key: body[key] for key in body if key not in _SYSTEM_FIELDS} for name, body in bodies.items()}
        for kind, bodies in definitions.items()
        if bodies
    }


def _parse_pipelines(section: Json) -> dict[str, Body]:
    return {pipeline["id"]: pipeline["config"] for pipeline in section.get("pipeline", ())}


def _parse_index_links(index: Json) -> IndexLinks:
    rollovers = index.get("rollover_info", {})
    return IndexLinks(
        parsers.parse_setting_values(index.get("settings", {})),
        max((rollover["time"] for rollover in rollovers.values()), default=None),
        tuple(rollovers),
        parse_policy_step(index),
        index.get("routing_num_shards"),
    )


def build_policy_step_call(index: str) -> Call:
    path = f"/_cluster/state/metadata/{quote(index, safe='')}"
    return Call("GET", path, {"filter_path": calls.join_fields("metadata.", _STEP_FIELDS)}, accepts_master_timeout=True)


def parse_policy_step(index: Json) -> PolicyStep | None:
    """Parse the ILM state in an index's metadata. All its values are strings."""
    state = index.get("ilm", {})
    if not state.keys() >= {"phase", "action", "step"}:
        return None
    start_ms = int(state["creation_date"]) if "creation_date" in state else None
    return PolicyStep(state["phase"], state["action"], state["step"], start_ms)


def build_move_to_step_call(index: str, current: PolicyStep, phase: str, action: str, step: str = "") -> Call:
    """Build the request that moves an index to a step, by default the action's first. The index must be at `current`.

    Before Elasticsearch 7.15, the request must name the step. The end of a phase has only one, named like its action.
    """
    name = {"name": step or action} if step or action in {"complete", "completed"} else {}
    body = {
        "current_step": {"phase": current.phase, "action": current.action, "name": current.name},
        "next_step": {"phase": phase, "action": action, **name},
    }
    return Call("POST", f"/_ilm/move/{quote(index, safe='')}", body=body, accepts_master_timeout=True)


def parse_alias_definitions(body: Json) -> dict[str, Mapping[str, Body]]:
    return {owner: entry["aliases"] for owner, entry in body.items()}


def parse_sm_policies(body: Json) -> dict[str, Body] | None:
    """Return the policies by name, or None if the cluster has no snapshot management, or has never used it."""
    if "policies" not in body:
        return None
    policies = (entry["sm_policy"] for entry in body["policies"])
    return {policy["name"]: {key: policy[key] for key in _SM_FIELDS if key in policy} for policy in policies}
