"""The steps of the ILM actions that take time: `allocate`, `shrink` and `forcemerge`.

Each step has the name that the engine reports. Source: Elasticsearch's `xpack.core.ilm` package. `ism_steps` shares
some of them.
"""

import zlib
from collections.abc import Callable, Mapping
from dataclasses import replace

from shardlift.model import WRITE_BLOCK, CopyState, Version
from shardlift.model.cluster_objects import Body
from shardlift.simulator import force_merges, resizing
from shardlift.simulator.deciders import find_allocation_blockers, find_reasons_to_move
from shardlift.simulator.entities import SimIndex, SimShardCopy
from shardlift.simulator.world import SimWorld

ILM_PIN = "index.routing.allocation.require._id"
ILM_PINNED_STEP = "check-shrink-allocation"
_STEP_TIMEOUT_S = 12 * 3600.0
_LASTING_DECIDERS = frozenset({"data_tier", "filter", "node_version"})
_FIRST_MAJOR_WITH_MERGE_FAILURES = 7
_FIRST_WITH_REWINDS = Version(7, 13, 0)  # ClusterStateWaitUntilThresholdStep

Step = Callable[[SimWorld, SimIndex, Body], bool]
"""Takes the action's parameters, and returns whether the step is complete. Raises StepError."""


class StepError(Exception):
    """The failure of a step, which moves its index to the error step. `kind` is the engine's exception type."""

    def __init__(self, reason: str, kind: str = "illegal_state_exception") -> None:
        super().__init__(reason)
        self.info = {"type": kind, "reason": reason}


def get_steps(action: str) -> Mapping[str, Step]:
    """Return the steps of an action by name, in order. The result is empty for an action that takes no time."""
    return _ILM_STEPS.get(action, {})


def pin_index(world: SimWorld, index: SimIndex, node: str) -> None:
    """Block writes, and require all copies to be on one node."""
    index.settings[WRITE_BLOCK] = "true"
    world.put_index_setting(index.name, ILM_PIN, world.nodes[node].node_id)


def is_in_snapshot(world: SimWorld, index: SimIndex) -> bool:
    return any(name == index.name for name, _ in world.snapshotting)


def _list_copies(world: SimWorld, index: SimIndex) -> list[SimShardCopy]:
    return [copy for shard in range(index.primaries) for copy in world.get_shard_copies((index.name, shard))]


def is_green(world: SimWorld, index: SimIndex) -> bool:
    return all(copy.is_active for copy in _list_copies(world, index))


# Moves between tiers


def put_filters(world: SimWorld, index: SimIndex, parameters: Body) -> bool:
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


def choose_node(world: SimWorld, index: SimIndex) -> str | None:
    """Choose any member that could hold a copy of each shard, going by its filters and its version alone."""

    def could_hold(name: str, copy: SimShardCopy) -> bool:
        blockers = find_allocation_blockers(world, copy, world.nodes[name])
        return not any(blocker.decider in _LASTING_DECIDERS for blocker in blockers)

    groups = [world.get_shard_copies((index.name, shard)) for shard in range(index.primaries)]
    members = [node.name for node in world.nodes.values() if node.up]
    valid = [name for name in members if all(any(could_hold(name, copy) for copy in group) for group in groups)]
    return valid[zlib.crc32(f"{index.name} {world.now_s:.0f}".encode()) % len(valid)] if valid else None


def _pin_by_id(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if (node := choose_node(world, index)) is None:
        raise StepError(f"no node can hold {index.name}")
    pin_index(world, index, node)
    return True


def _check_pinned_id(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    if ILM_PIN not in index.settings:
        raise StepError(f"{index.name} has no allocation rule by _id")
    complete = resizing.list_complete_nodes(world, index)
    return any(world.nodes[name].node_id == index.settings[ILM_PIN] for name in complete)


def _request_shrink(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    return create_shrunk_index(world, index, f"shrink-{index.name}")


def create_shrunk_index(world: SimWorld, index: SimIndex, name: str) -> bool:
    """Create the shrunk index without ILM's pin."""
    if name in world.indices:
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


def _check_shrunk_copies(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Wait for the shrunk index. After 12 hours, newer releases delete it, and start the shrink again."""
    shrunk = world.indices.get(f"shrink-{index.name}")
    if shrunk is not None and is_green(world, shrunk):
        return True
    surroundings = world.surroundings
    is_overdue = world.now_s > surroundings.step_times_s[index.name] + _STEP_TIMEOUT_S
    if shrunk is not None and is_overdue and world.nodes[world.elected or ""].version >= _FIRST_WITH_REWINDS:
        world.delete_index(shrunk.name)
        surroundings.steps[index.name] = replace(surroundings.steps[index.name], name="set-single-node-allocation")
    return False


def _swap_indices(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
    """Delete the source. The shrunk index gets its aliases, its name as an alias, and its position in the policy."""
    if (shrunk := world.indices.get(f"shrink-{index.name}")) is None:
        raise StepError(f"the shrunk index of {index.name} is missing")
    if is_in_snapshot(world, index):
        return False
    shrunk.aliases, shrunk.data_stream = {**index.aliases, index.name: {}}, index.data_stream
    steps = world.surroundings.steps
    steps[shrunk.name] = replace(steps[index.name], name="is-shrunken-index")
    world.delete_index(index.name)
    return True


# Force merges


def start_merge(world: SimWorld, index: SimIndex, _parameters: Body) -> bool:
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
        return not start_merge(world, index, parameters)
    if force_merges.list_merging_nodes(world, merge):
        return False
    merge.has_responded = True
    reports_failures = world.nodes[merge.coordinator].version.major >= _FIRST_MAJOR_WITH_MERGE_FAILURES
    if reports_failures and any(part.is_lost for part in merge.parts):
        raise StepError(f"the force merge of {index.name} has failed on a node")
    return True


def _continue(_world: SimWorld, _index: SimIndex, _parameters: Body) -> bool:
    return True


_ILM_STEPS: dict[str, dict[str, Step]] = {
    "allocate": {"allocate": put_filters, "check-allocation": _check_allocation},
    "shrink": {
        "set-single-node-allocation": _pin_by_id,
        ILM_PINNED_STEP: _check_pinned_id,
        "shrink": _request_shrink,
        "shrunk-shards-allocated": _check_shrunk_copies,
        "aliases": _swap_indices,
    },
    "forcemerge": {"forcemerge": _merge, "segment-count": _continue},  # it only logs segments that are left
}
