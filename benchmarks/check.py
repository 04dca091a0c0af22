"""Measure the time and memory of `shardlift check` for clusters of 10 to 1,000 nodes.

This covers the rules, the plan and the dry run, but no REST requests. Each size runs in a separate process, whose peak
memory includes the simulated cluster.
"""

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

from benchmarks.moves import make_balanced_scenario
from shardlift.model import AWARENESS_ATTRIBUTES, ClusterSettings, Observation
from shardlift.planning.plan.dry_run import simulate_plan
from shardlift.planning.plan.planner import build_draft_plan, plan_upgrade
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB
from trials.cluster import TARGET, build_cluster_record, build_simulated_cluster
from trials.virtual_time import VirtualClock, run_in_virtual_time

_COPIES_PER_NODE = 100
_COPY_BYTES = 500 * MIB


def measure_check(nodes: int, *, aware: bool, runs: int) -> dict[str, Any]:
    """Check the same cluster `runs` times and return the measurements of the fastest run."""
    scenario = make_balanced_scenario(nodes, _COPIES_PER_NODE, _COPY_BYTES)

    async def build_rule_input() -> RuleInput:
        clock = VirtualClock()
        cluster = build_cluster_record(scenario, clock.now)
        world = build_simulated_cluster(scenario, cluster, clock)
        observation: Observation = await SimEngine(world).observe()
        if aware:
            observation = replace(observation, settings=ClusterSettings({AWARENESS_ATTRIBUTES: world.zone_attribute}))
        return RuleInput(observation, cluster, TARGET, scenario.strategy)

    rule_input = run_in_virtual_time(build_rule_input())
    rows = []
    for _ in range(runs):
        start_s, cpu_s = time.perf_counter(), time.process_time()
        plan, _ = plan_upgrade(rule_input)
        planned_s = time.perf_counter()
        dry_run = simulate_plan(rule_input, plan or build_draft_plan(rule_input))
        done_s = time.perf_counter()
        rows.append(
            {
                "nodes": nodes,
                "copies": len(rule_input.observation.shards),
                "aware of zones": "yes" if aware else "no",
                "check, s": round(done_s - start_s, 3),
                "rules and plan, s": round(planned_s - start_s, 3),
                "dry run, s": round(done_s - planned_s, 3),
                "CPU, s": round(time.process_time() - cpu_s, 3),
                "peak, MiB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024,
                "moves": dry_run.copies,
                "stuck": sum(stuck.copies for stuck in dry_run.stuck),
            }
        )
    return min(rows, key=lambda row: row["check, s"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 30, 100, 300, 1000], help="cluster sizes")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument(
        "--one", choices=("aware", "unaware"), help="measure the first size in this process and print JSON"
    )
    args = parser.parse_args()
    if args.one:
        print(json.dumps(measure_check(args.sizes[0], aware=args.one == "aware", runs=args.runs)))
        return
    rows = []
    for mode in ("unaware", "aware"):
        for nodes in args.sizes:
            options = ["--sizes", str(nodes), "--runs", str(args.runs), "--one", mode]
            command = [sys.executable, "-m", "benchmarks.check", *options]
            rows.append(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))
    table = Table(*rows[0])
    for row in rows:
        table.add_row(*map(str, row.values()))
    Console(highlight=False, width=None if sys.stdout.isatty() else 120).print(table)


if __name__ == "__main__":
    main()
