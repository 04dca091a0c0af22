"""Simulated force merges. One node coordinates a merge, and each node with a copy of the index does its own part.

A part is interrupted if its node stops, or no longer holds a copy. Source: `TransportForceMergeAction`.
"""

from shardlift.simulator.entities import SimForceMerge, SimMergePart
from shardlift.simulator.state import SimClusterState


def start_force_merge(cluster: SimClusterState, index: str, duration_s: float) -> SimForceMerge:
    """Simulate `POST {index}/_forcemerge` on the elected master. What an earlier merge is doing or has done counts."""
    earlier = cluster.surroundings.merges.get(index)
    kept = {part.node: part for part in (earlier.parts if earlier else ()) if not _is_lost(cluster, index, part)}
    holders = sorted({copy.node or "" for copy in cluster.copies if copy.index == index and copy.is_active})
    parts = [
        kept.get(name) or SimMergePart(name, cluster.nodes[name].pid, cluster.now_s + duration_s) for name in holders
    ]
    master = cluster.nodes[cluster.elected or ""]
    task = f"{master.node_id}:{cluster.allocate_sequence_number()}"
    merge = cluster.surroundings.merges[index] = SimForceMerge(index, task, master.name, master.pid, parts)
    cluster.schedule_event(duration_s, "merged", index)
    return merge


def list_merging_nodes(cluster: SimClusterState, merge: SimForceMerge) -> list[str]:
    return [part.node for part in merge.parts if not part.is_done and not _is_lost(cluster, merge.index, part)]


def has_coordinator(cluster: SimClusterState, merge: SimForceMerge) -> bool:
    """Return whether the process that sent the request still runs. The parts continue without it."""
    return merge.coordinator in cluster.nodes and cluster.nodes[merge.coordinator].pid == merge.pid


def find_merging_nodes(cluster: SimClusterState) -> frozenset[str]:
    """Return the nodes that are working on any merge."""
    merges = cluster.surroundings.merges.values()
    return frozenset(name for merge in merges for name in list_merging_nodes(cluster, merge))


def _is_lost(cluster: SimClusterState, index: str, part: SimMergePart) -> bool:
    """Return whether the part was interrupted, and record that, because a copy may return to its node."""
    if not part.is_done and not part.is_lost:
        is_same_process = part.node in cluster.nodes and cluster.nodes[part.node].pid == part.pid
        has_copy = any(copy.index == index for copy in cluster.get_allocated_copies(part.node))
        part.is_lost = not (is_same_process and has_copy)
    return part.is_lost


def _finish_parts(cluster: SimClusterState, index: str) -> str:
    if (merge := cluster.surroundings.merges.get(index)) is None:
        return ""
    running = list_merging_nodes(cluster, merge)
    finished = [part for part in merge.parts if part.node in running and part.until_s <= cluster.now_s]
    for part in finished:
        part.is_done = True
    return f"{index} is merged on {', '.join(part.node for part in finished)}" if finished else ""


EVENTS = {"merged": _finish_parts}
