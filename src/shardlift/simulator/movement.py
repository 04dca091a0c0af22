"""Allocation, relocation, recovery and promotion of shard copies.

A peer recovery reads from the primary. Each node sends or receives at `indices.recovery.max_bytes_per_sec`, shared
among its recoveries. If the target already has the shard's data, it receives only the missing operations.

Two additional delays were measured on three real nodes with up to 205 copies each (docs/dev/performance.md). First,
source and target must receive the cluster state, which takes the same time for any number of copies. Then each copy has
a fixed, sequential overhead.
"""

from collections import Counter
from collections.abc import Callable, Sequence

from shardlift.model import AWARENESS_ATTRIBUTES, REBALANCE, CopyState
from shardlift.model import Move as Wish
from shardlift.model.values.numbers import parse_duration
from shardlift.simulator.deciders import (
    can_allocate,
    find_reasons_to_move,
    is_copy_blocked,
    is_node_blocked,
    iter_nodes_to_evacuate,
)
from shardlift.simulator.entities import (
    INITIAL_RECOVERY,
    ShardData,
    ShardId,
    SimIndex,
    SimNode,
    SimShardCopy,
    SimShardRecovery,
    TransferRates,
)
from shardlift.simulator.settings import get_index_filters
from shardlift.simulator.state import SimClusterState

# Publishing and applying two cluster states: the one that assigns the copy, and the one that starts it.
_ASSIGNMENT_DELAY_S = 0.55
# The master applies a cluster state after all others. If it is the source, the target's first request comes too early,
# and the source waits (OpenSearch waitForAssignmentPropagate; Elasticsearch half as long).
_MASTER_APPLY_DELAY_S = 1.0
_COPY_OVERHEAD_S = 0.024
_LOCAL_RECOVERY_S = 4.0  # an estimate: a shrink links the files of its source
_EPSILON_S = 1e-6
_REPLAY_BYTES = 4096
_DELAYED_TIMEOUT_S = 60.0
_CONCURRENT_REBALANCES = 2
_IMBALANCE_MIN = 2


def reroute(cluster: SimClusterState) -> None:
    """Start the recoveries and relocations that the settings require and the deciders allow."""
    if cluster.elected is None or cluster.recovers_at_s is not None:
        return
    _auto_expand_replicas(cluster)
    for copy in cluster.routing.list_unassigned():
        if copy.primary:
            _assign_primary(cluster, copy)
    replicas = [copy for copy in cluster.routing.list_unassigned() if not copy.primary]
    holders = _find_nodes_with_data(cluster) if replicas else {}
    for copy in replicas:
        _assign_replica(cluster, copy, holders.get(copy.group, ()))
    for copy in find_relocation_candidates(cluster):
        if copy.state is CopyState.STARTED and find_reasons_to_move(cluster, copy):
            _allocate_to_best_node(cluster, copy)
    _rebalance(cluster)
    _schedule_transfer_event(cluster)


def find_relocation_candidates(cluster: SimClusterState) -> list[SimShardCopy]:
    """Return the shard copies that may have to leave their nodes, in routing table order.

    These are the copies on excluded or full nodes, and those of indices with filters. All copies are returned if
    allocation awareness is enabled, or if the low watermark is above the high one.
    """
    rules = cluster.effective_settings
    if rules.low_percent > rules.high_percent or rules.get(AWARENESS_ATTRIBUTES):
        return [*cluster.copies]
    candidates = {
        copy for node in iter_nodes_to_evacuate(cluster) for copy in cluster.routing.get_allocated_copies(node.name)
    }
    for index in cluster.indices.values():
        if get_index_filters(index):
            for shard in range(index.primaries):
                candidates.update(cluster.get_shard_copies((index.name, shard)))
    return sorted(candidates, key=lambda copy: copy.number)


