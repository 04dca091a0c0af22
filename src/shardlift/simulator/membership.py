"""Simulated cluster membership, voting configuration and master election.

The voting configuration has an odd number of live voters, as in the engines' `Reconfigurator`. Once it has three, it
never has fewer. Every change, including shrinking the configuration, needs a majority of the current one, so nodes that
leave simultaneously all count against the old configuration. A master without a majority steps down.

Timings are rounded measurements of real nodes. A broken connection is detected after half a second, and a hung node
after three failed checks of ten seconds each. An election takes about one second.

Real nodes retry joining every second. Simulated nodes retry only after a change that could let them join, so a cluster
that no node can join uses no CPU, even over days.
"""

from collections.abc import Callable

from shardlift.simulator import data_dirs, movement
from shardlift.simulator.entities import ScheduledEvent, SimNode
from shardlift.simulator.state import SimClusterState

_DEAD_DETECTION_S = 0.5
_HUNG_DETECTION_S = 30.0
_ELECTION_S = 0.8
# Removing a departed voter takes two cluster state publications: the node list, then the voting configuration.
_RECONFIGURATION_S = 0.3
_JOIN_RETRY_S = 1.0
_START_FAILURE_S = 1.0
_VOTERS_MIN = 3
_JOIN_RETRY_EVENT = "ask"


def start_process(cluster: SimClusterState, node: SimNode) -> None:
    node.pid = cluster.allocate_sequence_number() + 1000
    node.ephemeral_id = f"e{cluster.allocate_sequence_number()}"
    node.hung = False
    node.started_at_ms = cluster.to_wall_time_ms(cluster.now_s)
    node.writes = 0
    node.cold = True
    node.remembers = False
    pid = node.pid
    if node.starts and node.fails_with != node.image_id and not data_dirs.has_newer_data(node):
        cluster.schedule_event(node.boot_s * node.slowness, "booted", node.name, pid)
    else:
        cluster.schedule_event(_START_FAILURE_S, "start_failed", node.name, pid)


def stop_process(cluster: SimClusterState, node: SimNode) -> None:
    """Stop a node's process, keeping its data on disk. The other nodes do not detect this yet."""
    data_dirs.persist_node_state(cluster, node)
    node.pid = None
    node.serving = False
    node.hung = False
    node.booted = False
    cluster.persist_node_copies(node)


def schedule_node_removal(cluster: SimClusterState, node: SimNode) -> None:
    """Schedule the removal of an unresponsive node after the fault detection delay."""
    hung_pid = (node.pid or 0) if node.hung else 0
    cluster.schedule_event(_HUNG_DETECTION_S if node.hung else _DEAD_DETECTION_S, "gone", node.name, hung_pid)


def resume_hung_node(cluster: SimClusterState, node: SimNode) -> None:
    """Resume a hung node. If the cluster has removed it, it rejoins with its data."""
    if not node.hung:
        return
    node.hung = False
    if node.up and cluster.elected is None:
        cluster.schedule_event(_ELECTION_S, "elect")  # its vote may complete the majority
    _schedule_join_retry(cluster)


def leave_cluster(cluster: SimClusterState, node: SimNode) -> None:
    if not node.up:
        return
    cluster.persist_node_copies(node)
    node.up = False
    movement.handle_node_left(cluster, node)
    if cluster.elected == node.name or not _can_publish(cluster):
        cluster.elected = None
    if cluster.elected is None:
        cluster.schedule_event(_ELECTION_S, "elect")
    else:
        cluster.schedule_event(_RECONFIGURATION_S, "reconfigure")
    movement.reroute(cluster)


def exclude_from_voting(cluster: SimClusterState, name: str) -> None:
    cluster.voting_excluded.add(name)
    reconfigure_voters(cluster)
    if cluster.elected == name and any(_is_electable(cluster, node) for node in cluster.nodes.values()):
        cluster.elected = None
        cluster.schedule_event(_ELECTION_S, "elect")


def clear_exclusions(cluster: SimClusterState) -> None:
    cluster.voting_excluded.clear()
    reconfigure_voters(cluster)


def reconfigure_voters(cluster: SimClusterState) -> None:
    """Update the voting configuration to match the cluster's nodes, if the master has a majority.

    Nodes that are waiting to join retry, because their votes may complete the majority.
    """
    _schedule_join_retry(cluster)
    if cluster.elected is None or not _can_publish(cluster):
        return
    by_id = {node.node_id: node for node in cluster.nodes.values() if node.is_master_eligible}
    remaining = [
        voter for voter in cluster.voters if voter not in by_id or by_id[voter].name not in cluster.voting_excluded
    ]
    live = [
        node
        for node in cluster.nodes.values()
        if node.up and node.is_master_eligible and node.name not in cluster.voting_excluded
    ]
    size = max(_round_down_to_odd(len(live)), min(_VOTERS_MIN, _round_down_to_odd(len(remaining))))
    ids = [node.node_id for node in live]
    first = [node_id for node_id in ids if node_id == cluster.nodes[cluster.elected].node_id]
    order = [*first, *(voter for voter in remaining if voter in ids), *ids, *remaining]
    wanted = list(dict.fromkeys(order))[:size]
    # The master commits a new configuration only if a majority of it is alive.
    if wanted and 2 * sum(voter in ids for voter in wanted) > len(wanted):
        cluster.voters = tuple(wanted)


def _can_publish(cluster: SimClusterState) -> bool:
    """Return whether the responsive members have a majority in the voting configuration."""
    return cluster.has_quorum_without(())


