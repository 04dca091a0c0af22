"""Cached cluster membership for polling clients, so that frequent polls put little load on a cluster."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from shardlift.cache import Cache
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, ClusterStatus, Node, ObservedNode, SubStep, Task
from shardlift.model.downtime import is_in_downtime
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import active_timeout

_FRESH_S = 1.0
_BACKOFF_FACTOR, _MAX_BACKOFF_S = 20, 10.0  # seconds to cache a result per second of query time, and the limit
_DISK_SIZES_TTL_S = 60.0
_TIMEOUT_S = 8.0  # longer than a master election, and shorter than client timeouts
_MAX_CACHED_CLUSTERS = 2000
_MEMBERSHIP_STEPS = (SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)


@dataclass(frozen=True, slots=True)
class ClusterMembership:
    """The nodes in a cluster at one point in time.

    `up_nodes`: the nodes that are up, or None if the cluster was not queried.
    `problem`: why the cluster is not responding. If set, `up_nodes` lists the nodes that respond individually, and
    `members` is empty.
    `disk_bytes`: disk sizes by node, including nodes that have left since this process saw them.
    """

    up_nodes: frozenset[str] | None = None
    members: tuple[ObservedNode, ...] = ()
    problem: str = ""
    disk_bytes: Mapping[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _CacheEntry:
    """The cached membership of one cluster.

    The entry expires at the time `until_s`, or earlier if the cluster's task moves on from the recorded `task_stage`.
    """

    membership: ClusterMembership = field(default_factory=ClusterMembership)
    task_stage: object = None
    until_s: float = 0.0
    disks_until_s: float = 0.0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class MembershipCache:
    """Caches cluster membership for all clients of this process."""

    def __init__(self, backend: ClusterBackend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._cache: Cache[str, _CacheEntry] = Cache(_MAX_CACHED_CLUSTERS)

    async def fetch_membership(self, cluster: Cluster, task: Task | None) -> ClusterMembership:
        """Return the cluster's membership, using a recent cached result if possible.

        `task` is the cluster's latest task. The cached result is refreshed if a node has since stopped or rejoined in
        that task.
        """
        if cluster.status is not ClusterStatus.AVAILABLE or is_in_downtime(task):
            return ClusterMembership()
        entry = self._cache.get(cluster.id)
        if entry is None:
            self._cache.put(cluster.id, entry := _CacheEntry())
        stage = _get_cache_key(task)
        async with entry.lock:
            started_s = self._clock.elapsed_s()
            if entry.task_stage != stage or started_s >= entry.until_s or not get_cluster_type(cluster.driver).real:
                entry.membership = await self._read_cluster(cluster, entry)
                now_s = self._clock.elapsed_s()
                entry.task_stage, entry.until_s = (
                    stage,
                    now_s + min(max(_BACKOFF_FACTOR * (now_s - started_s), _FRESH_S), _MAX_BACKOFF_S),
                )
            return entry.membership

    async def _read_cluster(self, cluster: Cluster, entry: _CacheEntry) -> ClusterMembership:
        try:
            engine = self._backend.open_engine(cluster)
        except ShardliftError:  # its nodes run on another machine
            return ClusterMembership()
        async with engine:
            try:
                async with active_timeout(_TIMEOUT_S):
                    members = await engine.fetch_nodes()
            except (EngineError, TimeoutError) as error:
                problem = error.message if isinstance(error, EngineError) else f"no response within {_TIMEOUT_S:.0f} s"
                return replace(
                    entry.membership,
                    up_nodes=await _find_responding_nodes(engine, cluster),
                    members=(),
                    problem=problem,
                )
            names = frozenset(member.name for member in members)
            disks = dict(entry.membership.disk_bytes)
            arrived = names - {member.name for member in entry.membership.members}
            if arrived or self._clock.elapsed_s() >= entry.disks_until_s:
                disks |= _get_disk_sizes(members) or await _fetch_disk_sizes(
                    engine
                )  # only the simulator includes disk sizes
                entry.disks_until_s = self._clock.elapsed_s() + _DISK_SIZES_TTL_S
        return ClusterMembership(names, members, disk_bytes=disks)


def _get_disk_sizes(members: tuple[ObservedNode, ...]) -> dict[str, int]:
    return {member.name: member.disk_total_bytes for member in members if member.disk_total_bytes}


async def _fetch_disk_sizes(engine: Engine) -> dict[str, int]:
    with suppress(EngineError, TimeoutError):
        async with active_timeout(_TIMEOUT_S):
            return _get_disk_sizes(await engine.fetch_nodes_with_load())
    return {}


async def _find_responding_nodes(engine: Engine, cluster: Cluster) -> frozenset[str]:
    """Return the nodes that respond to a direct request within the timeout."""
    responding = set[str]()

    async def probe_node(node: Node) -> None:
        if await engine.is_reachable(node.name):
            responding.add(node.name)

    with suppress(TimeoutError):
        async with active_timeout(_TIMEOUT_S):
            await map_concurrently(cluster.nodes, probe_node)
    return frozenset(responding)


def _get_cache_key(task: Task | None) -> object:
    """Return a value that changes when the task starts or ends, and when a node stops or rejoins."""
    if task is None:
        return None
    return task.id, task.status, sum(row.order in _MEMBERSHIP_STEPS for row in task.successful_steps)
