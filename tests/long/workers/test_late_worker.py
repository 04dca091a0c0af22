"""Test that a worker continues its sub-step after a late lease renewal, if no other worker has taken over."""

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path

import psycopg

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Policy, Simulation, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from tests.support.databases.fleet import NEW, OLD, Worker, create_instrumented_database, load_worker_log, run_fleet
from tests.support.databases.postgresql import run_postgres_server

_LATE_S = 9


async def interrupt(worker: Worker, url: str, pause: Callable[[], None], resume: Callable[[], None]) -> None:
    """Pause the worker between two transactions until its lease has expired, and wait for the late renewal.

    PostgreSQL ends a write transaction that is idle for 4 s. The worker then claims a new epoch, as after a crash.
    """
    async with asyncio.timeout(60):
        pause()
        while await has_open_transaction(url):
            resume()
            await asyncio.sleep(0.3)
            pause()
    late_before = count_late_renewals(worker)
    await asyncio.sleep(_LATE_S)
    resume()
    async with asyncio.timeout(60):
        while count_late_renewals(worker) == late_before:  # noqa: ASYNC110
            await asyncio.sleep(0.2)


async def has_open_transaction(url: str) -> bool:
    """Return whether another session is in a transaction, once the statements on their way have arrived."""
    await asyncio.sleep(1)
    async with await psycopg.AsyncConnection.connect(url, autocommit=True) as connection:
        sessions = await connection.execute(
            "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' "
            "AND pid <> pg_backend_pid() AND xact_start IS NOT NULL"
        )
        return await sessions.fetchone() is not None


def count_late_renewals(worker: Worker) -> int:
    return worker.log.read_text().count("leases renewed late")


async def test_frozen_or_disconnected_worker_keeps_lease_epoch(fast_home: Path) -> None:
    with (
        run_postgres_server() as server,
        run_fleet(fast_home, server, create_instrumented_database(server), ("worker",)) as workers,
    ):
        (worker,) = workers.workers
        async with open_home_service(Settings(home=fast_home, database_url=workers.url), role="test") as service:
            project, nodes = (await service.create_project("p")).project_id, (NodeGroup(InstanceType.ESS, 3),)
            cluster = await service.create_cluster(
                CreateClusterRequest(project, "books", OLD, nodes, driver="sim", simulation=Simulation(speed=50))
            )
            task = await service.upgrade(UpgradeRequest(cluster.id, NEW, policy=Policy(by_hand=True)))
            async with asyncio.timeout(120):
                while "you: on" not in (task.blocked_by or ""):
                    task = await service.wait_for_task_change(task.id, task.revision, 5)
            before = load_worker_log(workers.url)

            await interrupt(worker, workers.url, worker.freeze, lambda: worker.send_signal(signal.SIGCONT))
            await interrupt(worker, workers.url, worker.relay.block_traffic, worker.relay.resume_traffic)
            assert load_worker_log(workers.url) == before, (
                "the epoch has not changed, and no sub-step has started again"
            )

            await service.abort(task.id)
            async with asyncio.timeout(120):
                while task.status is TaskStatus.RUNNING:
                    task = await service.wait_for_task_change(task.id, task.revision, 5)
