"""The JSON responses about a simulated cluster's objects and policies. `tests/data/ilm` has their real counterparts."""

import json
from collections.abc import Mapping
from copy import deepcopy
from fnmatch import fnmatchcase
from typing import Any

from shardlift.model.cluster_objects import ILM_POLICY, ORIGINATION_DATE, ROLLOVER_ALIAS, Body, ObjectKind
from shardlift.simulator import slm
from shardlift.simulator.entities import SimIndex, SlmRuns, StepDetails
from shardlift.simulator.global_state import list_objects
from shardlift.simulator.world import SimWorld

Json = dict[str, Any]


def apply_filter_path(value: object, paths: list[list[str]]) -> object:
    """Filter a response as the `filter_path` parameter does. A path that ends at a value keeps its whole subtree."""
    if any(not path for path in paths):
        return value
    if isinstance(value, list):
        filtered = [apply_filter_path(item, paths) for item in value]
        return [item for item in filtered if item not in ({}, [])]
    if not isinstance(value, dict):
        return {}
    result = {}
    for key, inner in value.items():
        subpaths = [
            path[1:] for path in paths if path[0] in ("*", key) or ("*" in path[0] and fnmatchcase(key, path[0]))
        ]
        subtree = apply_filter_path(inner, subpaths) if subpaths else {}
        if subtree not in ({}, []):
            result[key] = subtree
    return result


def describe_mode(*, is_stopped: bool) -> str:
    return "STOPPED" if is_stopped else "RUNNING"


def describe_metadata(world: SimWorld) -> Json:
    """Return the response to `GET _cluster/state/metadata?flat_settings`."""
    surroundings, objects = world.surroundings, list_objects(world)
    streams: Json = {}
    for index in sorted(world.indices.values(), key=lambda index: (index.name.startswith(".ds-"), index.name)):
        if (stream := index.data_stream) is not None:
            streams.setdefault(stream, {"name": stream, "indices": []})["indices"].append({"index_name": index.name})
    scripts, schedules = objects.get(ObjectKind.STORED_SCRIPT, {}), objects.get(ObjectKind.SLM_POLICY, {})
    policies = objects.get(ObjectKind.ILM_POLICY, {})
    metadata = {
        "indices": {name: _describe_index(world, index) for name, index in world.indices.items()},
        "data_stream": {"data_stream": streams},
        "templates": objects.get(ObjectKind.LEGACY_TEMPLATE, {}),
        "index_template": {"index_template": objects.get(ObjectKind.INDEX_TEMPLATE, {})},
        "component_template": {"component_template": objects.get(ObjectKind.COMPONENT_TEMPLATE, {})},
        "ingest": _describe_pipelines(objects.get(ObjectKind.INGEST_PIPELINE, {})),
        "search_pipeline": _describe_pipelines(objects.get(ObjectKind.SEARCH_PIPELINE, {})),
        "stored_scripts": {name: body["script"] for name, body in scripts.items()},
        "index_lifecycle": {"policies": {name: {**body, "version": 1} for name, body in policies.items()}},
        "snapshot_lifecycle": {"policies": {name: _describe_slm_entry(world, name) for name in schedules}},
        "lifecycle_operation": {
            "ilm_operation_mode": describe_mode(is_stopped=surroundings.is_ilm_stopped),
            "slm_operation_mode": describe_mode(is_stopped=surroundings.is_slm_stopped),
        },
    }
    return {"metadata": metadata}


def explain_index(world: SimWorld, index: SimIndex) -> Json:
    """Return an index's entry in `GET _ilm/explain`. Unlike the cluster state, it shows a missing policy as `ERROR`."""
    if not (policy := index.settings.get(ILM_POLICY)):
        return {"index": index.name, "managed": False}
    created_ms = int(index.settings.get("index.creation_date", 0))
    entry = {"index": index.name, "managed": True, "policy": policy, "index_creation_date_millis": created_ms}
    entry |= _describe_ilm_state(world, index)
    entry |= {f"{key}_millis": entry.pop(key) for key in ("action_time", "step_time") if key in entry}
    start_ms = entry.pop("creation_date", None)
    if (date_ms := index.settings.get(ORIGINATION_DATE, start_ms)) is not None:
        entry["lifecycle_date_millis"] = int(str(date_ms))
    return entry if policy in world.surroundings.policies else entry | {"step": "ERROR"}


def describe_slm_policy(world: SimWorld, name: str) -> Json:
    """Return a policy's entry in `GET _slm/policy`."""
    entry, runs = _describe_slm_entry(world, name), world.surroundings.slm_runs.get(name, SlmRuns())
    del entry["invocations_since_last_success"]
    next_ms = slm.find_next_run_ms(entry["policy"]["schedule"], world.to_wall_time_ms(world.now_s))
    stats = {"policy": name, "snapshots_taken": runs.taken, "snapshots_failed": runs.failed}
    stats |= {"snapshots_deleted": 0, "snapshot_deletion_failures": 0}
    return entry | {"next_execution_millis": world.surroundings.slm_due_ms.get(name, next_ms), "stats": stats}


def _describe_slm_entry(world: SimWorld, name: str) -> Json:
    runs = world.surroundings.slm_runs.get(name, SlmRuns())
    entry = {"policy": slm.get_policies(world)[name], "last_success": runs.last_success}
    entry["last_failure"] = runs.last_failure
    present: Json = deepcopy({key: value for key, value in entry.items() if value})
    return present | {"invocations_since_last_success": runs.failed_since_success}


def _describe_pipelines(pipelines: Mapping[str, Body]) -> Json:
    return {"pipeline": [{"id": name, "config": body} for name, body in pipelines.items()]}


def _describe_index(world: SimWorld, index: SimIndex) -> Json:
    entry: Json = {"state": "close" if index.closed else "open", "settings": dict(index.settings)}
    entry["aliases"] = list(index.aliases)
    if index.rolled_over_ms is not None:
        target = index.data_stream or index.settings.get(ROLLOVER_ALIAS, "")
        entry["rollover_info"] = {world.surroundings.rollovers.get(index.name, target): {"time": index.rolled_over_ms}}
    if state := _describe_ilm_state(world, index):
        entry["ilm"] = {key: _to_text(value) for key, value in state.items()}
    return entry


def _to_text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"))


def _describe_ilm_state(world: SimWorld, index: SimIndex) -> Json:
    """Return the fields of `LifecycleExecutionState`. The retry count stays until the index leaves the step."""
    surroundings, state = world.surroundings, Json()
    details = surroundings.step_details.get(index.name, StepDetails())
    if step := surroundings.steps.get(index.name):
        state = {"phase": step.phase, "action": step.action, "step": step.name, "creation_date": step.start_ms}
        state |= {"action_time": details.action_ms, "step_time": details.step_ms}
        state["failed_step"] = surroundings.failed_steps.get(index.name)
    if step and details.error:
        state["step_info" if step.has_failed else "previous_step_info"] = dict(details.error)
        state |= {"is_auto_retryable_error": True, "failed_step_retry_count": details.retries or None}
    policy = index.settings.get(ILM_POLICY)
    if policy and policy not in surroundings.policies and not (step and step.has_failed):
        unparsed = "illegal_state_exception", f"unable to parse steps for policy [{policy}] as it doesn't exist"
        kind, reason = unparsed if step else ("illegal_argument_exception", f"policy [{policy}] does not exist")
        state["step_info"] = {"type": kind, "reason": reason}
    return {key: value for key, value in state.items() if value is not None}
