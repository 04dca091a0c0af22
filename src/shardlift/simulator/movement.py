"""Allocation, relocation, recovery and promotion of shard copies.

A peer recovery reads from the primary. Each node sends or receives at `indices.recovery.max_bytes_per_sec`, shared
among its recoveries. If the target already has the shard's data, it receives only the missing operations.

Two additional delays were measured on three real nodes with up to 205 copies each (docs/benchmarks.md). First, source
and target must receive the cluster state, which takes the same time for any number of copies. Then each copy has a
fixed, sequential overhead.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence

from shardlift.model import AWARE_OF, REBALANCE, CopyState
from shardlift.model import Move as Wish
from shardlift.model.values.numbers import duration
from shardlift.simulator.deciders import allowed, immovable, may_remain, takes_none, unsuitable
from shardlift.simulator.parts import Copy, Data, Flow, Group, Move, SimIndex, SimNode
from shardlift.simulator.settings import own_filters
from shardlift.simulator.state import ClusterState

# Publishing and applying two cluster states: the one that assigns the copy, and the one that starts it.
_ASSIGNED_S = 0.55
# The master applies a cluster state after all others. If it is the source, the target's first request comes too early,
# and the source waits (OpenSearch waitForAssignmentPropagate; Elasticsearch half as long).
_MASTER_APPLIES_S = 1.0
_OPENED_S = 0.024
_MOMENT_S = 1e-6
_REPLAY_BYTES = 4096
_DELAYED_S = 60.0
_REBALANCES = 2
_UNEVEN = 2


def reroute(cluster: ClusterState) -> None:
    """Start the recoveries and relocations that the settings require and the deciders allow."""
    if cluster.elected is None or cluster.recovers_at_s is not None:
        return
    _expand(cluster)
    for copy in cluster.routing.unassigned():
        if copy.primary:
            _assign_primary(cluster, copy)
    replicas = [copy for copy in cluster.routing.unassigned() if not copy.primary]
    holders = _holders(cluster) if replicas else {}
    for copy in replicas:
        _assign_replica(cluster, copy, holders.get(copy.group, ()))
    for copy in maybe_unwanted(cluster):
        if copy.state is CopyState.STARTED and may_remain(cluster, copy):
            _begin_on_best_node(cluster, copy)
    _rebalance(cluster)
    _plan_next(cluster)


def maybe_unwanted(cluster: ClusterState) -> list[Copy]:
    """Return the shard copies that may have to leave their nodes, in routing table order.

    These are the copies on excluded or full nodes, and those of indices with filters. All copies are returned if
    allocation awareness is enabled, or if the low watermark is above the high one.
    """
    rules = cluster.in_force
    if rules.low_percent > rules.high_percent or rules.value(AWARE_OF):
        return [*cluster.copies]
    found = {copy for node in unsuitable(cluster) for copy in cluster.routing.placed(node.name)}
    for index in cluster.indices.values():
        if own_filters(index):
            for shard in range(index.primaries):
                found.update(cluster.group((index.name, shard)))
    return sorted(found, key=lambda copy: copy.number)


def node_left(cluster: ClusterState, node: SimNode) -> None:
    """Unassign a departed node's shard copies, promote replicas of its primaries, and cancel its recoveries."""
    for move in [one for one in cluster.moves if node.name in (one.source, one.target, one.copy.node)]:
        _cancel(cluster, move)
    for copy in cluster.copies_on(node.name):
        cluster.routing.put(copy, CopyState.UNASSIGNED, reason="NODE_LEFT")
        copy.delayed_until_s = cluster.now_s + _delay_s(cluster, copy)
        cluster.later(_delay_s(cluster, copy), "reroute")
    for copy in cluster.routing.unassigned():
        if copy.primary:
            _promote(cluster, copy)


def node_joined(cluster: ClusterState, node: SimNode) -> None:
    """Remove the data of deleted indices from a joining node's disk."""
    for group in [group for group in node.disk if group not in cluster.shards]:
        del node.disk[group]


def _again(cluster: ClusterState) -> str:
    reroute(cluster)
    return ""


def _delay_s(cluster: ClusterState, copy: Copy) -> float:
    text = cluster.indices[copy.index].settings.get("index.unassigned.node_left.delayed_timeout", "")
    return duration(text) if text else _DELAYED_S


