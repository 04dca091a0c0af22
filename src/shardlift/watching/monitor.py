"""Cached readings of cluster health, nodes and latency, so that more viewers add no load on a cluster."""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, TypeVar

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.model import Cluster, ClusterSettings, Health, HealthSeen, NodeSeen, ShardCopy
from shardlift.model.disk import free_at_flood_stage, thresholds_enabled
from shardlift.model.time_series import STEP_S, Served
from shardlift.system.clock import Clock
from shardlift.system.deadlines import active_timeout

T = TypeVar("T")

FRESH_S, OLD_S = 10.0, 60.0
PATIENCE_S = 2.0  # the longest that the web UI waits for a cluster
_ANSWER_S = 25.0  # a slower cluster is considered unreachable
_REST = 9  # seconds to wait before the next query, per second that the last one took
_AT_ONCE = 100
_KEPT_S = 2 * OLD_S
_LEVEL = timedelta(minutes=10)
_SPANS_MAX = 120
_WATERMARKS_S = 300.0  # watermarks rarely change, and the response is large

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Reading:
    """The health, nodes and load of a cluster at one point in time.

    If `health` is None, the cluster has been unreachable from the time `since`, and `problem` gives the reason. If
    those are unset too, the query is still pending.

    `load`: covers at least the last 15 seconds.
    `lost`: the number of shards without an active copy, by index. Only set for a red cluster.
    `earlier`: the nodes in the last response, if the cluster is unreachable.
    `flooded`: the data nodes above the flood-stage watermark.
    """

    at: datetime
    health: HealthSeen | None = None
    nodes: tuple[NodeSeen, ...] = ()
    problem: str = ""
    since: datetime | None = None
    load: Served | None = None
    lost: Mapping[str, int] = field(default_factory=dict)
    earlier: tuple[NodeSeen, ...] = ()
    flooded: tuple[str, ...] = ()


@dataclass(slots=True)
class _Kept:
    """A cached query result, with its start time, the minimum refresh interval and any refresh in progress."""

    value: Any = None
    asked_s: float = -math.inf
    rest_s: float = 0.0
    work: asyncio.Task[None] | None = None


