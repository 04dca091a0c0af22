"""The creation and deletion of simulated templates, pipelines, scripts and policies, with the engine's validation.

Sources: `TransportPutLifecycleAction`, `TransportPutSnapshotLifecycleAction` and `MetadataIndexTemplateService`.
"""

from http import HTTPStatus

from shardlift.model.cluster_objects import Body, ObjectKind, format_object_kind
from shardlift.simulator import slm
from shardlift.simulator.global_state import add_built_in_objects, get_store, store_object
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.snapshots import get_repository_definitions
from shardlift.simulator.world import SimWorld

_INVALID = "illegal_argument_exception"


def put_object(world: SimWorld, kind: ObjectKind, name: str, body: Body, *, must_be_new: bool = False) -> None:
    """Create or replace an object. Raises EngineError if it refers to something that the engine requires first."""
    if must_be_new and name in get_store(world, kind):
        raise make_refusal(_INVALID, f"{format_object_kind(kind)} [{name}] already exists")
    if kind is ObjectKind.ILM_POLICY:
        phases = {phase: _prepare_phase(world, phase, own) for phase, own in body["policy"]["phases"].items()}
        body = {"policy": {**body["policy"], "phases": phases}}
    elif kind is ObjectKind.SLM_POLICY:
        _require_repository(world, body["repository"])
        now_ms = world.to_wall_time_ms(world.now_s)
        world.surroundings.slm_due_ms[name] = slm.find_next_run_ms(body["schedule"], now_ms)
    elif kind is ObjectKind.INDEX_TEMPLATE:
        known = {*get_store(world, ObjectKind.COMPONENT_TEMPLATE), *body.get("ignore_missing_component_templates", ())}
        if missing := ", ".join(component for component in body.get("composed_of", ()) if component not in known):
            reason = f"index template [{name}] specifies component templates [{missing}] that do not exist"
            raise make_refusal("invalid_index_template_exception", reason)
    store_object(world, kind, name, body)


def delete_object(world: SimWorld, kind: ObjectKind, name: str) -> None:
    """Delete an object. As in the engine, an SLM policy can be deleted while ILM waits for it. Raises EngineError."""
    if get_store(world, kind).pop(name, None) is None:
        reason = f"{format_object_kind(kind)} not found: {name}"
        raise make_refusal("resource_not_found_exception", reason, HTTPStatus.NOT_FOUND)
    if kind is ObjectKind.SLM_POLICY:
        surroundings = world.surroundings
        for by_policy in (surroundings.slm_runs, surroundings.slm_due_ms, surroundings.slm_snapshots):
            by_policy.pop(name, None)
    add_built_in_objects(world)


def _prepare_phase(world: SimWorld, phase: str, definition: Body) -> Body:
    """Validate a phase, and return it with the defaults that the engine adds."""
    actions = dict(definition.get("actions", {}))
    if "searchable_snapshot" in actions:
        _require_repository(world, actions["searchable_snapshot"]["snapshot_repository"])
    if "wait_for_snapshot" in actions and (name := actions["wait_for_snapshot"]["policy"]) not in slm.get_policies(
        world
    ):
        reason = (
            f"no such snapshot lifecycle policy [{name}], the snapshot lifecycle policy referenced by the "
            f"[wait_for_snapshot] action in the [{phase}] phase must exist before it can be referenced by an ILM policy"
        )
        raise make_refusal(_INVALID, reason)
    if "delete" in actions:
        actions["delete"] = {"delete_searchable_snapshot": True, **actions["delete"]}
    return {"min_age": definition.get("min_age", "0ms"), "actions": actions}


def _require_repository(world: SimWorld, name: str) -> None:
    if name not in get_repository_definitions(world):
        raise make_refusal(_INVALID, f"no such repository [{name}]")