def _promote(cluster: ClusterState, lost: Copy) -> None:
    """Make a started replica the primary. The lost copy becomes an unassigned replica.

    The engines choose the replica on the newest node. With segment replication, they choose the oldest (RoutingNodes).
    """
    able = [copy for copy in cluster.group(lost.group) if copy.serving and not copy.primary]
    if not able:
        return
    segments = cluster.indices[lost.index].settings.get("index.replication.type") == "SEGMENT"
    ranked = sorted(able, key=lambda copy: (cluster.nodes[copy.node or ""].release, copy.node or ""))
    chosen = ranked[0 if segments else -1]
    cluster.routing.promote(chosen, lost)
    for move in [one for one in cluster.moves if one.copy.group == lost.group and one.copy is not chosen]:
        _cancel(cluster, move)


def place_new_primary(cluster: ClusterState, copy: Copy) -> bool:
    """Allocate and start the first copy of a shard. Return False if no node can accept it."""
    target = _best(cluster, copy)
    if target is not None:
        copy.aid = cluster.new_number()
        cluster.routing.put(copy, CopyState.STARTED, target.name)
        cluster.shards[copy.group].in_sync.add(copy.aid)
        target.opens_copy()
    return target is not None


def _assign_primary(cluster: ClusterState, copy: Copy) -> None:
    shard = cluster.shards[copy.group]
    if copy.reason == "INDEX_CREATED":
        place_new_primary(cluster, copy)
        return
    for node in cluster.nodes.values():
        data = node.disk.get(copy.group)
        if node.up and data is not None and data.aid in shard.in_sync:
            copy.aid, copy.documents = data.aid, data.documents
            cluster.routing.put(copy, CopyState.STARTED, node.name)
            del node.disk[copy.group]
            node.opens_copy()
            return


def _holders(cluster: ClusterState) -> dict[Group, list[SimNode]]:
    """Return, by shard, the nodes that have its data on disk but do not serve it."""
    found: dict[Group, list[SimNode]] = {}
    for node in cluster.nodes.values():
        for group in node.disk if node.up else ():
            found.setdefault(group, []).append(node)
    return found


def _assign_replica(cluster: ClusterState, copy: Copy, holders: Sequence[SimNode]) -> None:
    for node in holders:
        # Another copy of the shard may have just claimed the data.
        if copy.group in node.disk and allowed(cluster, copy, node):
            _begin(cluster, copy, node)
            return
    if copy.delayed_until_s <= cluster.now_s:
        _begin_on_best_node(cluster, copy)


def begin_move(cluster: ClusterState, wish: Wish) -> None:
    """Start an explicitly requested shard relocation, ignoring the concurrent recovery limits."""
    copy = next(one for one in cluster.group((wish.index, wish.shard)) if one.node == wish.source)
    _begin(cluster, copy, cluster.nodes[wish.target])
    _plan_next(cluster)


def _begin_on_best_node(cluster: ClusterState, copy: Copy) -> None:
    target = _best(cluster, copy)
    if target is not None:
        _begin(cluster, copy, target)


def _best(cluster: ClusterState, copy: Copy) -> SimNode | None:
    """Return the eligible node with the fewest shard copies, or None if there is none."""
    if immovable(cluster, copy):
        return None
    free = [node for node in cluster.nodes.values() if node.up and node.name != copy.node]
    able = [node for node in free if allowed(cluster, copy, node)]
    return min(able, key=lambda node: (cluster.tallied(node.name).copies, node.name), default=None)


def _begin(cluster: ClusterState, copy: Copy, target: SimNode) -> None:
    primary = cluster.primary(copy.group)
    assert primary is not None, "the decider replica_after_primary_active requires it"
    target.opens_copy()
    data = target.disk.get(copy.group)
    if data is not None and not data.leased:
        data = None
    size = cluster.indices[copy.index].copy_bytes if data is None else _REPLAY_BYTES
    if copy.state is CopyState.STARTED:
        cluster.routing.put(copy, CopyState.RELOCATING, copy.node, target.name)
    else:
        cluster.routing.put(copy, CopyState.INITIALIZING, target.name)
        copy.aid = cluster.new_number() if data is None else data.aid
        copy.documents = 0 if data is None else data.documents
        target.disk.pop(copy.group, None)
    cluster.moves.append(
        Move(
            copy=copy,
            source=primary.node or "",
            target=target.name,
            total_bytes=size,
            left_bytes=size + cluster.in_force.recovery_rate * _OPENED_S,
            started_at_ms=cluster.wall_ms(cluster.now_s),
            replay=data is not None,
            known_s=_known_s(cluster, primary.node, target),
        )
    )