class Monitor:
    """Reads clusters on behalf of all viewers and the time series recorder."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._kept: dict[object, _Kept] = {}
        self._spans: dict[str, deque[tuple[datetime, Served]]] = {}
        self._silent: dict[str, Reading] = {}  # never evicted, to preserve `since`
        self._watermarks: dict[str, tuple[float, ClusterSettings]] = {}
        self._forgot_s = clock.elapsed_s()
        self._turns = asyncio.Semaphore(_AT_ONCE)

    async def read(self, cluster: Cluster, *, fresh_s: float = FRESH_S, patience_s: float = PATIENCE_S) -> Reading:
        """Return a cluster reading, refreshed if older than `fresh_s`. Readings older than a minute are discarded."""
        found = await self.kept(cluster.id, lambda last: self._read_cluster(cluster, last), fresh_s, patience_s)
        return found or Reading(self._clock.now())

    def latest(self, cluster_id: str) -> Reading:
        """Return the latest reading without querying the cluster. Readings older than a minute are discarded."""
        kept = self._kept.get(cluster_id, _Kept())
        found: Reading | None = kept.value if self._clock.elapsed_s() - kept.asked_s <= OLD_S else None
        return found or Reading(self._clock.now())

    def level(self, cluster_id: str, until: datetime) -> Served | None:
        """Return the load that this process observed in the ten minutes before `until`."""
        loads = [load for at, load in self._spans.get(cluster_id) or () if until - _LEVEL < at <= until]
        return sum(loads, Served()) if loads else None

    async def kept(
        self, key: object, ask: Callable[[T | None], Awaitable[T]], fresh_s: float, patience_s: float = PATIENCE_S
    ) -> T | None:
        """Return a query's cached result, refreshing it if needed. Returns None while there is no current result.

        The query function receives its previous result. Callers with the same key share a result for `fresh_s` seconds,
        or longer if the query is slow.
        """
        self._forget()
        kept = self._kept.setdefault(key, _Kept())
        if kept.work is None and self._clock.elapsed_s() >= kept.asked_s + max(fresh_s, kept.rest_s):
            kept.work = asyncio.create_task(self._ask(kept, ask))
        if kept.work is not None:
            await asyncio.wait({kept.work}, timeout=patience_s)
        found: T | None = kept.value
        return found if self._clock.elapsed_s() - kept.asked_s <= max(OLD_S, 2 * fresh_s) else None

    def _forget(self) -> None:
        """Periodically evict cache entries that have not been requested recently."""
        now_s = self._clock.elapsed_s()
        if now_s > self._forgot_s + OLD_S:
            self._kept = {key: one for key, one in self._kept.items() if one.work or now_s - one.asked_s < _KEPT_S}
            self._spans = {key: spans for key, spans in self._spans.items() if key in self._kept}
            self._watermarks = {key: one for key, one in self._watermarks.items() if key in self._kept}
            self._forgot_s = now_s

    async def _ask(self, kept: _Kept, ask: Callable[[Any], Awaitable[object]]) -> None:
        async with self._turns:
            begun_s = self._clock.elapsed_s()
            try:
                kept.value = await ask(kept.value)
            except ShardliftError:
                kept.value = None
            except Exception:  # noqa: BLE001  (nobody awaits this task)
                kept.value = None
                _log.exception("cluster_not_read")
            finally:
                rest_s = (1 + _REST) * (self._clock.elapsed_s() - begun_s)
                kept.asked_s, kept.rest_s, kept.work = begun_s, min(rest_s, OLD_S / 2), None

    async def _read_cluster(self, cluster: Cluster, last: Reading | None) -> Reading:
        at = self._clock.now()
        try:
            async with active_timeout(_ANSWER_S), self._backend.engine(cluster) as engine:
                health, nodes = await engine.health(), await engine.nodes_with_load()
                lost = _lost(await engine.shards()) if health.status is Health.RED and health.state_recovered else {}
                flooded = await self._flooded(cluster, engine, nodes)
        except (ShardliftError, TimeoutError) as error:
            problem = error.message if isinstance(error, ShardliftError) else f"no response within {_ANSWER_S:.0f} s"
            last = self._silent.get(cluster.id) or last or Reading(at)
            silent = Reading(at, problem=problem, since=last.since or at, earlier=last.nodes or last.earlier)
            self._silent[cluster.id] = silent
            return silent
        self._silent.pop(cluster.id, None)
        reading = Reading(at, health, nodes, lost=lost, flooded=flooded)
        if last is None or last.health is None:
            return reading
        spans = self._spans.setdefault(cluster.id, deque(maxlen=_SPANS_MAX))
        spans.append((at, Served.between(last.nodes, nodes, last.at)))
        recent = (load for end, load in spans if (at - end).total_seconds() < STEP_S)
        return replace(reading, load=sum(recent, Served()))

    async def _flooded(self, cluster: Cluster, engine: Engine, nodes: Sequence[NodeSeen]) -> tuple[str, ...]:
        """Return the nodes above the flood-stage watermark, refreshing the watermarks before reporting any."""
        read_s, known = self._watermarks.get(cluster.id, (-math.inf, ClusterSettings()))
        if self._clock.elapsed_s() - read_s > _WATERMARKS_S or _above_flood_stage(nodes, known):
            with suppress(EngineError):  # the cluster has just responded, so do not report it as unreachable
                known = await engine.settings(defaults=True)
                self._watermarks[cluster.id] = self._clock.elapsed_s(), known
        return _above_flood_stage(nodes, known)


def _above_flood_stage(nodes: Sequence[NodeSeen], settings: ClusterSettings) -> tuple[str, ...]:
    return tuple(
        node.name
        for node in (nodes if thresholds_enabled(settings) else ())
        if node.holds_data and not node.only_caches and node.disk_total_bytes and node.disk_available_bytes is not None
        if node.disk_available_bytes < (free_at_flood_stage(settings, node.disk_total_bytes) or 0)
    )


def _lost(copies: tuple[ShardCopy, ...]) -> dict[str, int]:
    lost = {copy.group for copy in copies} - {copy.group for copy in copies if copy.serving}
    return dict(Counter(index for index, _ in sorted(lost)))
