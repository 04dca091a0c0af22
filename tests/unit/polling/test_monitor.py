"""Tests for the cluster monitor: latency from counters that reset on node restart, and a task's time series."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

from sqlalchemy import update

from shardlift.errors import EngineError
from shardlift.model import ClusterSettings, Health
from shardlift.model.time_series import POINTS_MAX, LoadCounters, Point, TimeSeries
from shardlift.polling.monitor import ClusterReading, Monitor
from shardlift.polling.recorder import TimeSeriesRecorder
from shardlift.store.sqlite import open_database
from shardlift.store.store import Store
from shardlift.store.tables import step
from shardlift.store.time_series import load_series
from tests.support.api.api_client import ManualClock
from tests.support.clusters.observations import CLUSTER, NAMES, make_observed_node
from tests.support.clusters.samples import IMAGE, START, make_cluster, make_task

NODES = tuple(map(make_observed_node, NAMES))


class FakeMonitorBackend:
    """A fake backend whose cluster reports `nodes`, or is unreachable if there are none.

    Health requests block while the backend's asyncio event is cleared.
    """

    def __init__(self) -> None:
        self.fetch_nodes, self.is_reachable, self.persistent = (), asyncio.Event(), {}
        self.is_reachable.set()

    @asynccontextmanager
    async def open_engine(self, _cluster):
        yield self

    async def fetch_health(self):
        await self.is_reachable.wait()
        if not self.fetch_nodes:
            raise EngineError("no node answers")
        return SimpleNamespace(status=Health.GREEN, nodes=len(self.fetch_nodes))

    async def fetch_nodes_with_load(self):
        return self.fetch_nodes

    async def fetch_settings(self, *, defaults: bool):
        assert defaults, "a watermark can come from the configuration file"
        return ClusterSettings(self.persistent)


def replace_search_stats(node, process: str, searches: int, ms: int, started_ms: int = 0):
    return replace(node, ephemeral_id=process, search_total=searches, search_time_ms=ms, started_at_ms=started_ms)


async def test_outage_start_is_first_failed_poll_despite_polling_gaps() -> None:
    backend, clock = FakeMonitorBackend(), ManualClock()
    monitor = Monitor(backend, clock)
    first = await monitor.read(CLUSTER)
    clock.advance(600)
    assert (await monitor.read(CLUSTER)).since == first.at
    for backend.fetch_nodes in (NODES, ()):
        clock.advance(600)
        last = await monitor.read(CLUSTER)
    assert last.since == last.at


async def test_red_cluster_is_reported_although_its_routing_table_cannot_be_read() -> None:
    class RedBackend(FakeMonitorBackend):
        async def fetch_health(self):
            return SimpleNamespace(status=Health.RED, nodes=len(NODES), is_state_recovered=True)

        async def fetch_shards(self):
            raise EngineError("no node responded")

    backend = RedBackend()
    backend.fetch_nodes = NODES
    reading = await Monitor(backend, ManualClock()).read(CLUSTER)
    assert (reading.nodes, reading.has_unavailable_shards) == (NODES, True)


async def test_flood_stage_follows_cluster_settings() -> None:
    backend, clock = FakeMonitorBackend(), ManualClock()
    monitor, full = Monitor(backend, clock), replace(NODES[0], disk_available_bytes=40)
    others = [
        replace(full, name=role, roles=frozenset({role})) for role in ("data_frozen", "cluster_manager", "ingest")
    ]
    backend.fetch_nodes, disk = (full, *others, NODES[1]), "cluster.routing.allocation.disk."
    for backend.persistent, after_s, flooded in (
        ({}, 60, (full.name,)),
        ({f"{disk}watermark.flood_stage": "97%"}, 60, ()),
        ({f"{disk}watermark.flood_stage": "950b"}, 600, (full.name, NODES[1].name)),
        ({f"{disk}threshold_enabled": "false"}, 60, ()),
    ):
        clock.advance(after_s)
        assert (await monitor.read(CLUSTER)).flood_stage_nodes == flooded, backend.persistent


async def test_latency_is_computed_between_consecutive_readings() -> None:
    backend, clock = FakeMonitorBackend(), ManualClock()
    monitor, (one, two, three) = Monitor(backend, clock), NODES[:3]

    async def poll_cluster(*nodes) -> ClusterReading:
        backend.fetch_nodes = nodes
        clock.advance(60)
        return await monitor.read(CLUSTER)

    assert (
        await poll_cluster(replace_search_stats(one, "a", 100, 500), replace_search_stats(two, "b", 100, 1500))
    ).load is None
    restarted = replace_search_stats(two, "c", 10, 100, int(clock.now().timestamp() * 1000) + 1)
    second = await poll_cluster(
        replace_search_stats(one, "a", 110, 800), restarted, replace_search_stats(three, "old", 9000, 9)
    )
    assert second.load.search_ms == 20
    unreachable, still = await poll_cluster(), await poll_cluster()
    assert (still.health, still.problem, still.since) == (None, "no node answers", unreachable.at)
    assert still.last_known_nodes == second.nodes


async def test_readings_are_cached_until_stale() -> None:
    backend, clock = FakeMonitorBackend(), ManualClock()
    monitor, backend.fetch_nodes = Monitor(backend, clock), NODES
    first = await monitor.read(CLUSTER)
    assert await monitor.read(CLUSTER) is first
    backend.is_reachable.clear()
    clock.advance(10)
    assert await monitor.read(CLUSTER, timeout_s=0) is first
    clock.advance(51)
    assert (await monitor.read(CLUSTER, timeout_s=0)).health is None
    backend.is_reachable.set()
    assert (await monitor.read(CLUSTER)).health is not None


def test_downsampled_series_keeps_totals_and_peak_latency() -> None:
    series = TimeSeries()
    for at in range(1000):
        series = series.add_point(
            Point(START + timedelta(seconds=15 * at), LoadCounters(1, 900 if at == 7 else 10), at)
        )
    assert POINTS_MAX / 2 <= len(series.points) <= POINTS_MAX
    assert (series.total.searches, series.slowest.load.search_ms, series.points[-1].bytes_moved) == (1000, 900, 999)


async def test_baseline_latency_survives_server_restart(fast_home) -> None:
    backend, clock, cluster = FakeMonitorBackend(), ManualClock(), make_cluster("p1", IMAGE)
    async with open_database(fast_home / "shardlift.db") as database:
        store = Store(database)
        await store.add_project("p1", "p1", START)
        await store.add_cluster(cluster)
        recorder = TimeSeriesRecorder(store, Monitor(backend, clock), clock)

        async def record_sample(searches: int, ms: int, after_s: float) -> None:
            backend.fetch_nodes = (replace_search_stats(NODES[0], "a", searches, ms),)
            clock.advance(after_s)
            await recorder.record_points()
            await asyncio.sleep(0.01)  # an idle cluster is polled in the background

        await record_sample(1000, 90_000, 0)  # slow in the past
        await record_sample(1100, 91_200, 60)
        task = make_task(cluster, IMAGE)
        await store.add_task(task)
        async with database.write() as connection:
            await connection.execute(update(step).where(step.c.position == 0).values(begin=clock.now()))
        await record_sample(1110, 91_500, 15)
        await record_sample(1120, 92_100, 15)
        recorder = TimeSeriesRecorder(store, Monitor(backend, clock), clock)
        await record_sample(1130, 99_000, 15)
        series = await load_series(database, task.id)
    assert series.before.search_ms == 12
    assert [point.load and point.load.search_ms for point in series.points] == [30, 60, None]
    assert not series.is_complete
