"""Measure the wall time, CPU time and memory of 500 concurrent simulated upgrades in one process.

Half of the clusters have an injected fault that fails their upgrade once, and a tenth have a slow node. Each failed
upgrade is retried until it succeeds, as an automated client would do.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import sys
import time
from collections import Counter

import structlog

from shardlift.config.settings import Settings
from shardlift.emulator.fault_requests import FaultRequest, Faults
from shardlift.emulator.homes import temporary_home
from shardlift.emulator.server import Shape, emulating
from shardlift.model import Cluster, FaultKind, InstanceType, Simulation, Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.service.service import Service
from shardlift.text.logs import configure_logs

_OLD, _NEW = "opensearch:2.19.4", "opensearch:3.4.0"
_LOOK_S = 5.0
_RUNS_MAX = 5


async def bench(clusters: int, speed: float) -> Counter[str]:
    """Upgrade all clusters concurrently and return the number of upgrades for each outcome."""
    with temporary_home() as home:
        settings = Settings(home=home, port=0, clusters_max=clusters, project_clusters_max=clusters)
        async with emulating(settings, Shape()) as (service, ready):
            begun_s = time.monotonic()
            made = [await _created(service, ready.project_id, number, speed) for number in range(clusters)]
            print(f"{clusters} clusters created in {time.monotonic() - begun_s:.0f} s")
            begun_s = time.monotonic()
            ended = await asyncio.gather(*(_upgraded(service, cluster) for cluster in made))
            print(f"all upgraded in {time.monotonic() - begun_s:.0f} s")
    return Counter(f"{task.status} in run {task.execute_times}" for task in ended)


async def _created(service: Service, project_id: str, number: int, speed: float) -> Cluster:
    cluster = await service.create_cluster(
        CreateCluster(
            project_id,
            f"bench-{number}",
            _OLD,
            (NodeGroup(InstanceType.ESS, 3),),
            ("a", "b", "c"),
            "sim",
            simulation=Simulation(speed=speed),
        )
    )
    if number % 2 == 0:
        order = number // 2 % len(SubStep)
        fault = FaultRequest(kind=FaultKind.STEP, node=str(1 + number % 3), order=order)
        await Faults(service).add(cluster.id, fault)
    elif number % 10 == 1:
        await Faults(service).add(cluster.id, FaultRequest(kind=FaultKind.SLOW, node="1", factor=5))
    return cluster


async def _upgraded(service: Service, cluster: Cluster) -> Task:
    task = await service.upgrade(UpgradeRequest(cluster.id, _NEW, Strategy.DRAIN))
    while task.status is TaskStatus.RUNNING:
        await asyncio.sleep(_LOOK_S)
        task = await service.task(task.id)
        if task.status is TaskStatus.FAILED and task.execute_times < _RUNS_MAX:
            task = await service.retry(task.id)
    return task


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=500)
    parser.add_argument("--speed", type=float, default=60, help="seconds of the clusters in one of ours")
    given = parser.parse_args()
    configure_logs()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    ended = asyncio.run(bench(given.clusters, given.speed))
    used = resource.getrusage(resource.RUSAGE_SELF)
    print("\n".join(f"{count} {how}" for how, count in sorted(ended.items())))
    print(f"CPU {used.ru_utime + used.ru_stime:.0f} s, peak memory {used.ru_maxrss // 1024} MiB")
    return 0 if all(how.startswith("SUCCESS") for how in ended) else 1


if __name__ == "__main__":
    sys.exit(main())
