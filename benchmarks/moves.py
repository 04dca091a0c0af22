"""Measure the bytes copied and the duration of each strategy, compared with scripts of the documented procedures.

All run on the same clusters. Simulated clusters use virtual time, and real ones run on this machine.
docs/dev/benchmarks.md explains the targets and the columns.
"""

import argparse
import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass

import structlog
from rich.console import Console
from rich.table import Table

from benchmarks.plain_upgrade import PlainUpgrade
from shardlift.cli.logging_setup import configure_logs
from shardlift.config.settings import Settings
from shardlift.demo.client import ClientRequest, ClusterClient
from shardlift.demo.environment import DemoOptions, open_demo_environment
from shardlift.demo.runner import cancel_on_sigterm
from shardlift.demo.sample_data import require_response
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.execution.executor import StepEvent
from shardlift.model import Cluster, Image, Strategy, SubStep, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.estimates.eta import compute_eta
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.entities import MIB
from shardlift.store.sqlite_schema import migrate
from shardlift.timing.clock import Clock
from trials.cluster import IMAGES, PROJECT, TARGET, build_cluster_record, build_simulated_cluster
from trials.process import SimulatedProcess
from trials.scenario import ScenarioIndex, ScenarioNode, TrialScenario
from trials.virtual_time import VirtualClock, run_in_virtual_time

PLAIN = "plain drain"
BARE = "bare in place"
# Poll intervals: once per second for the documented script, and as fast as the engine allows for the bare one.
_POLL_INTERVALS_S = {PLAIN: 1.0, BARE: 0.05}
_STRATEGIES = (*map(str, Strategy), *_POLL_INTERVALS_S)
_ZONES = ("zone-a", "zone-b", "zone-c")
_BYTES_PER_S = 40 * MIB  # the engines' default for indices.recovery.max_bytes_per_sec
_STATS_REFRESH_WAIT_S = 12.0  # the engines refresh sizes and retention leases every 10 s


@dataclass(frozen=True, slots=True)
class BenchmarkCluster:
    """A green cluster, and the image to upgrade it to."""

    service: Service
    cluster: Cluster
    target: Image
    clock: Clock


@dataclass(frozen=True, slots=True)
class StrategyMeasurement:
    """The measurements of one upgrade with one strategy.

    `walk_bytes`: bytes copied until the last node rejoined.
    `bytes_moved`: the same, plus the final rebalancing.
    `eta_error`: the ETA error after a quarter of the nodes, as a fraction of the remaining time.
    """

    ended: str
    data_bytes: int
    walk_bytes: int
    bytes_moved: int
    wall_s: float
    boots_s: float
    eta_error: float | None = None

    def to_row(self, strategy: str, nodes: int) -> dict[str, object]:
        targets = {"surge": 1.02, "drain": 1.05 * (1 + 1 / nodes), "in_place": 0.02, "auto": 0.02}
        # No limit applies to the plain drain, which copies much data between nodes in parallel.
        limit_s = 0.0 if strategy == PLAIN else self.boots_s + self.walk_bytes / _BYTES_PER_S
        return {
            "ended": self.ended,
            "bytes / D": round(self.walk_bytes / self.data_bytes, 3),
            "aim": round(targets[strategy], 3) if strategy in targets else None,
            "with last balancing": round(self.bytes_moved / self.data_bytes, 3),
            "wall, s": round(self.wall_s, 1),
            "limit, s": round(limit_s, 1) or None,
            "wall / limit (aim 1.15)": round(self.wall_s / limit_s, 2) if limit_s else None,
            "error of ETA (aim 0.25)": None if self.eta_error is None else round(self.eta_error, 2),
        }