def _round_down_to_odd(count: int) -> int:
    return count if count % 2 else max(count - 1, 0)


def _is_electable(cluster: SimClusterState, node: SimNode) -> bool:
    return node.is_responsive and node.node_id in cluster.voters and node.name not in cluster.voting_excluded


def _elect_master(cluster: SimClusterState) -> str:
    if cluster.elected is not None:
        return ""
    votes = sum(node.is_responsive and node.node_id in cluster.voters for node in cluster.nodes.values())
    candidates = [node for node in cluster.nodes.values() if _is_electable(cluster, node)]
    if 2 * votes <= len(cluster.voters) or not candidates:
        return ""
    # A node in the cluster wins over one that has just booted, because its cluster state is newer.
    elected = min(candidates, key=lambda node: (not node.up, node.folder.returned))
    data_dirs.recover_cluster_state(cluster, elected)
    cluster.elected = elected.name
    elected.up = elected.serving = True
    reconfigure_voters(cluster)
    movement.reroute(cluster)
    return f"{cluster.elected} is elected master"


def _handle_state_recovery(cluster: SimClusterState) -> str:
    if cluster.recovers_at_s is None or cluster.now_s < cluster.recovers_at_s:
        return ""  # the cluster has restarted again
    cluster.recovers_at_s = None
    movement.reroute(cluster)
    return "the cluster state is recovered"


def _handle_reconfiguration(cluster: SimClusterState) -> str:
    reconfigure_voters(cluster)
    return ""


def _handle_node_failure(cluster: SimClusterState, name: str, hung_pid: int) -> str:
    """Remove an unresponsive node from the cluster, unless it was hung and has since resumed or restarted.

    `hung_pid` is the ID of the hung process, or 0 if the process had exited.
    """
    node = cluster.nodes[name]
    if not node.up or (hung_pid and not (node.hung and node.pid == hung_pid)):
        return ""
    leave_cluster(cluster, node)
    return f"{name} has left the cluster"


def _handle_node_boot(cluster: SimClusterState, name: str, pid: int) -> str:
    node = cluster.nodes[name]
    if node.pid != pid:
        return ""
    node.booted = True
    return "" if node.hung else _join_cluster(cluster, name, pid)


def _join_cluster(cluster: SimClusterState, name: str, pid: int) -> str:
    """Add a booted node to the cluster, or leave it waiting if there is no master with a majority.

    The node is rejected if all other nodes run a newer major version and have a majority without it. If they lack that
    majority, they cannot have removed the node from the cluster state, so it is still a member and can rejoin.
    """
    node = cluster.nodes[name]
    if node.pid != pid or node.up or node.hung or node.stray:
        return ""
    if cluster.elected is None:
        # Its vote may complete the majority.
        _elect_master(cluster)
    if cluster.elected is None or not cluster.has_responsive_quorum():
        return ""
    others = [other for other in cluster.nodes.values() if other.up and other is not node]
    if others and _can_publish(cluster) and all(_has_newer_major_version(other, node) for other in others):
        node.log.append(f"refused to join: all other nodes are newer than {node.version}")
        return f"{node.name} is refused: the cluster is newer"
    node.up = node.serving = True
    data_dirs.sync_cluster_state(node)
    reconfigure_voters(cluster)
    movement.handle_node_joined(cluster, node)
    movement.reroute(cluster)
    return f"{node.name} has joined as {node.engine} {node.version}"


def _schedule_join_retry(cluster: SimClusterState) -> None:
    """Schedule another join attempt for all nodes that are waiting for a master."""
    if not any(_is_waiting_to_join(node) for node in cluster.nodes.values()):
        return
    if not any(isinstance(event, ScheduledEvent) and event.name == _JOIN_RETRY_EVENT for _, _, event in cluster.due):
        cluster.schedule_event(_JOIN_RETRY_S, _JOIN_RETRY_EVENT)


def _retry_joins(cluster: SimClusterState) -> str:
    waiting = [(node.name, node.pid or 0) for node in cluster.nodes.values() if _is_waiting_to_join(node)]
    return "; ".join(line for name, pid in waiting if (line := _join_cluster(cluster, name, pid)))


def _is_waiting_to_join(node: SimNode) -> bool:
    return node.is_responsive and not node.up and not node.stray


def _handle_start_failure(cluster: SimClusterState, name: str, pid: int) -> str:
    node = cluster.nodes[name]
    if node.pid != pid:
        return ""
    node.pid = None
    if data_dirs.has_newer_data(node):
        node.log.append(f"cannot downgrade a node to version [{node.version}]: a newer one has opened its data")
    elif node.fails_with == node.image_id:
        node.folder.opened_by = node.release
        node.log.append("fatal exception while booting: Failed to parse mappings")
    else:
        node.log.append("Unrecognized VM option 'Nonsense'")
    return f"{node.name} does not start"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {
    "booted": _handle_node_boot,
    "start_failed": _handle_start_failure,
    "gone": _handle_node_failure,
    "joins": _join_cluster,  # Appears only in files from earlier releases.
    _JOIN_RETRY_EVENT: _retry_joins,
    "elect": _elect_master,
    "reconfigure": _handle_reconfiguration,
    "state_recovered": _handle_state_recovery,
}


def _has_newer_major_version(other: SimNode, node: SimNode) -> bool:
    """Return whether the first node has a newer major version. OpenSearch is always newer than Elasticsearch."""
    return (other.release[0], other.version.major) > (node.release[0], node.version.major)