def handle_node_left(cluster: SimClusterState, node: SimNode) -> None:
    """Unassign a departed node's shard copies, promote replicas of its primaries, and cancel its recoveries."""
    for move in [
        recovery for recovery in cluster.moves if node.name in (recovery.source, recovery.target, recovery.copy.node)
    ]:
        _cancel_recovery(cluster, move)
    for copy in cluster.list_node_copies(node.name):
        cluster.routing.put(copy, CopyState.UNASSIGNED, reason="NODE_LEFT")
        copy.delayed_until_s = cluster.now_s + _get_allocation_delay_s(cluster, copy)
        cluster.schedule_event(_get_allocation_delay_s(cluster, copy), "reroute")
    for copy in cluster.routing.list_unassigned():
        if copy.primary:
            _promote_replica(cluster, copy)


def handle_node_joined(cluster: SimClusterState, node: SimNode) -> None:
    """Remove the data of deleted indices from a joining node's disk."""
    for group in [group for group in node.disk if group not in cluster.shards]:
        del node.disk[group]


def _handle_reroute(cluster: SimClusterState) -> str:
    reroute(cluster)
    return ""


def _get_allocation_delay_s(cluster: SimClusterState, copy: SimShardCopy) -> float:
    text = cluster.indices[copy.index].settings.get("index.unassigned.node_left.delayed_timeout", "")
    return parse_duration(text) if text else _DELAYED_TIMEOUT_S


def _promote_replica(cluster: SimClusterState, lost: SimShardCopy) -> None:
    """Promote a started replica to primary. The lost primary becomes an unassigned replica.

    Like the engines (RoutingNodes), this chooses the replica on the node with the newest version, or with the oldest
    version if the index uses segment replication.
    """
    eligible = [copy for copy in cluster.get_shard_copies(lost.group) if copy.is_active and not copy.primary]
    if not eligible:
        return
    segments = cluster.indices[lost.index].settings.get("index.replication.type") == "SEGMENT"
    ranked = sorted(eligible, key=lambda copy: (cluster.nodes[copy.node or ""].release, copy.node or ""))
    chosen = ranked[0 if segments else -1]
    cluster.routing.promote(chosen, lost)
    for move in [
        recovery for recovery in cluster.moves if recovery.copy.group == lost.group and recovery.copy is not chosen
    ]:
        _cancel_recovery(cluster, move)


def place_new_primary(cluster: SimClusterState, copy: SimShardCopy) -> bool:
    """Allocate and start the first copy of a shard. Return False if no node can accept it."""
    target = _find_best_node(cluster, copy)
    if target is not None:
        copy.aid = cluster.allocate_sequence_number()
        cluster.routing.put(copy, CopyState.STARTED, target.name)
        cluster.shards[copy.group].in_sync.add(copy.aid)
        target.mark_data_modified()
    return target is not None


def _assign_primary(cluster: SimClusterState, copy: SimShardCopy) -> None:
    shard = cluster.shards[copy.group]
    if not shard.in_sync and INITIAL_RECOVERY in cluster.indices[copy.index].settings:
        _start_local_recovery(cluster, copy)
        return
    if copy.reason == "INDEX_CREATED":
        place_new_primary(cluster, copy)
        return
    for node in cluster.nodes.values():
        data = node.disk.get(copy.group)
        if node.up and data is not None and data.aid in shard.in_sync:
            copy.aid, copy.documents = data.aid, data.documents
            cluster.routing.put(copy, CopyState.STARTED, node.name)
            del node.disk[copy.group]
            node.mark_data_modified()
            return


def _start_local_recovery(cluster: SimClusterState, copy: SimShardCopy) -> None:
    """Start to build the primary of a shrunk index from the copies of its source."""
    if (target := _find_best_node(cluster, copy)) is not None:
        copy.aid = cluster.allocate_sequence_number()
        cluster.routing.put(copy, CopyState.INITIALIZING, target.name)
        cluster.schedule_event(_LOCAL_RECOVERY_S, "shrunk", copy.index, copy.aid)
        target.mark_data_modified()


def _find_nodes_with_data(cluster: SimClusterState) -> dict[ShardId, list[SimNode]]:
    """Map each shard to the nodes that have its data on disk but are not serving it."""
    nodes_by_shard: dict[ShardId, list[SimNode]] = {}
    for node in cluster.nodes.values():
        for group in node.disk if node.up else ():
            nodes_by_shard.setdefault(group, []).append(node)
    return nodes_by_shard


