"""Test that a worker continues its sub-step after a late lease renewal, if no other worker has taken over."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Policy, Simulation, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from tests.support.databases.fleet import NEW, OLD, Worker, create_instrumented_database, load_worker_log, run_fleet
from tests.support.databases.postgresql import run_postgres_server

_LATE_S = 9


async def wait_for_late_renewal(worker: Worker, late_before: int) -> None:
    async with asyncio.timeout(60):
        while count_late_renewals(worker) == late_before:  # noqa: ASYNC110
            await asyncio.sleep(0.2)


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

            late = count_late_renewals(worker)
            worker.freeze()
            await asyncio.sleep(_LATE_S)
            worker.send_signal(signal.SIGCONT)
            await wait_for_late_renewal(worker, late)

            late = count_late_renewals(worker)
            worker.relay.block_traffic()
            await asyncio.sleep(_LATE_S)
            worker.relay.resume_traffic()
            await wait_for_late_renewal(worker, late)
            assert load_worker_log(workers.url) == before, (
                "the epoch has not changed, and no sub-step has started again"
            )

            await service.abort(task.id)
            async with asyncio.timeout(120):
                while task.status is TaskStatus.RUNNING:
                    task = await service.wait_for_task_change(task.id, task.revision, 5)
