"""Simulated reindexing of documents from one index into another."""

from __future__ import annotations

from collections.abc import Callable

from shardlift.errors import EngineError
from shardlift.simulator.parts import Reindex
from shardlift.simulator.state import ClusterState

_MOST_PER_S = 50_000
_DOCUMENT_BYTES = 1024  # The document size in a cluster's initial data.
_NOT_FOUND = 404


def count(cluster: ClusterState, name: str) -> int:
    """Return the number of documents in an index, including both initial data and client writes."""
    index = cluster.indices.get(name)
    if index is None:
        raise EngineError(f"index_not_found_exception: no such index [{name}]", status=_NOT_FOUND)
    written = sum(cluster.shards[name, shard].acknowledged for shard in range(index.primaries))
    return written + index.primaries * (index.copy_bytes // _DOCUMENT_BYTES)


def begin(cluster: ClusterState, old: str, new: str, per_second: int) -> str:
    """Start a reindex task on the elected master, and return the task ID."""
    node = cluster.elected or ""
    task = f"{cluster.nodes[node].node_id}:{cluster.new_number()}"
    cluster.reindexing[task] = Reindex(old, new, node, count(cluster, old), per_second, cluster.now_s)
    _schedule(cluster, task)
    return task


def rethrottle(cluster: ClusterState, task: str, per_second: int) -> None:
    running = cluster.reindexing.get(task)
    if running is not None and running.running:
        running.copied, running.since_s = copied(cluster, running), cluster.now_s
        running.per_second = per_second
        _schedule(cluster, task)


def copied(cluster: ClusterState, running: Reindex) -> float:
    """Return the number of documents that a reindex task has copied so far."""
    if not running.running:
        return running.copied
    more = (cluster.now_s - running.since_s) * min(running.per_second, _MOST_PER_S)
    return min(running.copied + more, running.total)


def _schedule(cluster: ClusterState, task: str) -> None:
    running = cluster.reindexing[task]
    running.number = cluster.new_number()
    seconds = (running.total - running.copied) / min(running.per_second, _MOST_PER_S)
    cluster.later(seconds, "reindexed", task, running.number)


def _ended(cluster: ClusterState, task: str, number: int) -> str:
    running = cluster.reindexing.get(task)
    if running is None or running.number != number or not running.running:
        return ""  # The task was canceled or rethrottled.
    running.running = False
    if not cluster.nodes[running.node].up:
        del cluster.reindexing[task]
        return f"reindexing of {running.old} was lost with {running.node}"
    if running.old not in cluster.indices or running.new not in cluster.indices:
        running.failure = "index_not_found_exception"
        return f"reindexing of {running.old} failed"
    running.copied = running.total
    old, new = cluster.indices[running.old], cluster.indices[running.new]
    new.copy_bytes = old.copy_bytes
    for shard in range(old.primaries):
        source, target = cluster.shards[old.name, shard], cluster.shards[new.name, shard]
        holders = [copy for copy in cluster.group((new.name, shard)) if copy.serving]
        if not holders:
            running.failure = f"unavailable_shards_exception: [{new.name}][{shard}]"
            continue
        target.acknowledged, target.in_sync = source.acknowledged, {copy.aid for copy in holders}
        for copy in holders:
            copy.documents = source.acknowledged
    cluster.index_groups()
    return f"{running.new} has the documents of {running.old}"


# These names are stored in simulation files and must not change.
EVENTS: dict[str, Callable[..., str]] = {"reindexed": _ended}
