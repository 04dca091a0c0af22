"""Detection of harmless unassigned shard copies, such as replicas that are waiting for another upgraded node."""

from collections.abc import Iterable

from shardlift.model import CopyState, Observation, ShardCopy
from shardlift.model.held_canary import HeldCanary
from shardlift.planning.allocation.deciders import awareness, is_eligible_node, node_version, same_shard
from shardlift.planning.allocation.state import AllocationState, ReplicationGroup, build_allocation_state
from shardlift.planning.lifecycle_work import find_pinned_indices, find_starting_copies

_LEFT = "NODE_LEFT"


def find_unexpected_unassigned_copies(
    observation: Observation, held: HeldCanary | None = None
) -> tuple[ShardCopy, ...]:
    """Return the unassigned copies that mixed versions, `auto_expand_replicas` and lifecycle policies do not explain.

    A replica is never allocated to an older node than its primary (NodeVersionAllocationDecider). If the primary is on
    an upgraded node, its replica waits for another suitable upgraded node. An unassigned primary is always returned,
    unless it is new and about to start. A replica that only the `held` canary could take is expected too.
    """
    waiting = tuple(copy for copy in observation.shards if copy.state is CopyState.UNASSIGNED)
    if waiting:
        pinned, starting = find_pinned_indices(observation), find_starting_copies(observation)
        waiting = tuple(copy for copy in waiting if copy not in starting and (copy.primary or copy.index not in pinned))
    releases = {node.release for node in observation.nodes}
    expanding = {index.name for index in observation.indices if index.has_auto_expand_replicas}
    groups = {copy.group for copy in waiting if len(releases) > 1 or copy.index in expanding}
    if not groups or not releases:
        return waiting
    state = build_allocation_state(observation, (), max(releases))
    explained = {
        key
        for key in groups
        if _is_waiting_for_upgrade(state, state.groups[key])
        or _is_auto_expanded_beyond_awareness(state, state.groups[key])
        or (held is not None and _is_waiting_for_canary(state, state.groups[key], held.node))
    }
    return tuple(copy for copy in waiting if copy.primary or copy.group not in explained)


def _is_waiting_for_upgrade(state: AllocationState, group: ReplicationGroup) -> bool:
    """Return whether a replica is unassigned because all suitable nodes run an older version.

    An upgraded node in the wrong zone or tier is not suitable. A node that only lacks capacity still counts as
    suitable, because an operator can fix that.
    """
    replica = next((copy for copy in group.copies if copy.node is None and copy is not group.primary), None)
    if replica is None:
        return False
    free = [node for node in state.nodes.values() if node.holds_data and same_shard(state, replica, node) is None]
    new_enough = [node for node in free if node_version(state, replica, node) is None]
    return len(new_enough) < len(free) and not any(
        is_eligible_node(state, group.index.constraints, node) and awareness(state, replica, node) is None
        for node in new_enough
    )


def _is_waiting_for_canary(state: AllocationState, group: ReplicationGroup, canary: str) -> bool:
    """Return whether no node except the canary suits an unassigned replica."""
    replica = next((copy for copy in group.copies if copy.node is None and copy is not group.primary), None)
    return replica is not None and not any(
        same_shard(state, replica, node) is None
        and is_eligible_node(state, group.index.constraints, node)
        and awareness(state, replica, node) is None
        for name, node in state.nodes.items()
        if name != canary
    )


def _is_auto_expanded_beyond_awareness(state: AllocationState, group: ReplicationGroup) -> bool:
    """Return whether the index has auto-expanded to more copies than allocation awareness allows.

    Auto-expansion counts nodes rather than zones, so OpenSearch's security index is yellow while zones differ in size.
    """
    replica = next((copy for copy in group.copies if copy.node is None), None)
    if replica is None or group.index.auto_expand_bounds is None:
        return False
    free = [node for node in state.nodes.values() if same_shard(state, replica, node) is None]
    suited = [node for node in free if is_eligible_node(state, group.index.constraints, node)]
    return bool(suited) and all(awareness(state, replica, node) is not None for node in suited)


def is_waiting_for_node(copy: ShardCopy) -> bool:
    """Return whether the copy is unassigned because its node is down. Its files are probably still on that node."""
    return copy.node is None and copy.unassigned_reason in {_LEFT, "NODE_RESTARTING"}


def is_replica_awaiting_rejoin(copy: ShardCopy, group: Iterable[ShardCopy]) -> bool:
    """Return whether the copy is a replica whose node has left the cluster and whose primary is started."""
    return (
        not copy.primary
        and copy.unassigned_reason == _LEFT
        and any(other.primary and other.is_serving for other in group)
    )
