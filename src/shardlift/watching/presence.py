"""Cached cluster membership for polling clients, so that frequent polls put little load on a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.hosts.at_once import on_each
from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, ClusterStatus, Node, NodeSeen, SubStep, Task
from shardlift.model.downtime import in_downtime
from shardlift.system.cache import Cache
from shardlift.system.clock import Clock
from shardlift.system.deadlines import active_timeout

_FRESH_S = 1.0
_REST, _REST_MAX_S = 20, 10.0  # seconds to cache a result per second of query time, and the limit
_DISKS_S = 60.0
_PATIENCE_S = 8.0  # longer than a master election, and shorter than client timeouts
_CLUSTERS_KEPT = 2000
_TURNS = (SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)


@dataclass(frozen=True, slots=True)
class Presence:
    """The nodes in a cluster at one point in time.

    `there`: the nodes that are up, or None if the cluster was not queried.
    `problem`: why the cluster is not responding. If set, `there` lists the nodes that respond individually, and
    `members` is empty.
    `disk_bytes`: disk sizes by node, including nodes that have left since this process saw them.
    """

    there: frozenset[str] | None = None
    members: tuple[NodeSeen, ...] = ()
    problem: str = ""
    disk_bytes: Mapping[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _Known:
    """A cluster's cached membership. It is valid until `until_s`, as long as its task is at the same `stage`."""

    presence: Presence = field(default_factory=Presence)
    stage: object = None
    until_s: float = 0.0
    disks_until_s: float = 0.0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)


class Presences:
    """Caches cluster membership for all clients of this process."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._known: Cache[str, _Known] = Cache(_CLUSTERS_KEPT)

    async def of(self, cluster: Cluster, task: Task | None) -> Presence:
        """Return a cluster's recent membership, never older than the last node stop or rejoin in its latest `task`."""
        if cluster.status is not ClusterStatus.AVAILABLE or in_downtime(task):
            return Presence()
        known = self._known.get(cluster.id)
        if known is None:
            self._known.put(cluster.id, known := _Known())
        stage = _stage(task)
        async with known.turn:
            begun_s = self._clock.elapsed_s()
            if known.stage != stage or begun_s >= known.until_s or not kind_of(cluster.driver).real:
                known.presence = await self._read_cluster(cluster, known)
                now_s = self._clock.elapsed_s()
                known.stage, known.until_s = stage, now_s + min(max(_REST * (now_s - begun_s), _FRESH_S), _REST_MAX_S)
            return known.presence

    async def _read_cluster(self, cluster: Cluster, known: _Known) -> Presence:
        try:
            engine = self._backend.engine(cluster)
        except ShardliftError:  # its nodes run on another machine
            return Presence()
        async with engine:
            try:
                async with active_timeout(_PATIENCE_S):
                    members = await engine.nodes()
            except (EngineError, TimeoutError) as error:
                problem = error.message if isinstance(error, EngineError) else f"no response within {_PATIENCE_S:.0f} s"
                return replace(known.presence, there=await _answering(engine, cluster), members=(), problem=problem)
            names, disks = frozenset(one.name for one in members), dict(known.presence.disk_bytes)
            arrived = names - {one.name for one in known.presence.members}
            if arrived or self._clock.elapsed_s() >= known.disks_until_s:
                disks |= _sizes(members) or await _disk_bytes(engine)  # only the simulator includes disk sizes
                known.disks_until_s = self._clock.elapsed_s() + _DISKS_S
        return Presence(names, members, disk_bytes=disks)


def _sizes(members: tuple[NodeSeen, ...]) -> dict[str, int]:
    return {one.name: one.disk_total_bytes for one in members if one.disk_total_bytes}


async def _disk_bytes(engine: Engine) -> dict[str, int]:
    with suppress(EngineError, TimeoutError):
        async with active_timeout(_PATIENCE_S):
            return _sizes(await engine.nodes_with_load())
    return {}


async def _answering(engine: Engine, cluster: Cluster) -> frozenset[str]:
    """Return the nodes that respond to a direct request within the timeout."""
    there = set[str]()

    async def ask(node: Node) -> None:
        if await engine.answers(node.name):
            there.add(node.name)

    with suppress(TimeoutError):
        async with active_timeout(_PATIENCE_S):
            await on_each(cluster.nodes, ask)
    return frozenset(there)


def _stage(task: Task | None) -> object:
    """Return a value that changes when the task starts or ends, and when a node stops or rejoins."""
    if task is None:
        return None
    return task.id, task.status, sum(row.order in _TURNS for row in task.succeeded)
