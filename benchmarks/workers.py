"""Measure the throughput and cost of 2,000 simulated upgrades with 1, 2 and 4 workers on one PostgreSQL server.

The clusters have no data, so that most of the work is Shardlift's own. All runs start from the same database.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import shutil
import sys
import tempfile
import time
from pathlib import Path

import psycopg

from shardlift.config.settings import Settings
from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.server.backends import open_home_service
from tests.support.databases.fleet import NEW, OLD, Relay, Worker
from tests.support.databases.postgresql import Server, running

# Progress is measured in sub-steps, so that unfinished upgrades count proportionally.
_STATE = """
SELECT (SELECT count(*) FILTER (WHERE status = 'SUCCESS') * 1.0 / count(*) FROM step)::float,
    (SELECT xact_commit FROM pg_stat_database WHERE datname = current_database())
"""


async def prepare(home: Path, url: str, clusters: int, speed: float) -> None:
    """Create the clusters and submit their upgrades, before any worker is running."""
    async with open_home_service(Settings(home=home, database_url=url)) as service:
        project = (await service.create_project("bench")).project_id
        nodes, simulation = (NodeGroup(InstanceType.ESS, 3),), Simulation(data_bytes=0, speed=speed)
        at_once = asyncio.Semaphore(200)

        async def begin(number: int) -> None:
            asked = CreateCluster(project, f"bench-{number}", OLD, nodes, ("a",), "sim", simulation=simulation)
            async with at_once:
                cluster = await service.create_cluster(asked)
                await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.IN_PLACE))

        await asyncio.gather(*map(begin, range(clusters)))


def measure(home: Path, server: Server, prepared: str, workers: int, given: argparse.Namespace) -> str:
    """Run the workers on a copy of the prepared database, and return one row of the results table."""
    copy = Path(tempfile.mkdtemp(dir=home.parent))
    shutil.copytree(home, copy, dirs_exist_ok=True)
    url = server.create(prepared)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    running = [Worker(copy, Relay(url), SHARDLIFT_PROJECT_CLUSTERS_MAX=str(given.clusters)) for _ in range(workers)]
    for worker in running:
        worker.wait_ready()
    begun_s = time.monotonic()
    with psycopg.connect(url, autocommit=True) as connection:
        first = connection.execute(_STATE).fetchone()
        while (last := connection.execute(_STATE).fetchone()) and last[0] < 1:
            if time.monotonic() - begun_s > given.seconds:
                break
            time.sleep(1)
        took_s = time.monotonic() - begun_s
    assert first is not None
    assert last is not None
    for worker in running:
        worker.end()
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = used.ru_utime + used.ru_stime - before.ru_utime - before.ru_stime
    upgrades = (last[0] - first[0]) * given.clusters
    shutil.rmtree(copy)
    server.drop(url)
    return (
        f"| {workers} | {upgrades:.0f} in {took_s:.0f} s | {upgrades / took_s:.1f} | {cpu_s / upgrades:.2f} s |"
        f" {(last[1] - first[1]) / upgrades:.0f} |"
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=2000)
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument("--seconds", type=float, default=120, help="length of each run, if it does not end before")
    parser.add_argument("--speed", type=float, default=1, help="seconds of the clusters in one of ours")
    given = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="shardlift-bench-"))
    home = folder / "home"
    try:
        with running() as server:
            prepared = server.create()
            begun_s = time.monotonic()
            asyncio.run(prepare(home, prepared, given.clusters, given.speed))
            print(f"{given.clusters} upgrades submitted in {time.monotonic() - begun_s:.0f} s", flush=True)
            print("| workers | upgrades | per second | processor time of each | transactions of each |")
            print("|---|---|---|---|---|")
            for workers in given.workers:
                print(measure(home, server, prepared, workers, given), flush=True)
    finally:
        shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