def _assign_replica(cluster: SimClusterState, copy: SimShardCopy, holders: Sequence[SimNode]) -> None:
    for node in holders:
        # Another copy of the shard may have just claimed the data.
        if copy.group in node.disk and can_allocate(cluster, copy, node):
            _start_recovery(cluster, copy, node)
            return
    if copy.delayed_until_s <= cluster.now_s:
        _allocate_to_best_node(cluster, copy)


def start_manual_move(cluster: SimClusterState, move: Wish) -> None:
    """Start an explicitly requested shard relocation, ignoring the concurrent recovery limits."""
    copy = next(
        candidate for candidate in cluster.get_shard_copies((move.index, move.shard)) if candidate.node == move.source
    )
    _start_recovery(cluster, copy, cluster.nodes[move.target])
    _schedule_transfer_event(cluster)


def cancel_recoveries(cluster: SimClusterState, moves: Sequence[Wish]) -> None:
    """Cancel whatever recovery of each shard is running on the target node."""
    wanted = {(move.group, move.target) for move in moves}
    for recovery in [*cluster.moves]:
        if (recovery.copy.group, recovery.target) in wanted:
            _cancel_recovery(cluster, recovery)
    reroute(cluster)


def _allocate_to_best_node(cluster: SimClusterState, copy: SimShardCopy) -> None:
    target = _find_best_node(cluster, copy)
    if target is not None:
        _start_recovery(cluster, copy, target)


def _find_best_node(cluster: SimClusterState, copy: SimShardCopy) -> SimNode | None:
    """Return the eligible node with the fewest shard copies, or None if there is none."""
    if is_copy_blocked(cluster, copy):
        return None
    free = [node for node in cluster.nodes.values() if node.up and node.name != copy.node]
    eligible = [node for node in free if can_allocate(cluster, copy, node)]
    return min(eligible, key=lambda node: (cluster.get_node_usage(node.name).copies, node.name), default=None)


def _start_recovery(cluster: SimClusterState, copy: SimShardCopy, target: SimNode) -> None:
    primary = cluster.find_primary(copy.group)
    assert primary is not None, "the decider replica_after_primary_active requires it"
    target.mark_data_modified()
    data = target.disk.get(copy.group)
    if data is not None and not data.leased:
        data = None
    size = cluster.indices[copy.index].copy_bytes if data is None else _REPLAY_BYTES
    if copy.state is CopyState.STARTED:
        cluster.routing.put(copy, CopyState.RELOCATING, copy.node, target.name)
    else:
        cluster.routing.put(copy, CopyState.INITIALIZING, target.name)
        copy.aid = cluster.allocate_sequence_number() if data is None else data.aid
        copy.documents = 0 if data is None else data.documents
        target.disk.pop(copy.group, None)
    cluster.moves.append(
        SimShardRecovery(
            copy=copy,
            source=primary.node or "",
            target=target.name,
            total_bytes=size,
            left_bytes=size + cluster.effective_settings.recovery_rate * _COPY_OVERHEAD_S,
            started_at_ms=cluster.to_wall_time_ms(cluster.now_s),
            replay=data is not None,
            known_s=_compute_transfer_start_s(cluster, primary.node, target),
        )
    )


def _compute_transfer_start_s(cluster: SimClusterState, source: str | None, target: SimNode) -> float:
    """Return the simulated time at which a recovery that starts now receives its first bytes."""
    late = target.cold and source == cluster.elected
    return cluster.now_s + _ASSIGNMENT_DELAY_S + (_MASTER_APPLY_DELAY_S if late else 0.0)


def get_received_bytes(cluster: SimClusterState, move: SimShardRecovery) -> int:
    """Return the number of bytes that a recovery has transferred so far."""
    if move.done:
        return move.total_bytes
    flow = cluster.flow
    sent = 0.0 if flow is None else flow.rates.get(move, 0.0) * (cluster.now_s - flow.since_s)
    return int(min(max(move.total_bytes - move.left_bytes + sent, 0.0), move.total_bytes))