def _known_s(cluster: ClusterState, source: str | None, target: SimNode) -> float:
    """Return the simulated time at which a recovery that starts now receives its first bytes."""
    late = target.cold and source == cluster.elected
    return cluster.now_s + _ASSIGNED_S + (_MASTER_APPLIES_S if late else 0.0)


def received_bytes(cluster: ClusterState, move: Move) -> int:
    """Return the number of bytes that a recovery has transferred so far."""
    if move.done:
        return move.total_bytes
    flow = cluster.flow
    sent = 0.0 if flow is None else flow.rates.get(move, 0.0) * (cluster.now_s - flow.since_s)
    return int(min(max(move.total_bytes - move.left_bytes + sent, 0.0), move.total_bytes))


def _flow(cluster: ClusterState) -> Flow:
    whole = cluster.in_force.recovery_rate
    flowing = [move for move in cluster.moves if move.known_s <= cluster.now_s + _MOMENT_S]
    sources = Counter(move.source for move in flowing)
    targets = Counter(move.target for move in flowing)
    rates = {}
    for move in flowing:
        busiest = max(sources[move.source], targets[move.target])
        slowest = max(cluster.nodes[name].slowness for name in (move.source, move.target))
        rates[move] = whole / busiest / slowest
    return Flow(cluster.now_s, rates)


def _plan_next(cluster: ClusterState) -> None:
    """Update the remaining bytes of all recoveries, and schedule an event for the next one to start or finish."""
    flow = cluster.flow
    if flow is not None:
        for move in cluster.moves:
            move.left_bytes -= flow.rates.get(move, 0.0) * (cluster.now_s - flow.since_s)
    cluster.flow = flow = _flow(cluster)
    if not cluster.moves:
        return
    cluster.flow_number = cluster.new_number()  # Invalidates previously scheduled events.
    ends = [max(move.left_bytes, 0.0) / rate for move, rate in flow.rates.items()]
    begins = [move.known_s - cluster.now_s for move in cluster.moves if move not in flow.rates]
    cluster.later(min(ends + begins), "flowed", cluster.flow_number)


def _flowed(cluster: ClusterState, number: int) -> str:
    if number != cluster.flow_number or cluster.flow is None:
        return ""
    for move in cluster.moves:
        move.left_bytes -= cluster.flow.rates.get(move, 0.0) * (cluster.now_s - cluster.flow.since_s)
    cluster.flow.since_s = cluster.now_s
    done = [move for move in cluster.moves if move.left_bytes <= 1]
    lines = [_finish(cluster, move) for move in done if move in cluster.moves]
    reroute(cluster)
    return "; ".join(lines)


def _finish(cluster: ClusterState, move: Move) -> str:
    copy = move.copy
    cluster.moves.remove(move)
    move.done = True
    cluster.nodes[move.target].cold = False
    cluster.recovered.append(move)
    shard = cluster.shards[copy.group]
    primary = cluster.primary(copy.group)
    if copy.state is CopyState.RELOCATING:
        source = copy.node or ""
        cluster.nodes[source].disk.pop(copy.group, None)
        old = copy.aid
        copy.aid = cluster.new_number()
        cluster.routing.put(copy, CopyState.STARTED, move.target)
        if primary is not None and not copy.primary:
            copy.documents = primary.documents
        shard.in_sync = {*(one for one in shard.in_sync if one != old), copy.aid}
        if copy.primary:
            # After a primary has moved, the recoveries of its replicas start again.
            for other in [one for one in cluster.moves if one.copy.group == copy.group]:
                other.left_bytes, other.source = float(other.total_bytes), move.target
                other.known_s = cluster.now_s + _ASSIGNED_S
        return f"{copy.label} moved {source} -> {move.target}"
    cluster.routing.put(copy, CopyState.STARTED, copy.node)
    copy.documents = primary.documents if primary is not None else 0
    shard.in_sync.add(copy.aid)
    return f"{copy.label} started on {move.target}"


