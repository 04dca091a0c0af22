"""Measure the time and memory of `shardlift check` for clusters of 10 to 1,000 nodes.

This covers the rules, the plan and the dry run, but no REST requests. Each size runs in a separate process, whose peak
memory includes the simulated cluster.
"""

from __future__ import annotations

import argparse
import json
import resource
import subprocess
import sys
import time
from dataclasses import replace
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.moves import even_scenario
from shardlift.model import AWARE_OF, ClusterSettings, Observation
from shardlift.planning.plan.dry_run import forecast
from shardlift.planning.plan.planner import draft_plan, plan_upgrade
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.parts import MIB
from trials.cluster import TARGET, model_cluster, simulated
from trials.time import VirtualClock, run_virtual

_COPIES_PER_NODE = 100
_COPY_BYTES = 500 * MIB


def measure(nodes: int, *, aware: bool, runs: int) -> dict[str, Any]:
    """Check the same cluster `runs` times and return the measurements of the fastest run."""
    scenario = even_scenario(nodes, _COPIES_PER_NODE, _COPY_BYTES)

    async def observed() -> RuleInput:
        clock = VirtualClock()
        cluster = model_cluster(scenario, clock.now)
        world = simulated(scenario, cluster, clock)
        seen: Observation = await SimEngine(world).observe()
        if aware:
            seen = replace(seen, settings=ClusterSettings({AWARE_OF: world.zone_attribute}))
        return RuleInput(seen, cluster, TARGET, scenario.strategy)

    asked = run_virtual(observed())
    rows = []
    for _ in range(runs):
        begun_s, cpu_s = time.perf_counter(), time.process_time()
        plan, _ = plan_upgrade(asked)
        planned_s = time.perf_counter()
        dry_run = forecast(asked, plan or draft_plan(asked))
        done_s = time.perf_counter()
        rows.append(
            {
                "nodes": nodes,
                "copies": len(asked.seen.shards),
                "aware of zones": "yes" if aware else "no",
                "check, s": round(done_s - begun_s, 3),
                "rules and plan, s": round(planned_s - begun_s, 3),
                "dry run, s": round(done_s - planned_s, 3),
                "CPU, s": round(time.process_time() - cpu_s, 3),
                "peak, MiB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024,
                "moves": dry_run.copies,
                "stuck": sum(one.copies for one in dry_run.stuck),
            }
        )
    return min(rows, key=lambda row: row["check, s"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 30, 100, 300, 1000], help="numbers of nodes")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--one", choices=("aware", "unaware"), help="measure the first size here, and print JSON")
    given = parser.parse_args()
    if given.one:
        print(json.dumps(measure(given.sizes[0], aware=given.one == "aware", runs=given.runs)))
        return
    rows = []
    for one in ("unaware", "aware"):
        for nodes in given.sizes:
            options = ["--sizes", str(nodes), "--runs", str(given.runs), "--one", one]
            command = [sys.executable, "-m", "benchmarks.check", *options]
            rows.append(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))
    table = Table(*rows[0])
    for row in rows:
        table.add_row(*map(str, row.values()))
    Console(highlight=False, width=None if sys.stdout.isatty() else 120).print(table)


if __name__ == "__main__":
    main()