async def measure_strategy(stage: BenchmarkCluster, strategy: str, batch_size: int) -> StrategyMeasurement:
    """Upgrade the cluster with a Shardlift strategy or a baseline script, and return the measurements."""
    engine = stage.service.backend.open_engine(stage.cluster)
    try:
        data_bytes = sum(copy.size_bytes or 0 for copy in (await engine.observe()).shards)
        if strategy in _POLL_INTERVALS_S:
            driver = stage.service.backend.get_driver(stage.cluster.driver)
            await driver.prepare_image(stage.target)  # not timed: Shardlift's time also starts with the first node
            script = PlainUpgrade(engine, driver, stage.clock, stage.cluster, stage.target, _POLL_INTERVALS_S[strategy])
            start_s = stage.clock.elapsed_s()
            outcome = await script.run(drain=strategy == PLAIN)
            moved = sum(script.recovered.values())
            return StrategyMeasurement(
                outcome, data_bytes, moved, moved, stage.clock.elapsed_s() - start_s, script.boots_s
            )
        task, eta_error = await _run_upgrade(stage, Strategy(strategy), batch_size)
        last = max(at for row in task.steps if (at := row.done_at))
        later = sum(
            recovery.bytes
            for recovery in await engine.fetch_recoveries()
            if recovery.started_at_ms > last.timestamp() * 1000
        )
        wall_s = (last - min(row.begin for row in task.steps if row.begin)).total_seconds()
        moved = task.bytes_moved
        return StrategyMeasurement(
            str(task.status), data_bytes, moved - later, moved, wall_s, _sum_startup_time_s(task), eta_error
        )
    finally:
        await engine.close()


async def _run_upgrade(stage: BenchmarkCluster, strategy: Strategy, batch_size: int) -> tuple[Task, float | None]:
    """Run an upgrade and return the finished task and its ETA error after a quarter of the nodes."""
    service = stage.service
    quarter = asyncio.Event()
    request = UpgradeRequest(stage.cluster.id, stage.target.id, strategy, batch_size=batch_size)
    task = await service.upgrade(request)
    done: set[str] = set()

    def track_progress(event: StepEvent) -> None:
        if event.kind == "journaled" and event.order is SubStep.TASK_STATUS_UPDATE:
            done.add(event.node)
            if len(done) >= len(stage.cluster.nodes) / 4:
                quarter.set()

    async def sample_eta() -> tuple[float, float | None]:
        await quarter.wait()
        now = stage.clock.now()
        estimate = compute_eta(await service.load_task(task.id), now)
        return now.timestamp(), None if estimate is None else estimate.left_s

    eta_task = asyncio.create_task(sample_eta())
    runner = Runner(
        service.store,
        service.leases,
        backend=service.backend,
        settings=service.settings,
        clock=stage.clock,
        observer=track_progress,
    )
    await runner.finish_pending_work()
    task = await service.load_task(task.id)
    if task.status is not TaskStatus.SUCCESS or task.ended_at is None:
        eta_task.cancel()
        return task, None
    at_s, estimate_s = await eta_task
    left_s = task.ended_at.timestamp() - at_s
    return task, None if estimate_s is None else abs(estimate_s - left_s) / left_s


def _sum_startup_time_s(task: Task) -> float:
    """Return the seconds spent waiting for node starts: the slowest node of each batch, plus all spare nodes."""
    boots = {
        row.node: (row.end - row.begin).total_seconds()
        for row in task.steps
        if row.order == SubStep.NODE_START and row.begin and row.end
    }
    spares = (row.evidence.get("spare_boot_s") for row in task.steps if row.order == SubStep.DATA_MIGRATION)
    return sum(max((boots.get(node.name, 0.0) for node in batch), default=0.0) for batch in task.plan.batches) + sum(
        seconds for seconds in spares if isinstance(seconds, int | float)
    )


def make_balanced_scenario(nodes: int, copies: int, copy_bytes: int) -> TrialScenario:
    """Return a fault-free scenario with `copies` shard copies per node and three master-eligible nodes."""
    roles = ("cluster_manager", "data", "ingest")
    shards = nodes * copies // 2
    return TrialScenario(
        seed=1,
        nodes=tuple(ScenarioNode(roles if at < 3 else roles[1:], _ZONES[at % 3], 8.0) for at in range(nodes)),  # noqa: PLR2004
        indices=tuple(ScenarioIndex(f"index-{at}", min(10, shards - at), 1, copy_bytes) for at in range(0, shards, 10)),
        strategy=Strategy.DRAIN,
    )


