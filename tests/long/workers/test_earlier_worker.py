"""Test of a worker from release 3e474f9c that shares a PostgreSQL database with the current server."""

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import Cluster, InstanceType, Simulation, TaskStatus, UpgradePathStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeKind, UpgradeRequest
from shardlift.service.service import Service
from tests.support.databases.fleet import NEW, OLD, DatabaseProxy, Worker, create_instrumented_database, wait_for_tasks
from tests.support.databases.postgresql import run_postgres_server

pytestmark = pytest.mark.timeout(1200)

_EARLIER, _OLDER = "3e474f9c", "opensearch:1.3.20"
# The earlier release runs this script, so it uses the module names of that release.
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


def extract_earlier_release(directory: Path) -> str:
    """Extract the source of the earlier release into a directory, and return its PYTHONPATH."""
    root = Path(__file__).parents[3]
    archive = subprocess.run(["git", "archive", _EARLIER, "src"], cwd=root, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
    return str(directory / "src")


async def create_simulated_cluster(service: Service, project: str, name: str, image: str) -> Cluster:
    nodes, data = (NodeGroup(InstanceType.ESS, 3),), Simulation(data_bytes=2**24, indices=1, speed=50)
    return await service.create_cluster(
        CreateClusterRequest(project, name, image, nodes, driver="sim", simulation=data)
    )


async def test_older_worker_does_not_start_upgrade_with_pending_reindex_or_rehearsal(
    fast_home: Path, tmp_path: Path
) -> None:
    release = extract_earlier_release(tmp_path)
    with run_postgres_server() as server, ExitStack() as workers:
        url = create_instrumented_database(server)

        async def start_worker(command: str, **settings: str) -> Worker:
            worker = Worker(fast_home, DatabaseProxy(url), command, **settings)
            workers.callback(worker.shut_down)
            await asyncio.to_thread(worker.wait_until_ready)
            return worker

        async with open_home_service(Settings(home=fast_home, database_url=url), role="test") as service:
            project, paths = (await service.create_project("p")).project_id, service.upgrade_paths
            ours, theirs = [
                await create_simulated_cluster(service, project, name, _OLDER) for name in ("ours", "theirs")
            ]
            waiting = await service.upgrade(
                UpgradeRequest((await create_simulated_cluster(service, project, "slow", OLD)).id, NEW)
            )
            with psycopg.connect(url) as connection:
                connection.execute("UPDATE task SET to_prepare = 'rehearse'")
            await service.upgrades.start(UpgradeRequest(ours.id, NEW, reindex=True), kind=UpgradeKind.PATH)
            first = await paths.load_latest(ours)
            settings = {"PYTHONPATH": release, "SHARDLIFT_HOME": str(fast_home), "SHARDLIFT_DATABASE_URL": url}
            queue = [sys.executable, "-c", _QUEUE, theirs.id, NEW]
            await asyncio.to_thread(subprocess.run, queue, env=os.environ | settings, check=True)

            earlier = await start_worker("worker", PYTHONPATH=release)
            (hop,) = await wait_for_tasks(service, [await service.load_task(first.task_id)])
            while not (await service.list_tasks(theirs.id)).total or waiting.id not in earlier.log.read_text():
                await service.clock.sleep(0.2)
            assert (hop.status, (await paths.load_latest(ours)).begun) == (TaskStatus.SUCCESS, 1)
            assert (await service.load_task(waiting.id)).begun_at is None

            await start_worker("serve")
            assert [task.status for task in await wait_for_tasks(service, [waiting])] == [TaskStatus.SUCCESS]
            for cluster in (ours, theirs):
                while [path.status for path in await paths.list_for_cluster(cluster)] != [UpgradePathStatus.SUCCESS]:
                    await service.clock.sleep(0.2)
                tasks = (await service.list_tasks(cluster.id)).items
                majors = [(service.backend.get_image(task.image_id).version.major, task.status) for task in tasks]
                assert majors == [(3, TaskStatus.SUCCESS), (2, TaskStatus.SUCCESS)]
            assert earlier.process.poll() is None
