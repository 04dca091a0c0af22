"""Simulated cluster membership, voting configuration and master election.

The voting configuration has an odd number of live voters, as in the engines' `Reconfigurator`. Once it has three, it
never has fewer. Every change, including shrinking the configuration, needs a majority of the current one, so nodes that
leave simultaneously all count against the old configuration. A master without a majority steps down.

Timings are rounded measurements of real nodes. A broken connection is detected after half a second, and a hung node
after three failed checks of ten seconds each. An election takes about one second.

Real nodes retry joining every second. Simulated nodes retry only after a change that could let them join, so a cluster
that no node can join uses no CPU, even over days.
"""

from __future__ import annotations

from collections.abc import Callable

from shardlift.simulator import folders, movement
from shardlift.simulator.parts import Due, SimNode
from shardlift.simulator.state import ClusterState

_NOTICED_DEAD_S = 0.5
_NOTICED_HUNG_S = 30.0
_ELECTION_S = 0.8
# Removing a departed voter takes two cluster state publications: the node list, then the voting configuration.
_RECONFIGURED_S = 0.3
_JOIN_AGAIN_S = 1.0
_START_FAILS_S = 1.0
_FEWEST_VOTERS = 3
_ASK = "ask"


def begin(cluster: ClusterState, node: SimNode) -> None:
    node.pid = cluster.new_number() + 1000
    node.ephemeral_id = f"e{cluster.new_number()}"
    node.hung = False
    node.started_at_ms = cluster.wall_ms(cluster.now_s)
    node.writes = 0
    node.cold, node.remembers = True, False
    pid = node.pid
    if node.starts and node.fails_with != node.image_id and not folders.too_new(node):
        cluster.later(node.boot_s * node.slowness, "booted", node.name, pid)
    else:
        cluster.later(_START_FAILS_S, "start_failed", node.name, pid)


def end(cluster: ClusterState, node: SimNode) -> None:
    """Stop a node's process, keeping its data on disk. The other nodes do not detect this yet."""
    folders.close(cluster, node)
    node.pid, node.serving, node.hung, node.booted = None, False, False, False
    cluster.keep(node)


def notice(cluster: ClusterState, node: SimNode) -> None:
    """Schedule the removal of an unresponsive node after the fault detection delay."""
    hung_pid = (node.pid or 0) if node.hung else 0
    cluster.later(_NOTICED_HUNG_S if node.hung else _NOTICED_DEAD_S, "gone", node.name, hung_pid)


def wake(cluster: ClusterState, node: SimNode) -> None:
    """Resume a hung node. If the cluster has removed it, it rejoins with its data."""
    if not node.hung:
        return
    node.hung = False
    if node.up and cluster.elected is None:
        cluster.later(_ELECTION_S, "elect")  # its vote may complete the majority
    _ask_again(cluster)


def leave(cluster: ClusterState, node: SimNode) -> None:
    if not node.up:
        return
    cluster.keep(node)
    node.up = False
    movement.node_left(cluster, node)
    if cluster.elected == node.name or not _can_publish(cluster):
        cluster.elected = None
    if cluster.elected is None:
        cluster.later(_ELECTION_S, "elect")
    else:
        cluster.later(_RECONFIGURED_S, "reconfigure")
    movement.reroute(cluster)


def exclude_from_voting(cluster: ClusterState, name: str) -> None:
    cluster.voting_excluded.add(name)
    reconfigure(cluster)
    if cluster.elected == name and any(_able(cluster, node) for node in cluster.nodes.values()):
        cluster.elected = None
        cluster.later(_ELECTION_S, "elect")


def clear_exclusions(cluster: ClusterState) -> None:
    cluster.voting_excluded.clear()
    reconfigure(cluster)


def reconfigure(cluster: ClusterState) -> None:
    """Update the voting configuration to match the cluster's nodes, if the master has a majority.

    Nodes that are waiting to join retry, because their votes may complete the majority.
    """
    _ask_again(cluster)
    if cluster.elected is None or not _can_publish(cluster):
        return
    by_id = {node.node_id: node for node in cluster.nodes.values() if node.eligible}
    remaining = [one for one in cluster.voters if one not in by_id or by_id[one].name not in cluster.voting_excluded]
    live = [
        node
        for node in cluster.nodes.values()
        if node.up and node.eligible and node.name not in cluster.voting_excluded
    ]
    size = max(_odd(len(live)), min(_FEWEST_VOTERS, _odd(len(remaining))))
    ids = [node.node_id for node in live]
    first = [one for one in ids if one == cluster.nodes[cluster.elected].node_id]
    order = [*first, *(one for one in remaining if one in ids), *ids, *remaining]
    wanted = list(dict.fromkeys(order))[:size]
    # The master commits a new configuration only if a majority of it is alive.
    if wanted and 2 * sum(one in ids for one in wanted) > len(wanted):
        cluster.voters = tuple(wanted)


