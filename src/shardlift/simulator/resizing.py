"""Simulated shrinks into one shard.

The new primary recovers from the local copies of the source, on a node that held a copy of each shard when the request
arrived. Its replicas may go anywhere. Sources: `MetadataCreateIndexService` and `FilterAllocationDecider`.
"""

from collections import Counter

from shardlift.model import CopyState
from shardlift.simulator import movement
from shardlift.simulator.entities import INITIAL_RECOVERY, RESIZE_SOURCE, IndexSpec, SimIndex
from shardlift.simulator.state import SimClusterState

_REQUEST_TIMEOUT_S = 30.0  # how long the request waits for the new primary


def list_complete_nodes(cluster: SimClusterState, index: SimIndex) -> list[str]:
    """Return the nodes that have a started copy of each shard."""
    counts = Counter(
        copy.node or ""
        for shard in range(index.primaries)
        for copy in cluster.get_shard_copies((index.name, shard))
        if copy.state is CopyState.STARTED
    )
    return sorted(name for name, count in counts.items() if count == index.primaries)


def build_shrunk_spec(cluster: SimClusterState, source: SimIndex, name: str) -> IndexSpec:
    """Return the target of `POST {source}/_shrink/{name}`, which has the settings of its source."""
    node_ids = ",".join(cluster.nodes[node].node_id for node in list_complete_nodes(cluster, source))
    settings = {key: value for key, value in source.settings.items() if key != "index.creation_date"}
    settings |= {INITIAL_RECOVERY: node_ids, RESIZE_SOURCE: source.name}
    return IndexSpec(name, 1, source.replicas, source.copy_bytes * source.primaries, settings)


def list_resize_tasks(cluster: SimClusterState) -> list[str]:
    """Return the tasks of the shrink requests that still wait for their new primary."""
    return [
        f"indices:admin/resize (task {task})"
        for name, (task, since_s) in cluster.surroundings.resizes.items()
        if cluster.now_s < since_s + _REQUEST_TIMEOUT_S and not cluster.shards[name, 0].in_sync
    ]


def _finish_local_recovery(cluster: SimClusterState, name: str, aid: int) -> str:
    copy = cluster.find_primary((name, 0))
    if copy is None or copy.aid != aid:
        return ""
    source = cluster.indices.get(cluster.indices[name].settings[RESIZE_SOURCE])
    local = [other for other in cluster.list_node_copies(copy.node or "") if source and other.index == source.name]
    if source is None or sum(other.is_active for other in local) < source.primaries:
        cluster.routing.put(copy, CopyState.UNASSIGNED, reason="ALLOCATION_FAILED")
        return f"{copy.label} has lost its source"
    shard = cluster.shards[copy.group]
    copy.documents = shard.acknowledged = sum(other.documents for other in local)
    shard.in_sync.add(aid)
    cluster.routing.put(copy, CopyState.STARTED, copy.node)
    movement.reroute(cluster)
    return f"{copy.label} started on {copy.node}"


EVENTS = {"shrunk": _finish_local_recovery}
