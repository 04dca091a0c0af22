"""Test of a worker from release 3e474f9c that shares a PostgreSQL database with the current server."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from shardlift.config.settings import Settings
from shardlift.model import Cluster, InstanceType, Simulation, TaskStatus, UpgradePathStatus
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeKind, UpgradeRequest
from shardlift.server.backends import open_home_service
from shardlift.service.service import Service
from tests.support.databases.fleet import NEW, OLD, Relay, Worker, until_ended, witnessed
from tests.support.databases.postgresql import running

pytestmark = pytest.mark.timeout(1200)

_EARLIER, _OLDER = "3e474f9c", "opensearch:1.3.20"
_QUEUE = """
import asyncio, sys
from shardlift.server.backends import open_home_service
from shardlift.service.requests import UpgradeRequest
from shardlift.settings import load_settings

async def main():
    async with open_home_service(load_settings()) as service:
        await service.upgrade_paths.queue([UpgradeRequest(sys.argv[1], sys.argv[2])], reindex=True)

asyncio.run(main())
"""


def earlier_release(folder: Path) -> str:
    """Extract the source of the earlier release into a directory, and return its PYTHONPATH."""
    root = Path(__file__).parents[3]
    archive = subprocess.run(["git", "archive", _EARLIER, "src"], cwd=root, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "x", "-C", folder], input=archive, check=True)
    return str(folder / "src")


async def cluster(service: Service, project: str, name: str, image: str) -> Cluster:
    nodes, data = (NodeGroup(InstanceType.ESS, 3),), Simulation(data_bytes=2**24, indices=1, speed=50)
    return await service.create_cluster(CreateCluster(project, name, image, nodes, driver="sim", simulation=data))


async def test_it_begins_no_hop_of_a_job_and_no_task_that_is_not_prepared(fast_home: Path, tmp_path: Path) -> None:
    release = earlier_release(tmp_path)
    with running() as server, ExitStack() as workers:
        url = witnessed(server)

        async def start(command: str, **settings: str) -> Worker:
            worker = Worker(fast_home, Relay(url), command, **settings)
            workers.callback(worker.end)
            await asyncio.to_thread(worker.wait_ready)
            return worker

        async with open_home_service(Settings(home=fast_home, database_url=url), role="test") as service:
            project, paths = (await service.create_project("p")).project_id, service.upgrade_paths
            ours, theirs = [await cluster(service, project, name, _OLDER) for name in ("ours", "theirs")]
            waiting = await service.upgrade(UpgradeRequest((await cluster(service, project, "slow", OLD)).id, NEW))
            with psycopg.connect(url) as connection:
                connection.execute("UPDATE task SET to_prepare = 'rehearse'")
            await service.upgrades.start(UpgradeRequest(ours.id, NEW, reindex=True), kind=UpgradeKind.PATH)
            first = await paths.newest(ours)
            settings = {"PYTHONPATH": release, "SHARDLIFT_HOME": str(fast_home), "SHARDLIFT_DATABASE_URL": url}
            queue = [sys.executable, "-c", _QUEUE, theirs.id, NEW]
            await asyncio.to_thread(subprocess.run, queue, env=os.environ | settings, check=True)

            earlier = await start("worker", PYTHONPATH=release)
            (hop,) = await until_ended(service, [await service.task(first.task_id)])
            while not (await service.tasks(theirs.id)).total or waiting.id not in earlier.log.read_text():
                await service.clock.sleep(0.2)
            assert (hop.status, (await paths.newest(ours)).begun) == (TaskStatus.SUCCESS, 1)
            assert (await service.task(waiting.id)).begun_at is None

            await start("serve")
            assert [one.status for one in await until_ended(service, [waiting])] == [TaskStatus.SUCCESS]
            for one in (ours, theirs):
                while [path.status for path in await paths.of_cluster(one)] != [UpgradePathStatus.SUCCESS]:
                    await service.clock.sleep(0.2)
                tasks = (await service.tasks(one.id)).items
                majors = [(service.backend.image(task.image_id).version.major, task.status) for task in tasks]
                assert majors == [(3, TaskStatus.SUCCESS), (2, TaskStatus.SUCCESS)]
            assert earlier.process.poll() is None