@asynccontextmanager
async def open_simulated_cluster(nodes: int, copies: int, copy_bytes: int) -> AsyncIterator[BenchmarkCluster]:
    """Yield a simulated cluster in virtual time."""
    clock = VirtualClock()
    scenario = make_balanced_scenario(nodes, copies, copy_bytes)
    cluster = build_cluster_record(scenario, clock.now)
    world = build_simulated_cluster(scenario, cluster, clock)
    with create_temp_state_dir() as state_dir:
        # The wall time is compared with the transfer time at the default recovery rate, so the rate must not be raised.
        settings = Settings(home=state_dir, cluster_lease_s=1e6, cluster_lease_renew_s=1e5, recovery_raise_max=1)
        migrate(settings.database_path)
        backend = SimBackend(world, IMAGES)
        process = SimulatedProcess(
            "bench", settings.database_path, lambda _process: backend, settings=settings, clock=clock
        )
        try:
            await process.service.store.add_project(PROJECT, "bench", clock.now())
            await process.service.store.add_cluster(cluster)
            yield BenchmarkCluster(process.service, cluster, TARGET, clock)
        finally:
            await process.close()


@asynccontextmanager
async def open_real_cluster(options: DemoOptions, small_indices: int) -> AsyncIterator[BenchmarkCluster]:
    """Yield a cluster of real nodes with `small_indices` additional indices of 6 shard copies each."""
    async with open_demo_environment(options, print_progress) as environment:
        async with ClusterClient(environment.urls, timeout_s=60, deadline_s=120) as client:
            body = json.dumps({"settings": {"index": {"number_of_shards": 3, "number_of_replicas": 1}}}).encode()
            for number in range(small_indices):
                await require_response(
                    client, ClientRequest("PUT", f"/small-{number}?wait_for_active_shards=all", body), "no small index"
                )
            await require_response(client, ClientRequest("POST", "/_flush"), "the flush failed")
        # Without this wait, the reported data size is too small and the first node has to wait for its retention
        # leases.
        await asyncio.sleep(_STATS_REFRESH_WAIT_S)
        yield BenchmarkCluster(environment.service, environment.cluster, environment.target, environment.service.clock)


async def run_benchmark(where: str, nodes: int, strategy: str, args: argparse.Namespace) -> dict[str, object]:
    stage: AbstractAsyncContextManager[BenchmarkCluster]
    if where == "simulated":
        stage = open_simulated_cluster(nodes, args.copies, args.copy_mib * MIB)
    else:
        zones = _ZONES if args.batch_size > 1 else _ZONES[:1]
        options = DemoOptions(args.source, args.target, nodes, args.docs, zones=zones)
        stage = open_real_cluster(options, args.small_indices)
    async with stage as ready:
        result = await measure_strategy(ready, strategy, args.batch_size)
    return {"where": where, "nodes": nodes, "strategy": strategy, **result.to_row(strategy, nodes)}


def print_progress(text: str) -> None:
    print(f"[{time.monotonic() - _START_S:6.1f} s] {text}", file=sys.stderr, flush=True)


def print_results(rows: Sequence[dict[str, object]]) -> None:
    table = Table(*rows[0], title="bytes copied, as a share of all shard copies (D)", title_justify="left")
    for row in rows:
        table.add_row(*("" if cell is None else str(cell) for cell in row.values()))
    Console(highlight=False, width=None if sys.stdout.isatty() else 180).print(table)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--simulated", type=int, nargs="*", default=[10, 100, 1000], help="cluster sizes")
    parser.add_argument("--real", type=int, nargs="*", default=[3, 6], help="cluster sizes")
    parser.add_argument("--strategies", nargs="+", choices=_STRATEGIES, default=_STRATEGIES)
    parser.add_argument("--copies", type=int, default=10, help="shard copies on each simulated node")
    parser.add_argument("--copy-mib", type=int, default=1024, help="size of each simulated shard copy")
    parser.add_argument("--docs", type=int, default=40_000, help="documents in each real cluster")
    parser.add_argument("--small-indices", type=int, default=0, help="extra indices on real nodes, with 6 copies each")
    parser.add_argument("--batch-size", type=int, default=1, help="nodes per batch; real clusters then use three zones")
    parser.add_argument("--source", default=DemoOptions().source, help="initial image of real nodes")
    parser.add_argument("--target", default=DemoOptions().target, help="target image of real nodes")
    args = parser.parse_args()
    configure_logs()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    rows = []
    for where, sizes in (("simulated", args.simulated), ("real", args.real)):
        for nodes in sizes:
            for strategy in args.strategies:
                work = run_benchmark(where, nodes, strategy, args)
                rows.append(run_in_virtual_time(work) if where == "simulated" else asyncio.run(cancel_on_sigterm(work)))
                print_progress(json.dumps(rows[-1]))
    if rows:
        print_results(rows)
    return 0


_START_S = time.monotonic()

if __name__ == "__main__":
    sys.exit(main())
