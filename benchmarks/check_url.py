"""Measure the requests, response bytes, time and memory of `shardlift check URL` on a large cluster.

A fake cluster responds like real nodes. The command runs as a subprocess; a warm-up run fills the fake's cache.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

_COMMAND = Path(sys.executable).with_name("shardlift")
_FAN_OUT_PATHS = ("/_nodes", "/_tasks", "/_dangling", "/_stats", "/_recovery", "/_cat/shards")


def run_check(url: str, state_dir: str) -> dict[str, float]:
    """Run the command once, and return its time, CPU time and peak memory."""
    start_s = time.monotonic()
    command = subprocess.Popen(
        [_COMMAND, "check", url, "--to", "opensearch:3.4.0", "--json"],
        env=os.environ | {"SHARDLIFT_HOME": state_dir},
        stdout=subprocess.DEVNULL,
    )
    _, status, usage = os.wait4(command.pid, 0)
    command.returncode = os.waitstatus_to_exitcode(status)
    if command.returncode != 0:
        sys.exit(f"the check exited with code {command.returncode}")
    return {
        "wall, s": time.monotonic() - start_s,
        "CPU, s": usage.ru_utime + usage.ru_stime,
        "peak, MiB": usage.ru_maxrss / 1024,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--copies", type=int, default=40_000, help="shard copies in the whole cluster")
    parser.add_argument("--runs", type=int, default=3)
    args = parser.parse_args()
    members = [RestNode(f"data-{at}", zone=f"zone-{at % 3}") for at in range(args.nodes)]
    cluster = RestCluster(members, indices=args.copies // 2)
    with tempfile.TemporaryDirectory() as state_dir, serve_cluster(cluster) as url:
        run_check(url, state_dir)
        runs = []
        for _ in range(args.runs):
            cluster.requests.clear()
            runs.append(run_check(url, state_dir))
    requests = Table("request", "asks all nodes", "bytes")
    for target, size in sorted(cluster.requests, key=lambda request: -request[1]):
        path = target.partition("?")[0]
        requests.add_row(path, "yes" if path.startswith(_FAN_OUT_PATHS) else "", f"{size:,}")
    requests.add_row(f"{len(cluster.requests)} requests", "", f"{sum(size for _, size in cluster.requests):,}")
    console = Console(highlight=False, width=None if sys.stdout.isatty() else 120)
    console.print(requests)
    best = min(runs, key=lambda run: run["CPU, s"])
    console.print(", ".join(f"{name}: {value:.1f}" for name, value in best.items()))


if __name__ == "__main__":
    main()
