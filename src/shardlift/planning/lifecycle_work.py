"""The temporary states that lifecycle policies cause, which delay a task but are no problem of the cluster.

A shrink first pins its index to one node with an allocation filter. Its replicas on other nodes stay there, but the
engine does not allocate them again after a restart. The pin ends when the policy deletes the index. Rollovers, shrinks
and changes of the replica count also create shard copies, which can take hours to start.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from shardlift.model import WRITE_BLOCK, CopyState, Health, Observation, ObservedIndex, ShardCopy
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.lifecycle import ISM_CONFIG_INDEX, is_named_after
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.safety import Shard

ILM_PIN = "index.routing.allocation.require._id"  # SetSingleNodeAllocateStep
ISM_PIN = "index.routing.allocation.require._name"  # AttemptMoveShardsStep
_RESIZE_SOURCE = "index.resize.source.name"


def has_ism_index(observation: Observation) -> bool:
    return any(index.name == ISM_CONFIG_INDEX for index in observation.indices)


def find_managed_indices(observation: Observation) -> frozenset[str]:
    """Return the indices that may have a policy. With ISM, that is any index, because no setting names its policy."""
    is_ism = has_ism_index(observation)
    return frozenset(index.name for index in observation.indices if is_ism or index.settings.get(ILM_POLICY))


def may_ism_set(observation: Observation, index: str, action: str) -> bool:
    """Return whether the index has an ISM policy with this action, or its policy is unknown."""
    actions, hidden = observation.policies.ism_actions, observation.policies.hidden
    return has_ism_index(observation) and (actions is None or index in hidden or action in actions.get(index, ()))


def list_indices_with_ism_replicas(observation: Observation) -> frozenset[str]:
    """Return the indices whose ISM policy is known to set their number of replicas."""
    return frozenset(
        name for name, actions in (observation.policies.ism_actions or {}).items() if "replica_count" in actions
    )


def find_pinned_indices(observation: Observation) -> dict[str, str]:
    """Return the indices that a policy has pinned to one node for a shrink, each with the setting that does so."""
    is_ism = has_ism_index(observation)
    pinned = {index.name: key for index in observation.indices if (key := _find_pin(index, is_ism=is_ism))}
    return {name: key for name, key in observation.delayed_indices.items() if key} | pinned


def _find_pin(index: ObservedIndex, *, is_ism: bool) -> str | None:
    if index.settings.get(ILM_POLICY) and index.settings.get(ILM_PIN):
        return ILM_PIN
    return ISM_PIN if is_ism and index.settings.get(ISM_PIN) and index.settings.get(WRITE_BLOCK) == "true" else None


def find_indices_pinned_at(observation: Observation, nodes: Collection[str]) -> frozenset[str]:
    """Return the pinned indices that have a copy on one of these nodes, or are pinned to it."""
    pinned = find_pinned_indices(observation)
    if not pinned:
        return frozenset()
    selectors = {value for node in observation.nodes if node.name in nodes for value in (node.id, node.name)}
    names = {
        index.name
        for index in observation.indices
        if index.name in pinned and index.settings.get(pinned[index.name]) in selectors
    }
    return frozenset(names | {copy.index for name in nodes for copy in observation.get_node_copies(name)} & {*pinned})


def find_pins_to_old_nodes(observation: Observation) -> frozenset[str]:
    """Return the pinned indices that cannot gather on their node before its upgrade, because a primary is newer."""
    pins = find_pinned_indices(observation)
    nodes = {selector: node for node in observation.nodes for selector in (node.id, node.name)}
    blocked = set()
    for index in observation.indices:
        if index.name not in pins or (target := nodes.get(index.settings.get(pins[index.name], ""))) is None:
            continue
        for shard in range(index.primaries):
            copies = observation.groups.get((index.name, shard), ())
            primary = next((nodes.get(copy.node or "") for copy in copies if copy.primary), None)
            is_missing = all(target.name not in {copy.node, copy.relocating_to} for copy in copies)
            if is_missing and primary is not None and primary.release > target.release:
                blocked.add(index.name)
    return frozenset(blocked)


def find_shrinks_without_room(observation: Observation) -> frozenset[str]:
    """Return the indices that ILM has shrunk, but keeps until a replica of the result starts, which no node can hold.

    That happens while only the node of the new primary is upgraded.
    """
    pinned = [name for name, key in find_pinned_indices(observation).items() if key == ILM_PIN]
    waiting = [
        copy
        for copy in observation.shards
        if copy.node is None and any(other.is_serving for other in observation.groups[copy.group])
    ]
    blocked = set()
    for name in pinned:
        own = [copy for copy in waiting if is_named_after(copy.index, name)]
        if len([*_iter_placements(observation, own)]) < len(own):
            blocked.add(name)
    return frozenset(blocked)


def find_stalled_shrinks(observation: Observation) -> list[str]:
    """Return the indices that ISM has pinned and will never shrink, because they cannot become green again.

    ISM can pin an index just before it becomes idle. Each later restart then leaves a replica unassigned. A
    shrink that has already created its new index, which has the pin too, ends without them.
    """
    pinned = {name for name, key in find_pinned_indices(observation).items() if key == ISM_PIN}
    for index in observation.indices:
        if (pair := {index.name, index.settings.get(_RESIZE_SOURCE, "")}) <= pinned:
            pinned -= pair
    nodes = {index.name: index.settings.get(ISM_PIN) for index in observation.indices if index.name in pinned}
    stalled = set()
    for shard in {copy.group for copy in observation.shards if copy.index in pinned and copy.node is None}:
        copies, node = observation.groups[shard], nodes.get(shard[0])
        has_room = all(node not in {copy.node, copy.relocating_to} for copy in copies)
        if sum(copy.node is None for copy in copies) > has_room:
            stalled.add(shard[0])
    return sorted(stalled)


def is_recovering(observation: Observation) -> bool:
    """Return whether any shard copy is initializing, other than a new copy of a managed index."""
    if not observation.health.initializing:
        return False
    managed = find_managed_indices(observation)
    copies = [copy for copy in observation.shards if copy.state is CopyState.INITIALIZING]
    return not managed or not all(copy.is_new and copy.index in managed for copy in copies)


def find_starting_copies(observation: Observation) -> frozenset[ShardCopy]:
    """Return the new shard copies of managed indices that will start by themselves.

    An unassigned copy counts only if a node can hold it, and if it has a reason to wait: its primary is starting, or
    other recoveries may be using all slots.
    """
    return frozenset(copy for copy, _ in _iter_starting_copies(observation))


def _iter_starting_copies(observation: Observation) -> Iterator[tuple[ShardCopy, str]]:
    new = [copy for copy in observation.shards if copy.is_new]
    managed = find_managed_indices(observation) if new else frozenset()
    new = [copy for copy in new if copy.index in managed]
    yield from ((copy, copy.node) for copy in new if copy.node is not None)
    if any(copy.state in {CopyState.INITIALIZING, CopyState.RELOCATING} for copy in observation.shards if new):
        yield from _iter_placements(observation, [copy for copy in new if copy.node is None])


def _iter_placements(observation: Observation, copies: Collection[ShardCopy]) -> Iterator[tuple[ShardCopy, str]]:
    """Allocate unassigned copies in the model, and yield those of each shard whose copies all find a node."""
    if not copies or not observation.nodes:
        return
    state = build_allocation_state(observation, (), max(node.release for node in observation.nodes))
    selector = NodeSelector(state)
    by_shard: dict[Shard, list[ShardCopy]] = {}
    for copy in sorted(copies, key=lambda copy: not copy.primary):
        by_shard.setdefault(copy.group, []).append(copy)
    for shard, observed in by_shard.items():
        if shard not in state.groups:
            continue
        waiting = [copy for copy in state.groups[shard].copies if copy.node is None]
        nodes = []
        for modeled in sorted(waiting, key=lambda copy: not copy.is_primary):
            if (node := selector.select_node(modeled)) is not None:
                state.move_copy(modeled, node)
                modeled.started = True
                nodes.append(node.name)
        if len(nodes) == len(waiting):
            yield from zip(observed, nodes, strict=False)


def anticipate_lifecycle_work(observation: Observation) -> Observation:
    """Return the cluster as it will be without its pins, and once its new shard copies have started.

    The check plans for that state, because the task waits for it where it must. `delayed_indices` names what differs.
    """
    pinned = find_pinned_indices(observation)
    if observation.health.status is Health.RED or not (pinned or any(copy.is_new for copy in observation.shards)):
        return observation
    unpinned = replace(observation, indices=tuple(_remove_pin(index, pinned) for index in observation.indices))
    starting = [(copy, node) for copy, node in _iter_starting_copies(observation) if copy.index not in pinned]
    unsettled = [copy for copy in observation.shards if copy.index in pinned and not copy.is_serving]
    starting += [(copy, copy.node) for copy in unsettled if copy.node is not None]
    starting += _iter_placements(unpinned, [copy for copy in unsettled if copy.node is None and not copy.primary])
    shards = _start_copies(observation.shards, starting)
    states = Counter(copy.state for copy in shards)
    initializing, unassigned = states[CopyState.INITIALIZING], states[CopyState.UNASSIGNED]
    status = observation.health.status if initializing or unassigned else Health.GREEN
    return replace(
        unpinned,
        shards=shards,
        health=replace(observation.health, status=status, initializing=initializing, unassigned=unassigned),
        delayed_indices={**dict.fromkeys((copy.index for copy, _ in starting), ""), **pinned},
    )


def _remove_pin(index: ObservedIndex, pinned: Mapping[str, str]) -> ObservedIndex:
    if index.name not in pinned:
        return index
    return replace(index, settings={key: value for key, value in index.settings.items() if key != pinned[index.name]})


def _start_copies(shards: tuple[ShardCopy, ...], starting: list[tuple[ShardCopy, str]]) -> tuple[ShardCopy, ...]:
    nodes: dict[ShardCopy, list[str]] = {}
    for copy, node in starting:
        nodes.setdefault(copy, []).append(node)
    return tuple(
        replace(copy, state=CopyState.STARTED, node=nodes[copy].pop(), unassigned_reason=None, is_new=False)
        if not copy.is_serving and nodes.get(copy)
        else copy
        for copy in shards
    )
