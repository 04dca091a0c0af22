"""Measure the wall time, CPU time and memory of 500 concurrent simulated upgrades in one process.

Half of the clusters have an injected fault that fails their upgrade once, and a tenth have a slow node. Each failed
upgrade is retried until it succeeds, as an automated client would do.
"""

import argparse
import asyncio
import resource
import sys
import time
from collections import Counter

import structlog

from shardlift.cli.logging_setup import configure_logs
from shardlift.config.settings import Settings
from shardlift.emulator.fault_requests import FaultRequest, FaultService
from shardlift.emulator.server import EmulatorOptions, run_emulator
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.model import Cluster, FaultKind, InstanceType, Simulation, Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.service.service import Service

_OLD = "opensearch:2.19.4"
_NEW = "opensearch:3.4.0"
_POLL_INTERVAL_S = 5.0
_RUNS_MAX = 5


async def run_benchmark(clusters: int, speed: float) -> Counter[str]:
    """Upgrade all clusters concurrently and return the number of upgrades for each outcome."""
    with create_temp_state_dir() as state_dir:
        settings = Settings(home=state_dir, port=0, clusters_max=clusters, project_clusters_max=clusters)
        async with run_emulator(settings, EmulatorOptions()) as (service, ready):
            start_s = time.monotonic()
            created = [await _create_cluster(service, ready.project_id, number, speed) for number in range(clusters)]
            print(f"{clusters} clusters created in {time.monotonic() - start_s:.0f} s")
            start_s = time.monotonic()
            tasks = await asyncio.gather(*(_upgrade_with_retries(service, cluster) for cluster in created))
            print(f"all upgraded in {time.monotonic() - start_s:.0f} s")
    return Counter(f"{task.status} in run {task.execute_times}" for task in tasks)


async def _create_cluster(service: Service, project_id: str, number: int, speed: float) -> Cluster:
    cluster = await service.create_cluster(
        CreateClusterRequest(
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
        await FaultService(service).add(cluster.id, fault)
    elif number % 10 == 1:
        await FaultService(service).add(cluster.id, FaultRequest(kind=FaultKind.SLOW, node="1", factor=5))
    return cluster


async def _upgrade_with_retries(service: Service, cluster: Cluster) -> Task:
    task = await service.upgrade(UpgradeRequest(cluster.id, _NEW, Strategy.DRAIN))
    while task.status is TaskStatus.RUNNING:
        await asyncio.sleep(_POLL_INTERVAL_S)
        task = await service.load_task(task.id)
        if task.status is TaskStatus.FAILED and task.execute_times < _RUNS_MAX:
            task = await service.retry(task.id)
    return task


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=500)
    parser.add_argument("--speed", type=float, default=60, help="simulated seconds per real second")
    args = parser.parse_args()
    configure_logs()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    outcomes = asyncio.run(run_benchmark(args.clusters, args.speed))
    usage = resource.getrusage(resource.RUSAGE_SELF)
    print("\n".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
    print(f"CPU {usage.ru_utime + usage.ru_stime:.0f} s, peak memory {usage.ru_maxrss // 1024} MiB")
    return 0 if all(outcome.startswith("SUCCESS") for outcome in outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
