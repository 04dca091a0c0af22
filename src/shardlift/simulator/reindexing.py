"""Simulated reindexing of documents from one index into another."""

from collections.abc import Callable

from shardlift.errors import EngineError
from shardlift.model.reindexing import FLOOD_BLOCK
from shardlift.simulator.entities import SimIndex, SimReindexTask
from shardlift.simulator.state import SimClusterState

_DOCUMENT_BYTES = 1024  # The document size in a cluster's initial data.
_NOT_FOUND = 404


def count_documents(cluster: SimClusterState, name: str) -> int:
    """Return the number of documents in an index, including both initial data and client writes."""
    index = cluster.indices.get(name)
    if index is None:
        raise EngineError(f"index_not_found_exception: no such index [{name}]", status=_NOT_FOUND)
    written = sum(cluster.shards[name, shard].acknowledged for shard in range(index.primaries))
    return written + index.primaries * (index.copy_bytes // _DOCUMENT_BYTES)


def start_reindex(cluster: SimClusterState, old: str, new: str, per_second: int) -> str:
    """Start a reindex task on the elected master, and return the task ID."""
    node = cluster.elected or ""
    task = f"{cluster.nodes[node].node_id}:{cluster.allocate_sequence_number()}"
    cluster.reindexing[task] = SimReindexTask(old, new, node, count_documents(cluster, old), per_second, cluster.now_s)
    _schedule_completion(cluster, task)
    return task


def rethrottle(cluster: SimClusterState, task: str, per_second: int) -> None:
    reindex = cluster.reindexing.get(task)
    if reindex is not None and reindex.running:
        reindex.copied, reindex.since_s = reindex.count_copied(cluster.now_s), cluster.now_s
        reindex.per_second = per_second
        _schedule_completion(cluster, task)


def cancel_reindex(cluster: SimClusterState, task: str) -> None:
    """End a task. What it has copied so far still takes up disk space."""
    if (reindex := cluster.reindexing.get(task)) is not None:
        cluster.ailments.partial_bytes[reindex.new] = cluster.measure_partial_copies().get(reindex.new, 0)
        del cluster.reindexing[task]


def _schedule_completion(cluster: SimClusterState, task: str) -> None:
    reindex = cluster.reindexing[task]
    reindex.number = cluster.allocate_sequence_number()
    seconds = (reindex.total - reindex.copied) / reindex.effective_rate
    cluster.schedule_event(seconds, "reindexed", task, reindex.number)


def _finish_reindex(cluster: SimClusterState, task: str, number: int) -> str:
    reindex = cluster.reindexing.get(task)
    if reindex is None or reindex.number != number or not reindex.running:
        return ""  # The task was canceled or rethrottled.
    reindex.running = False
    if not cluster.nodes[reindex.node].up:
        del cluster.reindexing[task]
        return f"reindexing of {reindex.old} was lost with {reindex.node}"
    if reindex.old not in cluster.indices or reindex.new not in cluster.indices:
        reindex.failure = "index_not_found_exception"
        return f"reindexing of {reindex.old} failed"
    if FLOOD_BLOCK in cluster.indices[reindex.new].settings:
        reindex.failure = "cluster_block_exception"
        return f"reindexing of {reindex.old} failed at the flood stage"
    reindex.copied = reindex.total
    if lost := copy_documents(cluster, cluster.indices[reindex.old], cluster.indices[reindex.new]):
        reindex.failure = f"unavailable_shards_exception: [{reindex.new}][{lost[-1]}]"
    return f"{reindex.new} has the documents of {reindex.old}"


def copy_documents(cluster: SimClusterState, old: SimIndex, new: SimIndex) -> list[int]:
    """Give an index the documents of another. Return the shards that could not take them."""
    new.copy_bytes = old.copy_bytes
    cluster.ailments.unflushed.add(new.name)
    cluster.ailments.partial_bytes.pop(new.name, None)
    lost = []
    for shard in range(old.primaries):
        source = cluster.shards[old.name, shard]
        target = cluster.shards[new.name, shard]
        holders = [copy for copy in cluster.get_shard_copies((new.name, shard)) if copy.is_active]
        if not holders:
            lost.append(shard)
            continue
        target.acknowledged, target.in_sync = source.acknowledged, {copy.aid for copy in holders}
        for copy in holders:
            copy.documents = source.acknowledged
    cluster.rebuild_routing_table()
    return lost


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"reindexed": _finish_reindex}
