"""Measure what an upgrade and a waiting canary read from a large cluster whose master is slow.

The real CLI adopts a fake cluster and upgrades it in place with a host command. Each read of the metadata, the routing
table or the recoveries of all indices takes `--delay` seconds. Bytes are those of the response bodies that were sent,
so a read that the client gave up on counts as a request without bytes.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Column, Table

from shardlift.cli.connection.local_server import find_local_server
from tests.support.clusters.rolling_api import UNSUPPORTED
from tests.support.clusters.rolling_server import LoggedRequest, RollingServer, serve_rolling_cluster
from tests.support.clusters.rolling_state import RollingState

_CLUSTER = "logs"
_DAY_S = 86_400
_COMMAND_TIMEOUT_S = 6 * 3600
_SERVER_TIMEOUT_S = 60
_REPORT_TIMEOUT_S = 180
_POLL_S = 1.0
_LABEL_LENGTH_MAX = 125


@dataclass(frozen=True)
class Cli:
    """A `shardlift` executable with its own state directory."""

    executable: Path
    state_dir: Path

    @property
    def environment(self) -> dict[str, str]:
        return os.environ | {"SHARDLIFT_HOME": str(self.state_dir)}

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.executable), *words]
        return subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=_COMMAND_TIMEOUT_S, check=False
        )

    def require(self, *words: str) -> str:
        """Return the output of a command, or exit if it fails."""
        result = self.run(*words)
        if result.returncode:
            sys.exit(
                f"{words[0]} exited with code {result.returncode}:\n{result.stdout[-2000:]}{result.stderr[-2000:]}"
            )
        return result.stdout

    def fetch_task(self) -> Any:
        """Return the cluster's task. The exit code is ignored, because it also reflects the task's state."""
        result = self.run("task", "show", _CLUSTER, "--json")
        return json.loads(result.stdout or "{}")

    @contextmanager
    def serve(self) -> Iterator[None]:
        command = [str(self.executable), "serve", "--port", "0"]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, env=self.environment, stdout=quiet, stderr=quiet) as server:
            try:
                deadline_s = time.monotonic() + _SERVER_TIMEOUT_S
                while find_local_server(self.state_dir) is None:
                    if server.poll() is not None or time.monotonic() > deadline_s:
                        sys.exit("the server did not start")
                    time.sleep(0.1)
                yield
            finally:
                server.terminate()


@contextmanager
def adopt_cluster(args: argparse.Namespace) -> Iterator[tuple[Cli, RollingServer]]:
    """Start a fake cluster and a Shardlift server that has adopted it. The request log starts empty."""
    state = RollingState(args.nodes, args.copies, shards_per_index=args.shards, dedicated_masters=not args.mixed)
    with tempfile.TemporaryDirectory() as directory, serve_rolling_cluster(state, read_delay_s=args.delay) as fake:
        cli = Cli(args.shardlift.absolute(), Path(directory))
        with cli.serve():
            cli.require("cluster", "adopt", _CLUSTER, fake.url)
            fake.requests.clear()
            yield cli, fake


def build_upgrade_command(fake: RollingServer) -> list[str]:
    return ["upgrade", _CLUSTER, "--to", "opensearch:3.4.0", "--host-command", fake.host_command, "--watch"]


def measure_upgrade(cli: Cli, fake: RollingServer, strategy: str) -> bool:
    """Upgrade all nodes without a canary, and return whether the upgrade succeeded."""
    start_s = time.monotonic()
    result = cli.run(*build_upgrade_command(fake), "--no-canary", "--strategy", strategy)
    took_s = time.monotonic() - start_s
    fake.wait_for_reads()
    requests = list(fake.requests)
    upgraded = sum(node.version == "3.4.0" for node in fake.state.list_members())
    print(f"upgrade: exit code {result.returncode} after {took_s:,.0f} s, {upgraded} nodes run the new version")
    if result.returncode:
        print(f"failure: {cli.fetch_task().get('fail_message') or result.stderr or result.stdout}"[:600])
    print_requests(requests, 1 / max(1, upgraded), "per upgraded node" if upgraded else "in total")
    slow = [request for request in requests if request.is_whole_read]
    print(
        f"slow reads: {len(slow):,}, of which {sum(request.is_abandoned for request in slow):,} were abandoned; "
        f"at most {fake.identical_reads_max} identical ones at once, and {fake.whole_reads_max} of any kind"
    )
    return result.returncode == 0


def measure_canary(cli: Cli, fake: RollingServer, period_s: float) -> bool:
    """Measure a waiting canary, then kill it, and return whether its death was reported.

    The canary is drained without the read delay, because only the wait is measured.
    """
    delay_s, fake.read_delay_s = fake.read_delay_s, 0
    cli.require(*build_upgrade_command(fake), "--canary", "--until", "approval")
    (canary,) = cli.fetch_task()["current_nodes"]
    fake.read_delay_s = delay_s
    fake.requests.clear()
    time.sleep(period_s)
    requests = list(fake.requests)
    size_mb = sum(map(count_sent_bytes, requests)) / 1e6
    print(f"waiting canary: {len(requests):,} requests and {size_mb:,.1f} MB in {period_s:,.0f} s")
    print_requests(requests, _DAY_S / period_s, "per day")
    # The second death comes right after a check of the canary, so it stays unnoticed for almost the longest time.
    for event, is_down in (("death", True), ("return", False), ("second death", True)):
        (fake.stop_node if is_down else fake.start_node)(canary)
        if (took_s := wait_for_report(cli, is_down=is_down)) is None:
            print(f"`task show` did not report the canary's {event} within {_REPORT_TIMEOUT_S} s")
            return False
        print(f"`task show` reported the canary's {event} after {took_s:.0f} s")
    return True


def wait_for_report(cli: Cli, *, is_down: bool) -> float | None:
    """Return the seconds until the task reports that the canary is down, or no longer down. None means a timeout."""
    start_s = time.monotonic()
    while time.monotonic() < start_s + _REPORT_TIMEOUT_S:
        evidence = (cli.fetch_task().get("waits") or {}).get("evidence")
        if evidence and (evidence.get("canary_problem") == "down") == is_down:
            return time.monotonic() - start_s
        time.sleep(_POLL_S)
    return None


def count_sent_bytes(request: LoggedRequest) -> int:
    return 0 if request.is_abandoned else request.response_bytes


def describe_kind(request: LoggedRequest) -> str:
    """Describe a request without node and index names. The first filtered field distinguishes similar requests."""
    path = re.sub(r"(?<=/)logs-[^/]*", "INDICES", re.sub(r"(?<=/)(data|master)-\d+", "NODE", request.path))
    details = [f"{name}={request.params[name]}" for name in ("level", "active_only") if name in request.params]
    details += [request.params.get("filter_path", "").partition(",")[0]]
    problem = "UNSUPPORTED " if request.status == UNSUPPORTED else ""
    return " ".join((f"{problem}{request.method}", path, *details))[:_LABEL_LENGTH_MAX]


def print_requests(requests: Sequence[LoggedRequest], factor: float, unit: str) -> None:
    """Print the requests and megabytes of each kind of request, multiplied by `factor`."""
    kinds: dict[str, list[LoggedRequest]] = defaultdict(list)
    for request in requests:
        kinds[describe_kind(request)].append(request)
    rows = sorted(kinds.items(), key=lambda kind: -sum(map(count_sent_bytes, kind[1])))
    figures = (Column(name, justify="right") for name in ("count", "requests", "MB"))
    table = Table(Column("request", overflow="fold"), *figures, title=f"requests and MB {unit}")
    for label, group in (*rows, ("all", requests)):
        size_mb = sum(map(count_sent_bytes, group)) / 1e6
        table.add_row(label, f"{len(group):,}", f"{len(group) * factor:,.1f}", f"{size_mb * factor:,.2f}")
    Console(highlight=False, markup=False, width=None if sys.stdout.isatty() else 170).print(table)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--only", choices=("upgrade", "canary"), help="run one of the two measurements")
    parser.add_argument("--nodes", type=int, default=60, help="nodes, including three masters")
    parser.add_argument("--copies", type=int, default=30_000, help="shard copies in the whole cluster")
    parser.add_argument("--shards", type=int, default=5, help="primary shards of each index; each has one replica")
    parser.add_argument("--mixed", action="store_true", help="the masters also hold data")
    parser.add_argument("--strategy", choices=("auto", "in_place"), default="auto", help="neither moves a shard here")
    parser.add_argument("--delay", type=float, default=7, help="seconds for each read that covers all indices")
    parser.add_argument("--period", type=float, default=1200, help="seconds for which the waiting canary is measured")
    parser.add_argument(
        "--shardlift", type=Path, default=Path(sys.executable).with_name("shardlift"), help="the executable to measure"
    )
    args = parser.parse_args()
    indices = args.copies // (2 * args.shards)
    print(
        f"{args.nodes} nodes, {indices:,} indices, {2 * args.shards * indices:,} copies, slow reads of {args.delay:g} s"
    )
    passed = True
    if args.only != "canary":
        with adopt_cluster(args) as (cli, fake):
            passed &= measure_upgrade(cli, fake, args.strategy)
    if args.only != "upgrade":
        with adopt_cluster(args) as (cli, fake):
            passed &= measure_canary(cli, fake, args.period)
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
