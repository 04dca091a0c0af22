"""Tests that a real database that blocks writes for 15 s only delays requests, jobs and tasks.

The simulated trials cover stalls at every other point.
"""

import asyncio
import sqlite3
from collections.abc import Awaitable
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from shardlift.backends.composite import open_home_service
from shardlift.background.loops import run_all_loops
from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Simulation, TaskStatus, UpgradePathStatus
from shardlift.model.requests import Control, CreateClusterRequest, NodeGroup, UpgradeKind, UpgradeRequest
from shardlift.store.tables import metadata
from tests.support.databases.fleet import NEW, create_instrumented_database
from tests.support.databases.postgresql import run_postgres_server
from trials.path_controls import control_path

_STALL_S = 15


async def run_with_locked_database(settings: Settings, work: Awaitable[object]) -> None:
    """Start `work` while the database is locked, release the lock after a delay, and wait for `work` to finish."""
    if settings.database_url:
        other = psycopg.connect(settings.database_url)
        lock = f"LOCK TABLE {', '.join(metadata.tables)} IN EXCLUSIVE MODE"
    else:
        other, lock = sqlite3.connect(settings.database_path, timeout=60, check_same_thread=False), "BEGIN IMMEDIATE"
    with closing(other):
        await asyncio.to_thread(other.execute, lock)
        pending = asyncio.ensure_future(work)
        await asyncio.sleep(_STALL_S)
    await pending


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_upgrade_path_completes_despite_database_stalls(fast_home: Path, kind: str) -> None:
    with ExitStack() as stack:
        url = create_instrumented_database(stack.enter_context(run_postgres_server())) if kind == "postgresql" else ""
        settings = Settings(home=fast_home, database_url=url)
        async with open_home_service(settings, role="serve") as service, run_all_loops(service):
            project, paths = (await service.create_project("p")).project_id, service.upgrade_paths
            nodes, data = (NodeGroup(InstanceType.ESS, 3),), Simulation(data_bytes=2**30, indices=2, speed=10)
            cluster = await service.create_cluster(
                CreateClusterRequest(project, "books", "opensearch:1.3.20", nodes, driver="sim", simulation=data)
            )
            await run_with_locked_database(
                settings, service.upgrades.start(UpgradeRequest(cluster.id, NEW, reindex=True), kind=UpgradeKind.PATH)
            )
            task_id = (await paths.load_latest(cluster)).task_id
            while not (await service.load_task(task_id)).completed:
                await service.clock.sleep(0.1)
            await run_with_locked_database(settings, service.resume(task_id))
            while "indices to be rebuilt" not in ((await paths.load_latest(cluster)).waiting_for or ""):
                await service.clock.sleep(0.1)
            await run_with_locked_database(settings, control_path(service, Control.RESUME, cluster))
            while (path := await paths.load_latest(cluster)).status is UpgradePathStatus.RUNNING:
                # The next hop may wait for the rebuilt replicas. Any other scheduled retry follows an error.
                assert path.look_at is None or set(path.waits.evidence) == {"since"}, path.waiting_for
                await service.clock.sleep(0.1)
            tasks = (await service.list_tasks(cluster.id)).items
            assert [(task.status, task.execute_times) for task in tasks] == [(TaskStatus.SUCCESS, 1)] * 2
