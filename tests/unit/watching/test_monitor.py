"""Tests for the cluster monitor: latency from counters that reset on node restart, and a task's time series."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

from sqlalchemy import update

from shardlift.errors import EngineError
from shardlift.model import ClusterSettings, Health
from shardlift.model.time_series import POINTS_MAX, Point, Served, TimeSeries
from shardlift.store.sqlite import open_database
from shardlift.store.store import Store
from shardlift.store.tables import step
from shardlift.store.time_series import series_of
from shardlift.watching.monitor import Monitor, Reading
from shardlift.watching.recorder import Recorder
from tests.support.api.api_client import HandClock
from tests.support.clusters.observations import CLUSTER, NAMES, member
from tests.support.clusters.samples import IMAGE, START, make_cluster, make_task

NODES = tuple(map(member, NAMES))


class Backend:
    """A fake backend whose cluster reports `nodes`, or is unreachable if there are none.

    Health requests block while the backend's asyncio event is cleared.
    """

    def __init__(self) -> None:
        self.nodes, self.answers, self.persistent = (), asyncio.Event(), {}
        self.answers.set()

    @asynccontextmanager
    async def engine(self, _cluster):
        yield self

    async def health(self):
        await self.answers.wait()
        if not self.nodes:
            raise EngineError("no node answers")
        return SimpleNamespace(status=Health.GREEN)

    async def nodes_with_load(self):
        return self.nodes

    async def settings(self, *, defaults: bool):
        assert defaults, "a watermark can come from the configuration file"
        return ClusterSettings(self.persistent)


def loaded(node, process: str, searches: int, ms: int, started_ms: int = 0):
    return replace(node, ephemeral_id=process, search_total=searches, search_time_ms=ms, started_at_ms=started_ms)


async def test_a_cluster_is_silent_since_its_first_missing_answer_also_if_nobody_has_looked() -> None:
    backend, clock = Backend(), HandClock()
    monitor = Monitor(backend, clock)
    first = await monitor.read(CLUSTER)
    clock.forward(600)
    assert (await monitor.read(CLUSTER)).since == first.at
    for backend.nodes in (NODES, ()):
        clock.forward(600)
        last = await monitor.read(CLUSTER)
    assert last.since == last.at


async def test_the_flood_stage_is_that_of_the_cluster() -> None:
    backend, clock = Backend(), HandClock()
    monitor, full = Monitor(backend, clock), replace(NODES[0], disk_available_bytes=40)
    others = [
        replace(full, name=role, roles=frozenset({role})) for role in ("data_frozen", "cluster_manager", "ingest")
    ]
    backend.nodes, disk = (full, *others, NODES[1]), "cluster.routing.allocation.disk."
    for backend.persistent, after_s, flooded in (
        ({}, 60, (full.name,)),
        ({f"{disk}watermark.flood_stage": "97%"}, 60, ()),
        ({f"{disk}watermark.flood_stage": "950b"}, 600, (full.name, NODES[1].name)),
        ({f"{disk}threshold_enabled": "false"}, 60, ()),
    ):
        clock.forward(after_s)
        assert (await monitor.read(CLUSTER)).flooded == flooded, backend.persistent


async def test_only_the_time_between_two_readings_counts() -> None:
    backend, clock = Backend(), HandClock()
    monitor, (one, two, three) = Monitor(backend, clock), NODES[:3]

    async def read(*nodes) -> Reading:
        backend.nodes = nodes
        clock.forward(60)
        return await monitor.read(CLUSTER)

    assert (await read(loaded(one, "a", 100, 500), loaded(two, "b", 100, 1500))).load is None
    restarted = loaded(two, "c", 10, 100, int(clock.now().timestamp() * 1000) + 1)
    second = await read(loaded(one, "a", 110, 800), restarted, loaded(three, "old", 9000, 9))
    assert second.load.search_ms == 20
    silent, still = await read(), await read()
    assert (still.health, still.problem, still.since) == (None, "no node answers", silent.at)
    assert still.earlier == second.nodes


async def test_a_cluster_is_read_once_for_all_who_look_and_an_old_reading_is_none() -> None:
    backend, clock = Backend(), HandClock()
    monitor, backend.nodes = Monitor(backend, clock), NODES
    first = await monitor.read(CLUSTER)
    assert await monitor.read(CLUSTER) is first
    backend.answers.clear()
    clock.forward(10)
    assert await monitor.read(CLUSTER, patience_s=0) is first
    clock.forward(51)
    assert (await monitor.read(CLUSTER, patience_s=0)).health is None
    backend.answers.set()
    assert (await monitor.read(CLUSTER)).health is not None


def test_a_long_series_keeps_its_sums_and_its_slowest_moment() -> None:
    series = TimeSeries()
    for at in range(1000):
        series = series.with_point(Point(START + timedelta(seconds=15 * at), Served(1, 900 if at == 7 else 10), at))
    assert POINTS_MAX / 2 <= len(series.points) <= POINTS_MAX
    assert (series.total.searches, series.slowest.load.search_ms, series.points[-1].bytes_moved) == (1000, 900, 999)


async def test_the_level_before_a_task_survives_a_restart_of_the_server(fast_home) -> None:
    backend, clock, cluster = Backend(), HandClock(), make_cluster("p1", IMAGE)
    async with open_database(fast_home / "shardlift.db") as database:
        store = Store(database)
        await store.add_project("p1", "p1", START)
        await store.add_cluster(cluster)
        recorder = Recorder(store, Monitor(backend, clock), clock)

        async def record(searches: int, ms: int, after_s: float) -> None:
            backend.nodes = (loaded(NODES[0], "a", searches, ms),)
            clock.forward(after_s)
            await recorder.record()
            await asyncio.sleep(0.01)  # an idle cluster is polled in the background

        await record(1000, 90_000, 0)  # slow in the past
        await record(1100, 91_200, 60)
        task = make_task(cluster, IMAGE)
        await store.add_task(task)
        async with database.write() as connection:
            await connection.execute(update(step).where(step.c.position == 0).values(begin=clock.now()))
        await record(1110, 91_500, 15)
        await record(1120, 92_100, 15)
        recorder = Recorder(store, Monitor(backend, clock), clock)
        await record(1130, 99_000, 15)
        series = await series_of(database, task.id)
    assert series.before.search_ms == 12
    assert [point.load and point.load.search_ms for point in series.points] == [30, 60, None]
    assert not series.is_whole
