"""Comparison of the canary with old nodes, to help an operator decide on its approval."""

import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster

LOG_LINES = 200
_MAX_OLD_NODES = 2
_ENTRY = re.compile(r"\[\d{4}-[^]]+\]\[[A-Z]+ *\]")
_START = re.compile(r" version\[\d[^]]{0,64}\], pid\[")
_ACCESS_DENIED = {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}


@dataclass(frozen=True, slots=True)
class CanaryComparison:
    """Search latencies and logs of the canary and a few old nodes, by node name. Unreadable data is omitted.

    `search_ms`: the latency of one small search of `index` through each node, or None if it failed.
    `index`: None if the cluster has no index, or the account lacks permission to search.
    """

    index: str | None
    search_ms: Mapping[str, float | None]
    logs: Mapping[str, tuple[str, ...]]


async def compare_canary(
    backend: ClusterBackend, cluster: Cluster, canary: str, last: CanaryComparison | None
) -> CanaryComparison:
    """Time a search through the canary and similar old nodes, and read their logs. Raises EngineError."""
    new = cluster.get_node(canary)
    old = sorted((other for other in cluster.nodes if other is not new), key=lambda other: other.roles != new.roles)
    nodes = (new, *old[:_MAX_OLD_NODES])
    logs = {}
    for node in nodes:
        with suppress(ShardliftError):
            logs[node.name] = select_logs_since_start(
                await backend.get_cluster_driver(cluster).read_log_tail(node, LOG_LINES)
            )
    logs = {name: lines for name, lines in logs.items() if lines}
    if not get_cluster_type(cluster.driver).real:
        return CanaryComparison(None, {}, logs)
    async with backend.open_engine(cluster) as engine:
        index = await _choose_probe_index(engine) if last is None else last.index
        times = None if index is None else await _measure_search_latencies(engine, index, [node.name for node in nodes])
    return CanaryComparison(None if times is None else index, times or {}, logs)


def select_logs_since_start(log: Sequence[str]) -> tuple[str, ...]:
    """Return the log entries written since the engine last started, omitting other journal output."""
    entries = [line for line in log if _ENTRY.match(line)]
    start = max((at for at, line in enumerate(entries) if _START.search(line)), default=0)
    return tuple(dict.fromkeys(entries[start:]))


async def _choose_probe_index(engine: Engine) -> str | None:
    """Return an open user index with few shards, or None if there is none."""
    indices = [
        index
        for index in (await engine.observe()).indices
        if not (index.closed or index.system or index.name[:1] == ".")
    ]
    return (
        min(indices, key=lambda index: (index.is_searchable_snapshot, index.primaries, index.name)).name
        if indices
        else None
    )


async def _measure_search_latencies(engine: Engine, index: str, nodes: Sequence[str]) -> dict[str, float | None] | None:
    """Return the search latency through each node, in milliseconds.

    Returns None as soon as the first search is denied, because every denial adds to the cluster's security log.
    """
    times: dict[str, float | None] = {}
    for node in nodes:
        try:
            await engine.send_test_search(node, index)  # opens the connection
            started_s = time.monotonic()
            await engine.send_test_search(node, index)
            times[node] = (time.monotonic() - started_s) * 1000
        except EngineError as error:
            if error.status in _ACCESS_DENIED and not times:
                return None
            times[node] = None
    return times
