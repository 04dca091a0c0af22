"""Monitoring of cluster health, nodes and latency.

Results are cached, so that the load on a cluster does not grow with the number of clients that watch it.
"""

import asyncio
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import ConnectionProblem, EngineError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.model import Cluster, ClusterSettings, Health, ObservedHealth, ObservedNode, ShardCopy
from shardlift.model.disk import get_flood_stage_headroom, is_above_watermark
from shardlift.model.restore import IndexRestore
from shardlift.model.time_series import STEP_S, LoadCounters
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import active_timeout

FRESH_S = 10.0
STALE_S = 60.0
READ_WAIT_S = 2.0  # the longest that the web UI waits for a cluster
_RESPONSE_TIMEOUT_S = 25.0  # a slower cluster is considered unreachable
_BACKOFF_FACTOR = 9  # seconds to wait before the next query, per second that the last one took
_CONCURRENCY = 100
_CACHE_TTL_S = 2 * STALE_S
_BASELINE_PERIOD = timedelta(minutes=10)
_SPANS_MAX = 120
_WATERMARKS_TTL_S = 300.0  # watermarks rarely change, and the response is large

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ClusterReading:
    """The health, nodes and load of a cluster at one point in time.

    If the cluster is unreachable, `health` is None, `since` is the time at which it became unreachable, and `problem`
    gives the reason. If all three fields are unset, the query is still pending.

    `load`: the load over at least the last 15 seconds.
    `unavailable_shards`: the number of shards without an active copy, by index. Only set for a red cluster. It
    omits those that the engine is restoring.
    `restores`: the indices of each snapshot that the engine is restoring, or has failed to restore.
    `last_known_nodes`: the nodes in the last response, if the cluster is unreachable.
    `flood_stage_nodes`: the data nodes above the flood-stage watermark.
    `connection_problem`: the kind of `problem`.
    `unresponsive`: the members that are missing from `nodes`, because they did not respond.
    `archived`: the archived cluster settings, which make the cluster reject all settings updates.
    `has_uncounted_shards`: the cluster is red, but its routing table did not arrive in time.
    """

    at: datetime
    health: ObservedHealth | None = None
    nodes: tuple[ObservedNode, ...] = ()
    problem: str = ""
    since: datetime | None = None
    load: LoadCounters | None = None
    unavailable_shards: Mapping[str, int] = field(default_factory=dict)
    last_known_nodes: tuple[ObservedNode, ...] = ()
    flood_stage_nodes: tuple[str, ...] = ()
    connection_problem: ConnectionProblem | None = None
    unresponsive: tuple[str, ...] = ()
    archived: tuple[str, ...] = ()
    has_uncounted_shards: bool = False
    restores: tuple[IndexRestore, ...] = ()

    @property
    def has_unavailable_shards(self) -> bool:
        return bool(self.unavailable_shards) or self.has_uncounted_shards


@dataclass(slots=True)
class _CacheEntry:
    """A cached query result, with its start time, the minimum refresh interval and any refresh in progress.

    `ttl_s`: how long it is kept, which must exceed the age that any of its callers accepts.
    """

    value: Any = None
    requested_s: float = -math.inf
    min_interval_s: float = 0.0
    ttl_s: float = _CACHE_TTL_S
    refresh_task: asyncio.Task[None] | None = None


