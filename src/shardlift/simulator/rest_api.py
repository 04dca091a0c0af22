"""The REST requests about a simulated cluster's objects and policies, for Shardlift's real clients and parsers."""

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

from shardlift.errors import EngineError
from shardlift.model.cluster_objects import ILM_POLICY, Body, ObjectKind, PolicyStep
from shardlift.simulator import ism_api, lifecycle, objects, responses, slm
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.responses import Json
from shardlift.simulator.world import SimWorld
lazy from shardlift.engine.calls import Call

_KINDS = {kind.path.removesuffix("/{}"): kind for kind in ObjectKind if not kind.path.startswith("_plugins/")}


class SimRequester:
    """An `engine.calls.Requester`. An interceptor sees its reads under the name `read_name`."""

    def __init__(self, calls: SimCalls, read_name: str) -> None:
        self._calls = calls
        self._read_name = read_name

    async def __call__[T](self, call: Call, read: Callable[[Any], T], /) -> T:
        world = self._calls.world
        if call.path.startswith("/_plugins/_sm/") and call.path.endswith("/_explain"):
            return read({"policies": []})
        if call.path == "/_alias" or call.path.startswith("/_plugins/_sm/"):
            return read(respond(world, call))  # they complete another read, and take no time of their own
        if call.method == "GET" and call.path.startswith("/_plugins/_ism/") and not world.surroundings.ism_policies:
            return read(ism_api.respond(world, call))
        if call.path.startswith("/_plugins/") or call.params.get("filter_path", "").endswith("_by_backend_roles"):
            return await ism_api.SimIsmRequester(self._calls)(call, read)
        if call.method != "GET":
            return read(await self._calls.change(_name_change(call), unquote(call.path), partial(respond, call=call)))
        async with self._calls.read(self._read_name) as world:
            return read(respond(world, call))


async def supports_closed_indices() -> bool:
    return True


def respond(world: SimWorld, call: Call) -> Any:
    """Return the response to a request. Raises EngineError for an error whose status the call does not accept."""
    parts = [unquote(part) for part in call.path.strip("/").split("/")]
    try:
        response = _read(world, parts) if call.method == "GET" else _change(world, call, parts)
    except EngineError as error:
        if error.status not in call.accepted_statuses:
            raise
        kind, _, reason = error.message.partition(": ")
        return {"error": {"type": kind, "reason": reason}, "status": error.status}
    if paths := call.params.get("filter_path"):
        return responses.apply_filter_path(response, [path.split(".") for path in paths.split(",")])
    return response


def _name_change(call: Call) -> str:
    if call.path.strip("/").rpartition("/")[0] in _KINDS:
        return "delete_object" if call.method == "DELETE" else "put_object"
    if call.path.startswith("/_ilm/move/"):
        return "move_to_step"
    return {"/_aliases": "update_aliases", "/_cluster/settings": "put_setting"}.get(call.path, "control_policies")


def _read(world: SimWorld, parts: list[str]) -> Json:
    surroundings = world.surroundings
    match parts:
        case ["_cluster", "state", "metadata", *_]:
            return responses.describe_metadata(world)
        case ["_cluster", "settings"]:
            return {"persistent": dict(world.persistent), "transient": dict(world.transient)}
        case ["_alias"]:
            return {name: {"aliases": deepcopy(index.aliases)} for name, index in world.indices.items()}
        case [names, "_ilm", "explain"]:
            return {"indices": {index.name: responses.explain_index(world, index) for index in _find(world, names)}}
        case ["_ilm" | "_slm" as feature, "status"]:
            is_stopped = surroundings.is_ilm_stopped if feature == "_ilm" else surroundings.is_slm_stopped
            return {"operation_mode": responses.describe_mode(is_stopped=is_stopped)}
        case ["_slm", "policy"]:
            return {name: responses.describe_slm_policy(world, name) for name in slm.get_policies(world)}
    raise _make_unknown_request_error(parts)


def _change(world: SimWorld, call: Call, parts: list[str]) -> Json:
    body: Body = call.body if isinstance(call.body, dict) else {}
    kind = _KINDS.get("/".join(parts[:-1]))
    match parts:
        case [*_, name] if kind and call.method == "DELETE":
            objects.delete_object(world, kind, name)
        case [*_, name] if kind:
            objects.put_object(world, kind, name, body, must_be_new=call.params.get("create") == "true")
        case ["_aliases"]:
            for definition in (dict(action["add"]) for action in body["actions"]):
                (index,), alias = _find(world, definition.pop("index")), definition.pop("alias")
                index.aliases[alias] = definition
        case ["_cluster", "settings"]:
            for layer, settings in body.items():
                for key, value in settings.items():
                    world.put_cluster_setting(layer, key, value)
        case ["_slm", "policy", name, "_execute"]:
            return {"snapshot_name": slm.execute_policy(world, name)}
        case _:
            _control_policies(world, parts, body)
    return {"acknowledged": True}


def _control_policies(world: SimWorld, parts: list[str], body: Body) -> None:
    match parts:
        case ["_ilm", "start" | "stop" as verb]:
            world.surroundings.is_ilm_stopped = verb == "stop"
        case ["_slm", "start" | "stop" as verb]:
            world.surroundings.is_slm_stopped, world.surroundings.slm_due_ms = verb == "stop", {}
        case ["_ilm", "move", name]:
            (index,), current = _find(world, name), PolicyStep(**body["current_step"])
            lifecycle.move_to_step(world, index, current, **body["next_step"])
        case [names, "_ilm", "retry"]:
            for index in _find(world, names):
                lifecycle.retry_step(world, index.name)
        case [names, "_ilm", "remove"]:
            for index in _find(world, names):
                index.settings.pop(ILM_POLICY, None)
                world.surroundings.forget_ilm_state(index.name)
        case _:
            raise _make_unknown_request_error(parts)


def _find(world: SimWorld, names: str) -> list[SimIndex]:
    wanted = list(world.indices) if names == "*" else names.split(",")
    if missing := [name for name in wanted if name not in world.indices]:
        raise make_refusal("index_not_found_exception", f"no such index [{missing[0]}]", HTTPStatus.NOT_FOUND)
    return [world.indices[name] for name in wanted]


def _make_unknown_request_error(parts: list[str]) -> EngineError:
    return make_refusal("illegal_argument_exception", f"a simulated cluster has no handler for /{'/'.join(parts)}")
