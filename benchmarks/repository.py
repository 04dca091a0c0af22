"""Measure the commands that use a large snapshot repository, on a fake cluster of each engine.

Each command runs in its own process without a server, and `upgrade` takes its default snapshot. Bytes are those of the
response bodies. The rate while waiting covers all requests from 5 seconds after the start of a snapshot to its end.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from rich.console import Console
from rich.table import Column, Table

from benchmarks.slow_master import Cli
from tests.support.clusters.rolling_server import RollingServer, serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState

_CLUSTER = "logs"
_TARGETS = {"opensearch": "3.4.0", "elasticsearch": "9.5.3"}
_SETTLE_MS = 5000  # the start of a snapshot also reads the templates and pipelines that are saved with it
# A process inherits the peak memory of its parent, and this one holds the fake. So a small process starts the command.
_LAUNCHER = (
    "import resource, subprocess, sys; "
    "code = subprocess.call(sys.argv[1:], stdout=sys.stderr); "
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss); "
    "sys.exit(code)"
)


def measure_command(cli: Cli, fake: RollingServer, *words: str) -> list[str]:
    """Return the seconds, the peak MiB, the MB read, and the MB per minute while its snapshot was running."""
    earlier = set(fake.repository.snapshots)
    fake.requests.clear()
    start_s = time.monotonic()
    command = [sys.executable, "-IS", "-c", _LAUNCHER, str(cli.executable), *words]
    result = subprocess.run(command, env=cli.environment, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{' '.join(words[:2])} exited with code {result.returncode}:\n{result.stderr[-3000:]}")
    took_s = time.monotonic() - start_s
    rate = ""
    for snapshot in (entry for name, entry in fake.repository.snapshots.items() if name not in earlier):
        since_ms, until_ms = snapshot.started_at_ms + _SETTLE_MS, snapshot.ended_at_ms
        waiting = sum(request.response_bytes for request in fake.requests if since_ms <= request.at_ms < until_ms)
        rate = f"{waiting / 1e6 * 60_000 / (until_ms - since_ms):.3f}"
    read_mb = sum(request.response_bytes for request in fake.requests) / 1e6
    return [f"{took_s:.1f}", f"{int(result.stdout) / 1024:.0f}", f"{read_mb:.1f}", rate]


def measure_repository(args: argparse.Namespace, engine: str, snapshots: int) -> Iterator[list[str]]:
    is_elasticsearch = engine == "elasticsearch"
    state = RollingState(9, 2 * args.indices, shards_per_index=1, is_elasticsearch=is_elasticsearch)
    with tempfile.TemporaryDirectory() as directory, serve_rolling_cluster(state) as fake:
        fake.repository.add_policy_snapshots(snapshots)
        fake.repository.duration_s = args.duration
        cli = Cli(args.shardlift.absolute(), Path(directory))
        cli.require("cluster", "adopt", _CLUSTER, fake.url)
        upgrade = ("--to", f"{engine}:{_TARGETS[engine]}", "--host-command", fake.host_command, "--no-canary")
        commands = {"snapshot list": (), "snapshot create": (), "upgrade": (*upgrade, "--yes", "--watch")}
        for name, options in commands.items():
            yield [engine, f"{snapshots:,}", name, *measure_command(cli, fake, *name.split(), _CLUSTER, *options)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--engines", nargs="+", choices=_TARGETS, default=list(_TARGETS), help="the engines to fake")
    parser.add_argument("--snapshots", type=int, nargs="+", default=[500, 5000], help="the sizes of the repository")
    parser.add_argument("--indices", type=int, default=2000, help="indices in the cluster and in each snapshot")
    parser.add_argument("--duration", type=float, default=60, help="seconds that a new snapshot takes, above 5")
    parser.add_argument(
        "--shardlift", type=Path, default=Path(sys.executable).with_name("shardlift"), help="the executable to measure"
    )
    args = parser.parse_args()
    if args.duration * 1000 <= _SETTLE_MS:
        parser.error("--duration must be above 5")
    figures = (Column(name, justify="right") for name in ("seconds", "peak MiB", "MB read", "MB a minute, waiting"))
    table = Table("engine", Column("snapshots", justify="right"), "command", *figures)
    for engine in args.engines:
        for snapshots in args.snapshots:
            for row in measure_repository(args, engine, snapshots):
                table.add_row(*row)
    Console(highlight=False, markup=False, width=None if sys.stdout.isatty() else 120).print(table)


if __name__ == "__main__":
    main()
