"""The steps of the lifecycle actions that take time: `allocate`, `shrink` and `forcemerge`.

Each step has the name that the engine reports. Sources: Elasticsearch's `xpack.core.ilm` package, and the package
`indexstatemanagement.step` of OpenSearch's index-management plugin.
"""

import zlib
from collections.abc import Callable, Mapping
from dataclasses import replace

from shardlift.model import WRITE_BLOCK, CopyState, Version
from shardlift.model.cluster_objects import Body, PolicyStep
from shardlift.simulator import force_merges, resizing
from shardlift.simulator.deciders import find_allocation_blockers, find_reasons_to_move
from shardlift.simulator.entities import SimIndex, SimShardCopy
from shardlift.simulator.world import SimWorld

ILM_PIN = "index.routing.allocation.require._id"
ISM_PIN = "index.routing.allocation.require._name"
ILM_PINNED_STEP, ISM_PINNED_STEP = "check-shrink-allocation", "wait_for_move_shards_step"
_STEP_TIMEOUT_S = 12 * 3600.0
_LASTING_DECIDERS = frozenset({"data_tier", "filter", "node_version"})
_FIRST_MAJOR_WITH_MERGE_FAILURES = 7
_FIRST_WITH_REWINDS = Version(7, 13, 0)  # ClusterStateWaitUntilThresholdStep

Step = Callable[[SimWorld, SimIndex, Body], bool]
"""Takes the action's parameters, and returns whether the step is complete. Raises StepError."""


class StepError(Exception):
    """The failure of a step, which moves its index to the error step."""


def get_steps(action: str, *, is_ism: bool) -> Mapping[str, Step]:
    """Return the steps of an action by name, in order. The result is empty for an action that takes no time."""
    return (_ISM_STEPS if is_ism else _ILM_STEPS).get(action, {})


def pin_index(world: SimWorld, index: SimIndex, node: str) -> None:
    """Block writes, and require all copies to be on one node. ISM names it, and ILM uses its ID."""
    index.settings[WRITE_BLOCK] = "true"
    if index.name in world.surroundings.ism_policies:
        world.put_index_setting(index.name, ISM_PIN, node)
    else:
        world.put_index_setting(index.name, ILM_PIN, world.nodes[node].node_id)


def is_in_snapshot(world: SimWorld, index: SimIndex) -> bool:
    return any(name == index.name for name, _ in world.snapshotting)


def _list_copies(world: SimWorld, index: SimIndex) -> list[SimShardCopy]:
    return [copy for shard in range(index.primaries) for copy in world.get_shard_copies((index.name, shard))]


def _is_green(world: SimWorld, index: SimIndex) -> bool:
    return all(copy.is_active for copy in _list_copies(world, index))


# Moves between tiers