class Monitor:
    """A cache of cluster monitoring data, shared by all clients and the time series recorder."""

    def __init__(self, backend: ClusterBackend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._cache: dict[object, _CacheEntry] = {}
        self._spans: dict[str, deque[tuple[datetime, LoadCounters]]] = {}
        self._unreachable: dict[str, ClusterReading] = {}  # never evicted, to preserve `since`
        self._watermarks: dict[str, tuple[float, ClusterSettings]] = {}
        self._evicted_s = clock.elapsed_s()
        self._semaphore = asyncio.Semaphore(_CONCURRENCY)

    async def read(
        self, cluster: Cluster, *, fresh_s: float = FRESH_S, timeout_s: float = READ_WAIT_S
    ) -> ClusterReading:
        """Return the cluster's health, nodes and load.

        The cached reading is refreshed if it is older than `fresh_s` seconds, and discarded if it is older than a
        minute.
        """
        reading = await self.fetch_cached(
            cluster.id, lambda last: self._read_cluster(cluster, last), fresh_s, timeout_s
        )
        return reading or ClusterReading(self._clock.now())

    def get_cached_reading(self, cluster_id: str) -> ClusterReading:
        """Return the latest reading without querying the cluster. Readings older than a minute are discarded."""
        entry = self._cache.get(cluster_id, _CacheEntry())
        reading: ClusterReading | None = entry.value if self._clock.elapsed_s() - entry.requested_s <= STALE_S else None
        return reading or ClusterReading(self._clock.now())

    def get_baseline_load(self, cluster_id: str, until: datetime) -> LoadCounters | None:
        """Return the load that this process observed in the ten minutes before `until`."""
        loads = [load for at, load in self._spans.get(cluster_id) or () if until - _BASELINE_PERIOD < at <= until]
        return sum(loads, LoadCounters()) if loads else None

    async def fetch_cached[T](
        self, key: object, fetch: Callable[[T | None], Awaitable[T]], fresh_s: float, timeout_s: float = READ_WAIT_S
    ) -> T | None:
        """Return a query's cached result, refreshing it if needed. Returns None while there is no current result.

        The query function receives its previous result. Callers with the same key share a result for `fresh_s` seconds,
        or longer if the query is slow.
        """
        self._evict_stale_entries()
        entry = self._cache.setdefault(key, _CacheEntry())
        entry.ttl_s = max(entry.ttl_s, 2 * fresh_s)
        if entry.refresh_task is None and self._clock.elapsed_s() >= entry.requested_s + max(
            fresh_s, entry.min_interval_s
        ):
            entry.refresh_task = asyncio.create_task(self._refresh_entry(entry, fetch))
        if entry.refresh_task is not None:
            await asyncio.wait({entry.refresh_task}, timeout=timeout_s)
        value: T | None = entry.value
        return value if self._clock.elapsed_s() - entry.requested_s <= max(STALE_S, 2 * fresh_s) else None

    def _evict_stale_entries(self) -> None:
        """Periodically evict cache entries that have not been requested recently."""
        now_s = self._clock.elapsed_s()
        if now_s > self._evicted_s + STALE_S:
            self._cache = {
                key: entry
                for key, entry in self._cache.items()
                if entry.refresh_task or now_s - entry.requested_s < entry.ttl_s
            }
            self._spans = {key: spans for key, spans in self._spans.items() if key in self._cache}
            self._watermarks = {key: watermarks for key, watermarks in self._watermarks.items() if key in self._cache}
            self._evicted_s = now_s

    async def _refresh_entry(self, entry: _CacheEntry, fetch: Callable[[Any], Awaitable[object]]) -> None:
        async with self._semaphore:
            started_s = self._clock.elapsed_s()
            try:
                entry.value = await fetch(entry.value)
            except ShardliftError:
                entry.value = None
            except Exception:  # noqa: BLE001  (nobody awaits this task)
                entry.value = None
                _log.exception("cluster_not_read")
            finally:
                rest_s = (1 + _BACKOFF_FACTOR) * (self._clock.elapsed_s() - started_s)
                entry.requested_s, entry.min_interval_s, entry.refresh_task = started_s, min(rest_s, STALE_S / 2), None

    async def _read_cluster(self, cluster: Cluster, last: ClusterReading | None) -> ClusterReading:
        at = self._clock.now()
        try:
            async with active_timeout(_RESPONSE_TIMEOUT_S), self._backend.open_engine(cluster) as engine:
                health = await engine.fetch_health()
                nodes = await engine.fetch_nodes_with_load()
                members = (await engine.fetch_members()).by_name if health.nodes > len(nodes) else {}
                unresponsive = tuple(sorted(members.keys() - {node.name for node in nodes}))
                is_red = health.status is Health.RED and health.is_state_recovered
                # A task makes copies initialize all the time, and Shardlift starts no restore during one.
                is_filling = health.status is Health.YELLOW and health.initializing and cluster.busy_with is None
                restores = await self._read_restores(cluster) if is_red or is_filling else ()
                lost = await self._read_unavailable_shards(cluster) if is_red else {}
                settings = await self._fetch_settings(cluster, engine, nodes)
        except (ShardliftError, TimeoutError) as error:
            problem = (
                error.message
                if isinstance(error, ShardliftError)
                else f"no response within {_RESPONSE_TIMEOUT_S:.0f} s"
            )
            kind = error.connection_problem if isinstance(error, ShardliftError) else None
            last = self._unreachable.get(cluster.id) or last or ClusterReading(at)
            unreachable = ClusterReading(
                at,
                problem=problem,
                since=last.since or at,
                last_known_nodes=last.nodes or last.last_known_nodes,
                connection_problem=kind or ConnectionProblem.NO_RESPONSE,
            )
            self._unreachable[cluster.id] = unreachable
            return unreachable
        self._unreachable.pop(cluster.id, None)
        flooded = _list_nodes_above_flood_stage(nodes, settings)
        reading = ClusterReading(
            at,
            health,
            nodes,
            unavailable_shards=_omit_restoring_shards(lost or {}, restores),
            restores=restores,
            has_uncounted_shards=lost is None,
            flood_stage_nodes=flooded,
            unresponsive=unresponsive,
            archived=settings.archived_keys,
        )
        if last is None or last.health is None:
            return reading
        spans = self._spans.setdefault(cluster.id, deque(maxlen=_SPANS_MAX))
        spans.append((at, LoadCounters.from_samples(last.nodes, nodes, last.at)))
        recent = (load for end, load in spans if (at - end).total_seconds() < STEP_S)
        return replace(reading, load=sum(recent, LoadCounters()))

    async def _read_unavailable_shards(self, cluster: Cluster) -> dict[str, int] | None:
        """Return the latest count, or None. A slow routing table must not delay or discard the rest of a reading."""

        async def count(_last: dict[str, int] | None) -> dict[str, int]:
            async with self._backend.open_engine(cluster) as engine:
                return _count_unavailable_shards(await engine.fetch_shards())

        return await self.fetch_cached(("unavailable shards", cluster.id), count, fresh_s=0)

    async def _read_restores(self, cluster: Cluster) -> tuple[IndexRestore, ...]:
        """Return the restores with pending primaries. If they are unknown, no shard counts as being restored."""

        async def fetch(_last: object) -> tuple[IndexRestore, ...]:
            async with self._backend.open_engine(cluster) as engine:
                restored = (await engine.restores.fetch_progress()).restored
            pending = {index.snapshot for index in restored if index.left}
            return tuple(index for index in restored if index.snapshot in pending)

        return await self.fetch_cached(("restores", cluster.id), fetch, fresh_s=0) or ()

    async def _fetch_settings(self, cluster: Cluster, engine: Engine, nodes: Sequence[ObservedNode]) -> ClusterSettings:
        """Return the cached cluster settings. If they indicate a problem, they are fetched again to confirm it."""
        read_s, known = self._watermarks.get(cluster.id, (-math.inf, ClusterSettings()))
        has_problem = known.archived_keys or _list_nodes_above_flood_stage(nodes, known)
        if has_problem or self._clock.elapsed_s() - read_s > _WATERMARKS_TTL_S:
            with suppress(EngineError):  # the cluster has just responded, so do not report it as unreachable
                known = await engine.fetch_settings(defaults=True)
                self._watermarks[cluster.id] = self._clock.elapsed_s(), known
        return known


def _list_nodes_above_flood_stage(nodes: Sequence[ObservedNode], settings: ClusterSettings) -> tuple[str, ...]:
    return tuple(
        node.name
        for node in nodes
        if node.is_data_node and not node.is_dedicated_frozen_node
        if any(is_above_watermark(disk, get_flood_stage_headroom, settings) for disk in node.disks)
    )


def _omit_restoring_shards(lost: Mapping[str, int], restores: Sequence[IndexRestore]) -> dict[str, int]:
    return dict(Counter(lost) - Counter({index.index: index.left - index.failed for index in restores}))


def _count_unavailable_shards(copies: tuple[ShardCopy, ...]) -> dict[str, int]:
    lost = {copy.group for copy in copies} - {copy.group for copy in copies if copy.is_serving}
    return dict(Counter(index for index, _ in sorted(lost)))