def _compute_transfer_rates(cluster: SimClusterState) -> TransferRates:
    node_rate = cluster.effective_settings.recovery_rate
    active = [move for move in cluster.moves if move.known_s <= cluster.now_s + _EPSILON_S]
    sources = Counter(move.source for move in active)
    targets = Counter(move.target for move in active)
    rates = {}
    for move in active:
        busiest = max(sources[move.source], targets[move.target])
        slowest = max(cluster.nodes[name].slowness for name in (move.source, move.target))
        rates[move] = node_rate / busiest / slowest
    return TransferRates(cluster.now_s, rates)


def _schedule_transfer_event(cluster: SimClusterState) -> None:
    """Update the remaining bytes of all recoveries, and schedule an event for the next one to start or finish."""
    flow = cluster.flow
    if flow is not None:
        for move in cluster.moves:
            move.left_bytes -= flow.rates.get(move, 0.0) * (cluster.now_s - flow.since_s)
    cluster.flow = flow = _compute_transfer_rates(cluster)
    if not cluster.moves:
        return
    cluster.flow_number = cluster.allocate_sequence_number()  # Invalidates previously scheduled events.
    ends = [max(move.left_bytes, 0.0) / rate for move, rate in flow.rates.items()]
    begins = [move.known_s - cluster.now_s for move in cluster.moves if move not in flow.rates]
    cluster.schedule_event(min(ends + begins), "flowed", cluster.flow_number)


def _handle_transfer_event(cluster: SimClusterState, number: int) -> str:
    if number != cluster.flow_number or cluster.flow is None:
        return ""
    for move in cluster.moves:
        move.left_bytes -= cluster.flow.rates.get(move, 0.0) * (cluster.now_s - cluster.flow.since_s)
    cluster.flow.since_s = cluster.now_s
    done = [move for move in cluster.moves if move.left_bytes <= 1]
    lines = [_finish_recovery(cluster, move) for move in done if move in cluster.moves]
    reroute(cluster)
    return "; ".join(lines)


def _finish_recovery(cluster: SimClusterState, move: SimShardRecovery) -> str:
    copy = move.copy
    cluster.moves.remove(move)
    move.done = True
    cluster.nodes[move.target].cold = False
    cluster.recovered.append(move)
    shard = cluster.shards[copy.group]
    primary = cluster.find_primary(copy.group)
    if copy.state is CopyState.RELOCATING:
        source = copy.node or ""
        cluster.nodes[source].disk.pop(copy.group, None)
        old = copy.aid
        copy.aid = cluster.allocate_sequence_number()
        cluster.routing.put(copy, CopyState.STARTED, move.target)
        if primary is not None and not copy.primary:
            copy.documents = primary.documents
        shard.in_sync = {*(allocation_id for allocation_id in shard.in_sync if allocation_id != old), copy.aid}
        if copy.primary:
            # After a primary has moved, the recoveries of its replicas start again.
            for other in [recovery for recovery in cluster.moves if recovery.copy.group == copy.group]:
                other.left_bytes, other.source = float(other.total_bytes), move.target
                other.known_s = cluster.now_s + _ASSIGNMENT_DELAY_S
        return f"{copy.label} moved {source} -> {move.target}"
    cluster.routing.put(copy, CopyState.STARTED, copy.node)
    copy.documents = primary.documents if primary is not None else 0
    shard.in_sync.add(copy.aid)
    return f"{copy.label} started on {move.target}"


def _cancel_recovery(cluster: SimClusterState, move: SimShardRecovery) -> None:
    cluster.moves.remove(move)
    copy = move.copy
    if copy.state is CopyState.RELOCATING:
        cluster.routing.put(copy, CopyState.STARTED, copy.node)
    elif copy.state is CopyState.INITIALIZING:
        if move.replay:
            cluster.nodes[move.target].disk[copy.group] = ShardData(copy.aid, copy.documents)
        cluster.routing.put(copy, CopyState.UNASSIGNED, reason="ALLOCATION_FAILED")


