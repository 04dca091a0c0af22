"""The steps of the simulated ISM plugin's actions, with its names and its errors.

Source: the package `indexstatemanagement.step` of OpenSearch's index-management plugin. Of the conditions of a
rollover, only `min_index_age` is ever met.
"""

from collections.abc import Mapping

from shardlift.model import WRITE_BLOCK
from shardlift.model.cluster_objects import Body
from shardlift.model.ism import ISM_ROLLOVER_ALIAS, ROLLOVER_SKIP
from shardlift.model.lifecycle import parse_ms
from shardlift.simulator import policy_steps, resizing
from shardlift.simulator.entities import SimIndex
from shardlift.simulator.index_creation import find_write_index, roll_over
from shardlift.simulator.policy_steps import Step, StepError
from shardlift.simulator.world import SimWorld

ISM_PIN = "index.routing.allocation.require._name"
PINNED_STEP = "wait_for_move_shards_step"
_DEFAULT_TIMEOUT_S = 12 * 3600.0  # of the steps that wait, if their action has none


def get_steps(action: str) -> Mapping[str, Step]:
    """Return the steps of an action by name, in order. An unknown action has one step without an effect."""
    return _STEPS.get(action, {f"attempt_{action}": lambda *_: True})


def get_now_ms(world: SimWorld) -> int:
    return world.to_wall_time_ms(world.now_s)


def get_age_ms(world: SimWorld, index: SimIndex) -> int:
    return get_now_ms(world) - int(index.settings.get("index.creation_date", 0))


def _wait(world: SimWorld, index: SimIndex) -> bool:
    if world.now_s > world.surroundings.step_times_s[index.name] + _DEFAULT_TIMEOUT_S:
        raise StepError(f"The action timed out [index={index.name}]")
    return False


def _roll_over(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    if index.settings.get(ROLLOVER_SKIP) == "true":
        return True
    if not (target := index.data_stream or index.settings.get(ISM_ROLLOVER_ALIAS)):
        raise StepError(f"Missing rollover_alias index setting [index={index.name}]")
    if index.rolled_over_ms is not None:
        return True
    if find_write_index(world, target) is not index:
        raise StepError(f"Missing alias or not the write index when rollover [index={index.name}]")
    if "min_index_age" not in parameters or get_age_ms(world, index) < parse_ms(parameters["min_index_age"]):
        return False
    index.copy_bytes = max(index.copy_bytes, world.surroundings.rollover_bytes)
    roll_over(world, target)
    return True


def _delete(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if index.data_stream and find_write_index(world, index.data_stream) is index:
        raise StepError(f"Failed to delete index [index={index.name}]")
    if policy_steps.is_in_snapshot(world, index):
        return False
    world.delete_index(index.name)
    return True


def _block_writes(_world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    index.settings[WRITE_BLOCK] = "true"
    return True


def _set_replicas(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    world.put_index_setting(index.name, "index.number_of_replicas", str(parameters["number_of_replicas"]))
    return True


def _get_shrunk_name(index: SimIndex, parameters: Body) -> str:
    template: str = parameters.get("target_index_name_template", {}).get("source", "{{ctx.index}}_shrunken")
    return template.replace("{{ctx.index}}", index.name)


def pin_index(world: SimWorld, index: SimIndex, node: str) -> None:
    index.settings[WRITE_BLOCK] = "true"
    world.put_index_setting(index.name, ISM_PIN, node)


def _pin(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    if not policy_steps.is_green(world, index):
        return False
    if (name := _get_shrunk_name(index, parameters)) in world.indices:
        raise StepError(f"Shrink failed because {name} already exists.")
    if (node := policy_steps.choose_node(world, index)) is None:
        return False
    pin_index(world, index, node)
    return True


def _check_pin(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    return index.settings.get(ISM_PIN) in resizing.list_complete_nodes(world, index) or _wait(world, index)


def _shrink(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    """Create the shrunk index, which has the pin too."""
    name = _get_shrunk_name(index, parameters)
    return policy_steps.is_green(world, index) and policy_steps.create_shrunk_index(world, index, name)


def _release_pins(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    """Unpin both indices once the new primary has started. The source remains, and continues its policy."""
    primary = world.find_primary((name := _get_shrunk_name(index, parameters), 0))
    if primary is None or not primary.is_active:
        return _wait(world, index)
    world.put_index_setting(name, ISM_PIN, None)
    world.put_index_setting(index.name, ISM_PIN, None)
    return True


def _check_segments(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Wait until every part has finished. ISM never repeats one that was interrupted."""
    merge = world.surroundings.merges.get(index.name)
    return merge is None or all(part.is_done for part in merge.parts) or _wait(world, index)


_STEPS: dict[str, dict[str, Step]] = {
    "allocation": {"attempt_allocation": policy_steps.put_filters},
    "delete": {"attempt_delete": _delete},
    "force_merge": {
        "attempt_set_read_only": _block_writes,
        "attempt_call_force_merge": policy_steps.start_merge,
        "wait_for_force_merge": _check_segments,
    },
    "read_only": {"set_read_only": _block_writes},
    "replica_count": {"attempt_set_replica_count": _set_replicas},
    "rollover": {"attempt_rollover": _roll_over},
    "shrink": {
        "attempt_move_shards_step": _pin,
        PINNED_STEP: _check_pin,
        "attempt_shrink_step": _shrink,
        "wait_for_shrink_step": _release_pins,
    },
}
