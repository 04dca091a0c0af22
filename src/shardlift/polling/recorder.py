"""Recording of each running task's time series, for the charts in the web UI and the task report.

The baseline load must be known when a task starts, so a server also polls idle clusters once a minute.
"""

import asyncio
from collections.abc import Collection
from datetime import timedelta

import structlog

from shardlift.errors import NotFoundError, ShardliftError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, ClusterStatus, Task
from shardlift.model.downtime import is_in_downtime
from shardlift.model.time_series import STEP_S, LoadCounters, Point, TimeSeries
from shardlift.planning.estimates.transfer_progress import count_bytes_moved
from shardlift.polling.monitor import STALE_S, ClusterReading, Monitor
from shardlift.store.store import Store
from shardlift.store.time_series import load_series, write_series
from shardlift.timing.clock import Clock

_START_TOLERANCE = timedelta(seconds=2 * STEP_S)

_log = structlog.get_logger(__name__)


class TimeSeriesRecorder:
    """A recorder for the time series of all tasks at one site. Only one process runs it at a time."""

    def __init__(self, store: Store, monitor: Monitor, clock: Clock, site: str | None = None) -> None:
        self._store = store
        self._monitor = monitor
        self._clock = clock
        self._site = site
        self._clusters: dict[str, Cluster] = {}
        self._known: dict[str, tuple[TimeSeries, ClusterReading]] = {}
        self._polled_s = -STALE_S
        self._since = clock.now()

    async def run(self) -> None:
        """Record data points until canceled."""
        while True:  # runs for the life of the process
            try:
                await self.record_points()
            except ShardliftError as error:
                _log.warning("time series not recorded", error=error.message)
            except Exception:  # noqa: BLE001  (a recording error must not stop other work, such as starting a hop)
                _log.exception("time series not recorded")
            await self._clock.sleep(STEP_S - (self._clock.now().timestamp() - 1) % STEP_S)  # once per interval

    async def record_points(self) -> None:
        """Add a data point for each task that is running or has ended since the last call."""
        since, self._since = self._since, self._clock.now()
        started = [task for task in await self._store.list_recent_tasks(since) if task.begun_at is not None]
        if self._clock.elapsed_s() >= self._polled_s + STALE_S - STEP_S / 2:
            await self._poll_clusters(down={task.cluster_id for task in started if is_in_downtime(task)})
        results = await asyncio.gather(*map(self._extend_series, started))
        self._known = {task.id: result for task, result in zip(started, results, strict=True) if result is not None}
        if self._known:
            await write_series(self._store.database, {name: series for name, (series, _) in self._known.items()})

    async def _poll_clusters(self, down: Collection[str]) -> None:
        self._polled_s = self._clock.elapsed_s()
        _, clusters = await self._store.list_clusters(None)
        self._clusters = {candidate.id: candidate for candidate in clusters}
        for cluster in (candidate for candidate in clusters if candidate.id not in down):
            if (
                self._is_in_site(cluster)
                and cluster.status is ClusterStatus.AVAILABLE
                and get_cluster_type(cluster.driver).real
            ):
                await self._monitor.read(cluster, fresh_s=STALE_S / 2, timeout_s=0)

    def _is_in_site(self, cluster: Cluster) -> bool:
        return self._site in {None, cluster.site}

    async def _extend_series(self, task: Task) -> tuple[TimeSeries, ClusterReading] | None:
        try:
            cluster = self._clusters.get(task.cluster_id) or await self._store.load_cluster(task.cluster_id)
        except NotFoundError:
            return None
        if not self._is_in_site(cluster):
            return None
        now = self._clock.now()
        should_query = get_cluster_type(cluster.driver).real and not is_in_downtime(task)
        reading = await self._monitor.read(cluster, fresh_s=STEP_S / 3) if should_query else ClusterReading(now)
        series, last = self._known.get(task.id) or (
            await load_series(self._store.database, task.id),
            ClusterReading(now),
        )
        load = (
            None
            if last.health is None or reading.health is None
            else LoadCounters.from_samples(last.nodes, reading.nodes, last.at)
        )
        if not series.points:
            assert task.begun_at is not None, "only started tasks have a time series"
            in_time = now - task.begun_at <= _START_TOLERANCE
            series, load = (
                TimeSeries(self._get_baseline_load(task, reading if in_time else None)),
                reading.load if in_time else None,
            )
        return series.add_point(Point(min(now, task.ended_at or now), load, count_bytes_moved(task))), reading

    def _get_baseline_load(self, task: Task, first: ClusterReading | None) -> LoadCounters | None:
        """Return the cluster's load before the task started.

        If the monitor did not observe that period, the averages since node startup are used instead. They come from the
        task's first cluster reading, passed as `first`.
        """
        baseline = self._monitor.get_baseline_load(task.cluster_id, task.begun_at or task.created_at)
        return (
            LoadCounters.from_samples((), first.nodes)
            if baseline is None and first is not None and first.nodes
            else baseline
        )