def _auto_expand_replicas(cluster: SimClusterState) -> None:
    """Adjust the replica count of indices that use `auto_expand_replicas`.

    Within the setting's bounds, each data node that is not excluded gets one copy of each shard.
    """
    for index in cluster.indices.values():
        if not index.has_auto_expand_replicas:
            continue
        eligible = [
            node for node in cluster.nodes.values() if node.up and node.is_data_node and not _is_excluded(cluster, node)
        ]
        low, _, high = index.settings["index.auto_expand_replicas"].partition("-")
        wanted = max(min(len(eligible) - 1, int(high) if high.isdecimal() else len(eligible)), int(low))
        if wanted != index.replicas:
            set_replicas(cluster, index, wanted, frozenset(node.name for node in eligible))


def set_replicas(
    cluster: SimClusterState, index: SimIndex, replicas: int, eligible: frozenset[str] = frozenset()
) -> None:
    """Set an index's replica count.

    New replicas start unassigned. When the count is reduced, replicas on nodes that are not in `eligible` are removed
    first.
    """
    for shard in range(index.primaries):
        _resize_shard_group(cluster, index.name, shard, replicas + 1, eligible)
    index.replicas = replicas
    cluster.rebuild_routing_table()


def _is_excluded(cluster: SimClusterState, node: SimNode) -> bool:
    ids, names = (
        cluster.effective_settings.get(f"cluster.routing.allocation.exclude.{attribute}")
        for attribute in ("_id", "_name")
    )
    return node.node_id in ids.split(",") or node.name in names.split(",")


def _resize_shard_group(
    cluster: SimClusterState, index: str, shard: int, wanted: int, eligible: frozenset[str]
) -> None:
    copies = cluster.get_shard_copies((index, shard))
    while len(copies) > wanted:
        replicas = [copy for copy in copies if not copy.primary]
        removed = min(replicas, key=lambda copy: (copy.node is not None, copy.node in eligible, copy.node or ""))
        for move in [recovery for recovery in cluster.moves if recovery.copy is removed]:
            cluster.moves.remove(move)
        copies.remove(removed)
        cluster.copies.remove(removed)
    for _ in range(wanted - len(copies)):
        cluster.copies.append(
            SimShardCopy(index, shard, primary=False, state=CopyState.UNASSIGNED, node=None, reason="REPLICA_ADDED")
        )


def _rebalance(cluster: SimClusterState) -> None:
    """Balance the number of copies on the nodes, two moves at a time, once all copies are assigned."""
    kinds = cluster.get_setting(REBALANCE) or "all"
    count = cluster.routing.count
    if kinds == "none" or count(CopyState.UNASSIGNED) or count(CopyState.INITIALIZING):
        return
    limit = int(
        cluster.get_setting("cluster.routing.allocation.cluster_concurrent_rebalance") or _CONCURRENT_REBALANCES
    )
    while count(CopyState.RELOCATING) < limit:
        nodes = [node for node in cluster.nodes.values() if node.up and node.is_data_node]
        load = {node.name: cluster.get_node_usage(node.name).copies for node in nodes}
        chosen = _find_rebalancing_move(cluster, kinds, nodes, load)
        if chosen is None:
            return
        _start_recovery(cluster, *chosen)


def _find_rebalancing_move(
    cluster: SimClusterState, kinds: str, nodes: list[SimNode], load: dict[str, int]
) -> tuple[SimShardCopy, SimNode] | None:
    heaviest = sorted(nodes, key=lambda node: (-load[node.name], node.name))
    for light in sorted(nodes, key=lambda node: (load[node.name], node.name)):
        if load[heaviest[0].name] - load[light.name] < _IMBALANCE_MIN:
            break
        if is_node_blocked(cluster, light):
            continue
        for heavy in heaviest:
            if load[heavy.name] - load[light.name] < _IMBALANCE_MIN:
                break
            for copy in cluster.list_node_copies(heavy.name):
                fits = kinds in ("all", "primaries" if copy.primary else "replicas")
                if fits and copy.state is CopyState.STARTED and can_allocate(cluster, copy, light):
                    return copy, light
    return None


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"reroute": _handle_reroute, "flowed": _handle_transfer_event}