def _can_publish(cluster: ClusterState) -> bool:
    """Return whether the responsive members have a majority in the voting configuration."""
    return cluster.quorum_without(())


def _odd(count: int) -> int:
    return count if count % 2 else max(count - 1, 0)


def _able(cluster: ClusterState, node: SimNode) -> bool:
    return node.awake and node.node_id in cluster.voters and node.name not in cluster.voting_excluded


def _elect(cluster: ClusterState) -> str:
    if cluster.elected is not None:
        return ""
    votes = sum(node.awake and node.node_id in cluster.voters for node in cluster.nodes.values())
    able = [node for node in cluster.nodes.values() if _able(cluster, node)]
    if 2 * votes <= len(cluster.voters) or not able:
        return ""
    # A node in the cluster wins over one that has just booted, because its cluster state is newer.
    elected = min(able, key=lambda node: (not node.up, node.folder.returned))
    folders.elected(cluster, elected)
    cluster.elected = elected.name
    elected.up = elected.serving = True
    reconfigure(cluster)
    movement.reroute(cluster)
    return f"{cluster.elected} is elected master"


def _state_recovered(cluster: ClusterState) -> str:
    if cluster.recovers_at_s is None or cluster.now_s < cluster.recovers_at_s:
        return ""  # the cluster has restarted again
    cluster.recovers_at_s = None
    movement.reroute(cluster)
    return "the cluster state is recovered"


def _reconfigured(cluster: ClusterState) -> str:
    reconfigure(cluster)
    return ""


def _gone(cluster: ClusterState, name: str, hung_pid: int) -> str:
    """Remove an unresponsive node from the cluster, unless it was hung and has since resumed or restarted.

    `hung_pid` is the ID of the hung process, or 0 if the process had exited.
    """
    node = cluster.nodes[name]
    if not node.up or (hung_pid and not (node.hung and node.pid == hung_pid)):
        return ""
    leave(cluster, node)
    return f"{name} has left the cluster"


def _booted(cluster: ClusterState, name: str, pid: int) -> str:
    node = cluster.nodes[name]
    if node.pid != pid:
        return ""
    node.booted = True
    return "" if node.hung else _joins(cluster, name, pid)


def _joins(cluster: ClusterState, name: str, pid: int) -> str:
    """Add a booted node to the cluster. The node keeps waiting until there is a master with a majority.

    If all other nodes are newer, they reject it only if they have a majority without it. Otherwise they could never
    have removed it from the cluster state, so it is still a member.
    """
    node = cluster.nodes[name]
    if node.pid != pid or node.up or node.hung or node.stray:
        return ""
    if cluster.elected is None:
        # Its vote may complete the majority.
        _elect(cluster)
    if cluster.elected is None or not cluster.quorum_awake():
        return ""
    others = [one for one in cluster.nodes.values() if one.up and one is not node]
    if others and _can_publish(cluster) and all(_past(one, node) for one in others):
        node.log.append(f"refused to join: all other nodes are newer than {node.version}")
        return f"{node.name} is refused: the cluster is newer"
    node.up = node.serving = True
    folders.joined(node)
    reconfigure(cluster)
    movement.node_joined(cluster, node)
    movement.reroute(cluster)
    return f"{node.name} has joined as {node.engine} {node.version}"


def _ask_again(cluster: ClusterState) -> None:
    """Schedule another join attempt for all nodes that are waiting for a master."""
    if not any(_waits(node) for node in cluster.nodes.values()):
        return
    if not any(isinstance(event, Due) and event.name == _ASK for _, _, event in cluster.due):
        cluster.later(_JOIN_AGAIN_S, _ASK)


def _asked(cluster: ClusterState) -> str:
    waiting = [(node.name, node.pid or 0) for node in cluster.nodes.values() if _waits(node)]
    return "; ".join(line for name, pid in waiting if (line := _joins(cluster, name, pid)))


def _waits(node: SimNode) -> bool:
    return node.awake and not node.up and not node.stray


def _start_failed(cluster: ClusterState, name: str, pid: int) -> str:
    node = cluster.nodes[name]
    if node.pid != pid:
        return ""
    node.pid = None
    if folders.too_new(node):
        node.log.append(f"cannot downgrade a node to version [{node.version}]: a newer one has opened its data")
    elif node.fails_with == node.image_id:
        node.folder.opened_by = node.release
        node.log.append("fatal exception while booting: Failed to parse mappings")
    else:
        node.log.append("Unrecognized VM option 'Nonsense'")
    return f"{node.name} does not start"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {
    "booted": _booted,
    "start_failed": _start_failed,
    "gone": _gone,
    "joins": _joins,  # Appears only in files from earlier releases.
    _ASK: _asked,
    "elect": _elect,
    "reconfigure": _reconfigured,
    "state_recovered": _state_recovered,
}


def _past(one: SimNode, node: SimNode) -> bool:
    """Return whether the first node has a newer major version. OpenSearch is always newer than Elasticsearch."""
    return (one.release[0], one.version.major) > (node.release[0], node.version.major)
