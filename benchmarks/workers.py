"""Measure the throughput and cost of 2,000 simulated upgrades with 1, 2 and 4 workers on one PostgreSQL server.

The clusters have no data, so that most of the work is Shardlift's own. All runs start from the same database.
"""

import argparse
import asyncio
import resource
import shutil
import sys
import tempfile
import time
from pathlib import Path

import psycopg

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from tests.support.databases.fleet import NEW, OLD, DatabaseProxy, Worker
from tests.support.databases.postgresql import PostgresServer, run_postgres_server

# Progress is measured in sub-steps, so that unfinished upgrades count proportionally.
_PROGRESS_QUERY = """
SELECT (SELECT count(*) FILTER (WHERE status = 'SUCCESS') * 1.0 / count(*) FROM step)::float,
    (SELECT xact_commit FROM pg_stat_database WHERE datname = current_database())
"""


async def prepare_database(state_dir: Path, url: str, clusters: int, speed: float) -> None:
    """Create the clusters and submit their upgrades, before any worker is running."""
    async with open_home_service(Settings(home=state_dir, database_url=url)) as service:
        project = (await service.create_project("bench")).project_id
        nodes = (NodeGroup(InstanceType.ESS, 3),)
        simulation = Simulation(data_bytes=0, speed=speed)
        semaphore = asyncio.Semaphore(200)

        async def submit_upgrade(number: int) -> None:
            request = CreateClusterRequest(project, f"bench-{number}", OLD, nodes, ("a",), "sim", simulation=simulation)
            async with semaphore:
                cluster = await service.create_cluster(request)
                await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.IN_PLACE))

        await asyncio.gather(*map(submit_upgrade, range(clusters)))


def measure_workers(
    state_dir: Path, server: PostgresServer, prepared: str, workers: int, args: argparse.Namespace
) -> str:
    """Run the workers on a copy of the prepared database, and return one row of the results table."""
    copy = Path(tempfile.mkdtemp(dir=state_dir.parent))
    shutil.copytree(state_dir, copy, dirs_exist_ok=True)
    url = server.create_database(prepared)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    running = [
        Worker(copy, DatabaseProxy(url), SHARDLIFT_PROJECT_CLUSTERS_MAX=str(args.clusters)) for _ in range(workers)
    ]
    for worker in running:
        worker.wait_until_ready()
    start_s = time.monotonic()
    with psycopg.connect(url, autocommit=True) as connection:
        first = connection.execute(_PROGRESS_QUERY).fetchone()
        while (last := connection.execute(_PROGRESS_QUERY).fetchone()) and last[0] < 1:
            if time.monotonic() - start_s > args.seconds:
                break
            time.sleep(1)
        took_s = time.monotonic() - start_s
    assert first is not None
    assert last is not None
    for worker in running:
        worker.shut_down()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    upgrades = (last[0] - first[0]) * args.clusters
    shutil.rmtree(copy)
    server.drop_database(url)
    return (
        f"| {workers} | {upgrades:.0f} in {took_s:.0f} s | {upgrades / took_s:.1f} | {cpu_s / upgrades:.2f} s |"
        f" {(last[1] - first[1]) / upgrades:.0f} |"
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=2000)
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument("--seconds", type=float, default=120, help="maximum duration of each run")
    parser.add_argument("--speed", type=float, default=1, help="simulated seconds per real second")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="shardlift-bench-"))
    state_dir = directory / "home"
    try:
        with run_postgres_server() as server:
            prepared = server.create_database()
            start_s = time.monotonic()
            asyncio.run(prepare_database(state_dir, prepared, args.clusters, args.speed))
            print(f"{args.clusters} upgrades submitted in {time.monotonic() - start_s:.0f} s", flush=True)
            print("| workers | upgrades | per second | CPU time per upgrade | transactions per upgrade |")
            print("|---|---|---|---|---|")
            for workers in args.workers:
                print(measure_workers(state_dir, server, prepared, workers, args), flush=True)
    finally:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
