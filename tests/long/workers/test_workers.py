"""Tests in which three workers upgrade 200 simulated and 3 real clusters under every type of fault."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.demo.client import ClusterClient
from shardlift.demo.environment import fetch_images, fetch_node_versions
from shardlift.demo.probe import Probe, Rates
from shardlift.demo.sample_data import INDICES, create_indices, load_documents
from shardlift.demo.verification import verify_probe_writes
from shardlift.model import Cluster, InstanceType, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.service.service import Service
from tests.support.databases.fleet import (
    NEW,
    OLD,
    assert_fleet_recovered,
    build_next_release,
    create_instrumented_database,
    inject_worker_faults,
    replace_workers,
    run_fleet,
    submit_upgrades,
    wait_for_tasks,
)
from tests.support.databases.postgresql import run_postgres_server

pytestmark = pytest.mark.timeout(3600)

_SIMULATED, _REAL, _DOCUMENTS = 200, 3, 2000


@pytest.fixture
def home() -> Iterator[Path]:
    """A state directory that is accessible to the engines' users."""
    home = Path(tempfile.mkdtemp(prefix="shardlift-workers-"))
    home.chmod(0o755)
    yield home
    shutil.rmtree(home)


@asynccontextmanager
async def open_cluster_under_load(service: Service, project_id: str, number: int) -> AsyncIterator[Cluster]:
    """Yield a real cluster under client load, then assert that no request failed and no write was lost."""
    nodes = (NodeGroup(InstanceType.ESS, 3),)
    cluster = await service.create_cluster(
        CreateClusterRequest(project_id, f"real-{number}", OLD, nodes, ("a",), heap_mib=256)
    )
    try:
        urls = [node.url for node in cluster.nodes]
        async with ClusterClient(urls, timeout_s=60, deadline_s=300) as client:
            await create_indices(client)
            await load_documents(client, service.backend.get_image(OLD), _DOCUMENTS)
            probe, stop = Probe(client, INDICES, Rates(writes=5, searches=2)), asyncio.Event()
            running = asyncio.create_task(probe.run(stop))
            try:
                yield cluster
            finally:
                stop.set()
                await running
            assert (probe.writes.failures, probe.searches.failures) == ([], [])
            verification = await verify_probe_writes(client, urls, probe)
            assert verification.is_successful, verification
            print(
                f"{cluster.name}: all {verification.acknowledged} writes found; "
                f"versions {await fetch_node_versions(client, cluster)}"
            )
    finally:
        for node in cluster.nodes:  # even if its task is still running
            await service.backend.get_driver("local").delete_node(node)


async def test_workers_upgrade_200_simulated_and_3_real_clusters_under_faults(home: Path) -> None:
    with run_postgres_server() as server:
        url = create_instrumented_database(server)
        settings = Settings(home=home, database_url=url)
        await asyncio.to_thread(fetch_images, settings, (OLD, NEW))
        async with open_home_service(settings, role="test") as service, AsyncExitStack() as stack:
            tasks = await submit_upgrades(service, _SIMULATED, speed=4)  # they begin with the workers
            project_id = (await service.create_project("real")).project_id
            real = [
                await stack.enter_async_context(open_cluster_under_load(service, project_id, number))
                for number in range(_REAL)
            ]
            tasks += [await service.upgrade(UpgradeRequest(cluster.id, NEW)) for cluster in real]
            with run_fleet(home, server, url, SHARDLIFT_PROJECT_CLUSTERS_MAX="60") as workers:
                hits = await asyncio.to_thread(inject_worker_faults, workers, frozen_s=30)
                assert any(cluster.id in hit.clusters for hit in hits for cluster in real), (
                    "no fault hit a worker that was upgrading a real cluster"
                )
                ended = await wait_for_tasks(service, tasks)
                assert_fleet_recovered(workers, ended, hits)


async def test_upgrade_continues_while_workers_are_updated_to_newer_release(home: Path, tmp_path: Path) -> None:
    with run_postgres_server() as server:
        url = create_instrumented_database(server)
        settings = Settings(home=home, database_url=url)
        await asyncio.to_thread(fetch_images, settings, (OLD, NEW))
        async with open_home_service(settings, role="test") as service, AsyncExitStack() as stack:
            project_id = (await service.create_project("real")).project_id
            cluster = await stack.enter_async_context(open_cluster_under_load(service, project_id, 1))
            tasks = [await service.upgrade(UpgradeRequest(cluster.id, NEW))]
            with run_fleet(home, server, url, ("worker", "worker", "serve")) as workers:
                await asyncio.to_thread(replace_workers, workers, home, build_next_release(tmp_path))
                assert (await service.load_task(tasks[0].id)).status is TaskStatus.RUNNING, (
                    "the upgrade finished before the workers were replaced"
                )
                ended = await wait_for_tasks(service, tasks)
                assert_fleet_recovered(workers, ended)