def _put_filters(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    for kind in ("require", "include", "exclude"):
        for attribute, value in parameters.get(kind, {}).items():
            world.put_index_setting(index.name, f"index.routing.allocation.{kind}.{attribute}", value)
    return True


def _check_allocation(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Wait until each copy is started on a node that the filters of both the index and the cluster allow."""
    return all(
        copy.state is CopyState.STARTED
        and all(reason.decider != "filter" for reason in find_reasons_to_move(world, copy))
        for copy in _list_copies(world, index)
    )


# Shrinks


def _choose_node(world: SimWorld, index: SimIndex) -> str | None:
    """Choose any member that could hold a copy of each shard, going by its filters and its version alone."""

    def could_hold(name: str, copy: SimShardCopy) -> bool:
        blockers = find_allocation_blockers(world, copy, world.nodes[name])
        return not any(blocker.decider in _LASTING_DECIDERS for blocker in blockers)

    groups = [world.get_shard_copies((index.name, shard)) for shard in range(index.primaries)]
    members = [node.name for node in world.nodes.values() if node.up]
    valid = [name for name in members if all(any(could_hold(name, copy) for copy in group) for group in groups)]
    return valid[zlib.crc32(f"{index.name} {world.now_s:.0f}".encode()) % len(valid)] if valid else None


def _pin_by_id(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if (node := _choose_node(world, index)) is None:
        raise StepError(f"no node can hold {index.name}")
    pin_index(world, index, node)
    return True


def _pin_by_name(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if not _is_green(world, index) or (node := _choose_node(world, index)) is None:
        return False
    pin_index(world, index, node)
    return True


def _check_pinned_id(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if ILM_PIN not in index.settings:
        raise StepError(f"{index.name} has no allocation rule by _id")
    complete = resizing.list_complete_nodes(world, index)
    return any(world.nodes[name].node_id == index.settings[ILM_PIN] for name in complete)


def _check_pinned_name(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    return index.settings.get(ISM_PIN) in resizing.list_complete_nodes(world, index) or _wait_with_timeout(world, index)


def _wait_with_timeout(world: SimWorld, index: SimIndex) -> bool:
    if world.now_s > world.surroundings.step_times_s[index.name] + _STEP_TIMEOUT_S:
        raise StepError(f"the action of {index.name} has timed out")
    return False


def _get_shrunk_name(world: SimWorld, index: SimIndex) -> str:
    return f"{index.name}_shrunken" if index.name in world.surroundings.ism_policies else f"shrink-{index.name}"


def _request_shrink(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Create the shrunk index without ILM's pin. It keeps the pin of ISM."""
    if (name := _get_shrunk_name(world, index)) in world.indices:
        return True
    if not resizing.list_complete_nodes(world, index):
        raise StepError(f"no node has a copy of each shard of {index.name}")
    spec = resizing.build_shrunk_spec(world, index, name)
    world.create_index(replace(spec, settings={key: value for key, value in spec.settings.items() if key != ILM_PIN}))
    shrunk = world.indices[name]
    shrunk.mappings, shrunk.created_by, shrunk.created_on = index.mappings, index.created_by, index.created_on
    task = f"{world.nodes[world.elected or ''].node_id}:{world.allocate_sequence_number()}"
    world.surroundings.resizes[name] = task, world.now_s
    return True


def _request_shrink_when_green(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    return _is_green(world, index) and _request_shrink(world, index, parameters)


def _check_shrunk_copies(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Wait for the shrunk index. After 12 hours, newer releases delete it, and start the shrink again."""
    shrunk = world.indices.get(_get_shrunk_name(world, index))
    if shrunk is not None and _is_green(world, shrunk):
        return True
    surroundings = world.surroundings
    is_overdue = world.now_s > surroundings.step_times_s[index.name] + _STEP_TIMEOUT_S
    if shrunk is not None and is_overdue and world.nodes[world.elected or ""].version >= _FIRST_WITH_REWINDS:
        world.delete_index(shrunk.name)
        surroundings.steps[index.name] = replace(surroundings.steps[index.name], name="set-single-node-allocation")
    return False


def _swap_indices(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Delete the source. The shrunk index gets its aliases, its name as an alias, and its position in the policy."""
    if (shrunk := world.indices.get(_get_shrunk_name(world, index))) is None:
        raise StepError(f"the shrunk index of {index.name} is missing")
    if is_in_snapshot(world, index):
        return False
    shrunk.aliases, shrunk.data_stream = {**index.aliases, index.name: {}}, index.data_stream
    steps = world.surroundings.steps
    steps[shrunk.name] = replace(steps[index.name], name="is-shrunken-index")
    world.delete_index(index.name)
    return True


def _release_pins(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Unpin both indices once the new primary has started. The source remains, and continues its policy.

    The shrunk index gets the later phases of that policy, as it would from an ISM template.
    """
    primary = world.find_primary((name := _get_shrunk_name(world, index), 0))
    if primary is None or not primary.is_active:
        return _wait_with_timeout(world, index)
    surroundings = world.surroundings
    step = surroundings.steps[index.name]
    surroundings.ism_policies[name] = surroundings.ism_policies[index.name]
    surroundings.steps[name] = PolicyStep(step.phase, "complete", "complete", step.start_ms)
    world.put_index_setting(name, ISM_PIN, None)
    world.put_index_setting(index.name, ISM_PIN, None)
    return True


# Force merges


def _start_merge(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    durations_s = world.surroundings.merge_durations_s
    durations_s.append(durations_s.pop(0))
    index.settings[WRITE_BLOCK] = "true"
    force_merges.start_force_merge(world, index.name, durations_s[-1])
    return True


def _merge(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
    """Send the request, and wait for its response. A new master sends it again.

    A part that was interrupted fails the step, except in Elasticsearch 6.
    """
    merge = world.surroundings.merges.get(index.name)
    is_awaited = merge and merge.coordinator == world.elected and force_merges.has_coordinator(world, merge)
    if merge is None or not is_awaited or merge.has_responded:
        return not _start_merge(world, index, parameters)
    if force_merges.list_merging_nodes(world, merge):
        return False
    merge.has_responded = True
    reports_failures = world.nodes[merge.coordinator].version.major >= _FIRST_MAJOR_WITH_MERGE_FAILURES
    if reports_failures and any(part.is_lost for part in merge.parts):
        raise StepError(f"the force merge of {index.name} has failed on a node")
    return True


def _check_segments(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Wait until every part has finished. ISM never repeats one that was interrupted."""
    merge = world.surroundings.merges.get(index.name)
    return merge is None or all(part.is_done for part in merge.parts) or _wait_with_timeout(world, index)


def _continue(_world: SimWorld, _index: SimIndex, _parameters: Body) -> bool:
    return True


_ILM_STEPS: dict[str, dict[str, Step]] = {
    "allocate": {"allocate": _put_filters, "check-allocation": _check_allocation},
    "shrink": {
        "set-single-node-allocation": _pin_by_id,
        ILM_PINNED_STEP: _check_pinned_id,
        "shrink": _request_shrink,
        "shrunk-shards-allocated": _check_shrunk_copies,
        "aliases": _swap_indices,
    },
    "forcemerge": {"forcemerge": _merge, "segment-count": _continue},  # it only logs segments that are left
}
_ISM_STEPS: dict[str, dict[str, Step]] = {
    "allocate": {"attempt_allocation": _put_filters},
    "shrink": {
        "attempt_move_shards_step": _pin_by_name,
        ISM_PINNED_STEP: _check_pinned_name,
        "attempt_shrink_step": _request_shrink_when_green,
        "wait_for_shrink_step": _release_pins,
    },
    "forcemerge": {"attempt_call_force_merge": _start_merge, "wait_for_force_merge": _check_segments},
}
