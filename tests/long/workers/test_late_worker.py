"""Test that a worker continues its sub-step after a late lease renewal, if no other worker has taken over."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Policy, Simulation, TaskStatus
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.server.backends import open_home_service
from tests.support.databases.fleet import NEW, OLD, Worker, fleet, seen, witnessed
from tests.support.databases.postgresql import running

_LATE_S = 9


async def until_renewed(worker: Worker, late_before: int) -> None:
    async with asyncio.timeout(60):
        while count_late(worker) == late_before:  # noqa: ASYNC110
            await asyncio.sleep(0.2)


def count_late(worker: Worker) -> int:
    return worker.log.read_text().count("leases renewed late")


async def test_a_frozen_or_disconnected_worker_keeps_its_epoch(fast_home: Path) -> None:
    with running() as server, fleet(fast_home, server, witnessed(server), ("worker",)) as workers:
        (worker,) = workers.workers
        async with open_home_service(Settings(home=fast_home, database_url=workers.url), role="test") as service:
            project, nodes = (await service.create_project("p")).project_id, (NodeGroup(InstanceType.ESS, 3),)
            cluster = await service.create_cluster(
                CreateCluster(project, "books", OLD, nodes, driver="sim", simulation=Simulation(speed=50))
            )
            task = await service.upgrade(UpgradeRequest(cluster.id, NEW, policy=Policy(by_hand=True)))
            async with asyncio.timeout(120):
                while "you: on" not in (task.blocked_by or ""):
                    task = await service.wait_task(task.id, task.revision, 5)
            before = seen(workers.url)

            late = count_late(worker)
            worker.freeze()
            await asyncio.sleep(_LATE_S)
            worker.send(signal.SIGCONT)
            await until_renewed(worker, late)

            late = count_late(worker)
            worker.relay.cut()
            await asyncio.sleep(_LATE_S)
            worker.relay.repair()
            await until_renewed(worker, late)
            assert seen(workers.url) == before, "the epoch has not changed, and no sub-step has started again"

            await service.abort(task.id)
            async with asyncio.timeout(120):
                while task.status is TaskStatus.RUNNING:
                    task = await service.wait_task(task.id, task.revision, 5)