def _cancel(cluster: ClusterState, move: Move) -> None:
    cluster.moves.remove(move)
    copy = move.copy
    if copy.state is CopyState.RELOCATING:
        cluster.routing.put(copy, CopyState.STARTED, copy.node)
    elif copy.state is CopyState.INITIALIZING:
        if move.replay:
            cluster.nodes[move.target].disk[copy.group] = Data(copy.aid, copy.documents)
        cluster.routing.put(copy, CopyState.UNASSIGNED, reason="ALLOCATION_FAILED")


def _expand(cluster: ClusterState) -> None:
    """Apply `auto_expand_replicas` 0-all: one copy for each data node that the filters allow."""
    for index in cluster.indices.values():
        if not index.expands:
            continue
        able = [node for node in cluster.nodes.values() if node.up and node.holds_data and not _filtered(cluster, node)]
        wanted = max(len(able) - 1, 0)
        if wanted != index.replicas:
            set_replicas(cluster, index, wanted, frozenset(node.name for node in able))


def set_replicas(cluster: ClusterState, index: SimIndex, replicas: int, able: frozenset[str] = frozenset()) -> None:
    """Set an index's replica count. New replicas start unassigned; those on ineligible nodes are removed first."""
    for shard in range(index.primaries):
        _resize(cluster, index.name, shard, replicas + 1, able)
    index.replicas = replicas
    cluster.index_groups()


def _filtered(cluster: ClusterState, node: SimNode) -> bool:
    ids, names = (cluster.in_force.value(f"cluster.routing.allocation.exclude.{one}") for one in ("_id", "_name"))
    return node.node_id in ids.split(",") or node.name in names.split(",")


def _resize(cluster: ClusterState, index: str, shard: int, wanted: int, able: frozenset[str]) -> None:
    copies = cluster.group((index, shard))
    while len(copies) > wanted:
        spare = [copy for copy in copies if not copy.primary]
        gone = min(spare, key=lambda copy: (copy.node is not None, copy.node in able, copy.node or ""))
        for move in [one for one in cluster.moves if one.copy is gone]:
            cluster.moves.remove(move)
        copies.remove(gone)
        cluster.copies.remove(gone)
    for _ in range(wanted - len(copies)):
        cluster.copies.append(
            Copy(index, shard, primary=False, state=CopyState.UNASSIGNED, node=None, reason="REPLICA_ADDED")
        )


def _rebalance(cluster: ClusterState) -> None:
    """Balance the number of copies on the nodes, two moves at a time, once all copies are assigned."""
    kinds = cluster.setting(REBALANCE) or "all"
    count = cluster.routing.count
    if kinds == "none" or count(CopyState.UNASSIGNED) or count(CopyState.INITIALIZING):
        return
    limit = int(cluster.setting("cluster.routing.allocation.cluster_concurrent_rebalance") or _REBALANCES)
    while count(CopyState.RELOCATING) < limit:
        nodes = [node for node in cluster.nodes.values() if node.up and node.holds_data]
        load = {node.name: cluster.tallied(node.name).copies for node in nodes}
        chosen = _uneven(cluster, kinds, nodes, load)
        if chosen is None:
            return
        _begin(cluster, *chosen)


def _uneven(
    cluster: ClusterState, kinds: str, nodes: list[SimNode], load: dict[str, int]
) -> tuple[Copy, SimNode] | None:
    heaviest = sorted(nodes, key=lambda node: (-load[node.name], node.name))
    for light in sorted(nodes, key=lambda node: (load[node.name], node.name)):
        if load[heaviest[0].name] - load[light.name] < _UNEVEN:
            break
        if takes_none(cluster, light):
            continue
        for heavy in heaviest:
            if load[heavy.name] - load[light.name] < _UNEVEN:
                break
            for copy in cluster.copies_on(heavy.name):
                fits = kinds in ("all", "primaries" if copy.primary else "replicas")
                if fits and copy.state is CopyState.STARTED and allowed(cluster, copy, light):
                    return copy, light
    return None


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"reroute": _again, "flowed": _flowed}
