"""Filtering of newly created indices, so that rules do not report shards that are still starting."""

from dataclasses import replace

from shardlift.model import CopyState, Health, Observation, ObservedIndex
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import AllocationIndex, AllocationState, build_allocation_state

_NEW = "INDEX_CREATED"
_RECENT_S = 60.0
_SETTLED = frozenset({CopyState.STARTED, CopyState.RELOCATING})


def should_observe_again(observation: Observation) -> bool:
    """Return whether the cluster should be observed again because shard copies are starting.

    Cluster health and the shard list come from separate requests, so they can disagree while copies start.
    """
    return bool(observation.health.initializing) or any(
        copy.state is CopyState.INITIALIZING or copy.unassigned_reason == _NEW
        for copy in observation.shards
        if copy.state not in _SETTLED
    )


def exclude_new_indices(before: Observation, now: Observation) -> Observation:
    """Return the observation `now` without its newly created indices.

    An index is excluded if it is absent from the earlier observation, or if it is recent and its shards are still
    starting.
    """
    old = {index.name for index in before.indices} - _find_starting_indices(now)
    indices = tuple(index for index in now.indices if index.name in old)
    shards = tuple(copy for copy in now.shards if copy.index in old)
    states = [copy.state for copy in shards]
    health = replace(
        now.health,
        status=now.health.status if any(state not in _SETTLED for state in states) else Health.GREEN,
        initializing=states.count(CopyState.INITIALIZING),
        unassigned=states.count(CopyState.UNASSIGNED),
    )
    return replace(now, indices=indices, shards=shards, health=health)


def _find_starting_indices(observation: Observation) -> set[str]:
    """Return the recently created indices whose copies can all be allocated but have not all started."""
    unsettled = [copy for copy in observation.shards if copy.state not in _SETTLED]
    names = {copy.index for copy in unsettled} & {
        index.name for index in observation.indices if _is_recent(index, observation)
    }
    names -= {copy.index for copy in unsettled if copy.node is None and copy.unassigned_reason != _NEW}
    if not names or not observation.nodes:
        return set()
    state = build_allocation_state(observation, (), max(node.release for node in observation.nodes))
    selector = NodeSelector(state)
    return {name for name in sorted(names) if _try_allocate_index(state, selector, state.indices[name])}


def _is_recent(index: ObservedIndex, observation: Observation) -> bool:
    created_ms = index.settings.get("index.creation_date", "")
    return created_ms.isdecimal() and abs(observation.at.timestamp() - int(created_ms) / 1000) < _RECENT_S


def _try_allocate_index(state: AllocationState, selector: NodeSelector, index: AllocationIndex) -> bool:
    """Allocate the index's unassigned copies in the model, and return whether all of them found a node."""
    waiting = [copy for group in index.groups for copy in group.copies if copy.node is None]
    for copy in sorted(waiting, key=lambda candidate: not candidate.is_primary):
        if (node := selector.select_node(copy)) is None:
            return False
        state.move_copy(copy, node)
    return True
