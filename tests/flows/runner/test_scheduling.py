"""Tests for which clusters a process works on, and in which order."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest
from sqlalchemy import update

from shardlift.execution.executor import StepEvent
from shardlift.model import Task, TaskStatus
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.store.tables import task
from tests.support.clusters.many_clusters import open_service_with_clusters
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow


@asynccontextmanager
async def start_background_runner(
    service: Service, observer: Callable[[StepEvent], None] = lambda _event: None
) -> AsyncIterator[None]:
    """Run a task runner in the background for the duration of the context."""
    parts = {"backend": service.backend, "settings": service.settings, "clock": service.clock, "observer": observer}
    work = asyncio.create_task(Runner(service.store, service.leases, **parts, min_poll_interval_s=0.05).run())
    try:
        yield
    finally:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)


async def wait_for_task_end(service: Service, task: Task) -> None:
    while (now := await service.load_task(task.id)).status is TaskStatus.RUNNING:
        await service.wait_for_task_change(task.id, now.revision, 60)


async def test_partially_upgraded_nodes_bypass_cluster_concurrency_limit(fast_home: Path) -> None:
    """A worker dies while upgrading nodes, and the remaining worker is limited to one cluster at a time."""
    async with open_service_with_clusters(fast_home, 3, clusters_max=1) as (service, worlds):
        first, *interrupted = [await world.start_upgrade() for world in worlds]
        async with service.store.database.write() as connection:
            ids = [stopped.id for stopped in interrupted]
            await connection.execute(update(task).where(task.c.id.in_(ids)).values(at_rest=False))
        started = asyncio.Event()

        def signal_task_start(event: StepEvent) -> None:
            if event.node in first.total:
                started.set()

        async with start_background_runner(service, signal_task_start):
            await started.wait()
            now = [await service.load_task(stopped.id) for stopped in interrupted]
            await service.abort(first.id)
            for entry in (first, *interrupted):
                await wait_for_task_end(service, entry)
        ends = [resumed.ended_at for resumed in now if resumed.ended_at is not None]
        assert ends, "a new upgrade waits until one of them has finished"
        assert max(resumed.steps[0].begin for resumed in now) < min(ends), "both tasks run in parallel"  # type: ignore[type-var]


async def test_all_interrupted_clusters_are_leased_before_work_starts(lab: SimulationLab) -> None:
    """Leases are acquired in batches of 20, and later batches must not wait for the work on the first."""
    first, store = await lab.submit_upgrade(), lab.service.store
    for number in range(20):
        new_id = str(uuid4())
        nodes = (replace(node, id=str(uuid4()), cluster_id=new_id, http_port=number) for node in lab.cluster.nodes)
        await store.add_cluster(replace(lab.cluster, id=new_id, name=f"films-{number}", nodes=tuple(nodes)))
        await store.add_task(replace(first, id=str(uuid4()), cluster_id=new_id))
    async with store.database.write() as connection:
        await connection.execute(update(task).values(at_rest=False))
    leased: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def count_leases(_when: str, _call: str, _where: str) -> None:
        if not leased.done():
            with closing(sqlite3.connect(lab.service.settings.database_path)) as database:
                leased.set_result(database.execute("SELECT count(*) FROM cluster WHERE lease_until > 0").fetchone()[0])

    lab.interceptor.read_fault = count_leases  # by the first sub-step, another task may have ended
    async with lab.run_tasks_in_background():
        assert await leased == 21
