"""Measure the overhead of monitoring a large cluster: running `cluster show`, and watching an upgrade.

With `--status`, measure `status` for many clusters instead. The baseline is `cluster list` of an earlier
release that did not query the clusters.
"""

import argparse
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, stdev
from threading import Event, Thread
from typing import Any

import httpx
import psutil

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.local_server import find_local_server
from shardlift.polling.monitor import STALE_S
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

_INSTALLER = Path(__file__).parents[1] / "tools" / "earlier_release.py"
_POLL_S = 1.0
_BASELINE_COMMIT = "c115d9ec"  # in this release, `cluster list` only reads the database


def start_command(home: Path, *words: str, python: str = sys.executable) -> subprocess.Popen[bytes]:
    command = [python, "-m", "shardlift", *words]
    environment = {**os.environ, "SHARDLIFT_HOME": str(home)}
    return subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


@contextmanager
def run_in_background(state_dir: Path, *args: str, python: str = sys.executable) -> Iterator[subprocess.Popen[bytes]]:
    with start_command(state_dir, *args, python=python) as process:
        try:
            yield process
        finally:
            process.terminate()


def run_json_command(home: Path, *words: str) -> Any:
    command = [sys.executable, "-m", "shardlift", *words]
    environment = {**os.environ, "SHARDLIFT_HOME": str(home)}
    return json.loads(subprocess.run([*command, "--json"], env=environment, stdout=subprocess.PIPE, check=True).stdout)


def measure_cluster_show(state_dir: Path, nodes: int) -> float:
    """Return the median CPU seconds of three `cluster show` runs on an adopted cluster."""
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(nodes)], indices=nodes)
    name = f"of-{nodes}"
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        run_json_command(state_dir, "cluster", "adopt", name, url)
        spent = []
        for _ in range(3):
            cluster.requests.clear()
            before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
            if code := start_command(state_dir, "cluster", "show", name).wait():
                sys.exit(f"cluster show exited with code {code}")
            spent.append(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s)
    print(f"cluster show, {nodes:,} nodes: {median(spent):.1f} s of CPU, {len(cluster.requests)} requests")
    return median(spent)


@contextmanager
def run_watchers(
    state_dir: Path, task: dict[str, Any], credentials: dict[str, str]
) -> Iterator[Callable[[bool], None]]:
    """Run `task watch` and a CSS client that polls the upgrade and the cluster every second.

    Yields a function that pauses or resumes both. Machine speed drifts, so only short alternating intervals are
    comparable.
    """
    stop = Event()
    on = Event()
    url = f"{credentials['url']}/v1.0/{credentials['project_id']}/clusters/{task['cluster_id']}"

    def poll() -> None:
        with httpx.Client(headers={"X-Auth-Token": credentials["token"]}, timeout=600) as client:
            while not stop.wait(_POLL_S):
                for path in ("/upgrade/detail", "") if on.is_set() else ():
                    client.get(f"{url}{path}").raise_for_status()

    def set_watching(enabled: bool) -> None:
        (on.set if enabled else on.clear)()
        watcher.send_signal(signal.SIGCONT if enabled else signal.SIGSTOP)

    polling = Thread(target=poll)
    with run_in_background(state_dir, "task", "watch", task["task_id"]) as watcher:
        polling.start()
        try:
            time.sleep(5)  # wait until the command has started and read the whole task once
            yield set_watching
        finally:
            watcher.send_signal(signal.SIGCONT)
            stop.set()
            polling.join()


def measure_watch_overhead(state_dir: Path, nodes: int, seconds: float, rounds: int) -> None:
    """Measure the speed of one upgrade in alternating intervals with and without watchers."""
    shape = ("--driver", "sim", "--image", "opensearch:2.19.4", "--zones", "a,b,c", "--speed", "10000")
    run_json_command(state_dir, "cluster", "create", "large", "--roles", f"data={nodes - 3},master=3", *shape)
    with ExitStack() as stack:
        server = psutil.Process(stack.enter_context(run_in_background(state_dir, "serve", "--port", "0")).pid)
        while find_local_server(state_dir) is None:
            time.sleep(0.1)
        task = run_json_command(state_dir, "upgrade", "large", "--to", "opensearch:3.4.0")
        credentials = run_json_command(state_dir, "credentials")
        client = stack.enter_context(httpx.Client(headers={"X-Auth-Token": credentials["token"]}, timeout=600))

        def take_sample() -> tuple[float, float, float]:
            params = {"after_revision": 10**6, "wait_s": 0, "changed_only": True}
            response = (
                client.get(f"{credentials['url']}/api/v1/tasks/{task['task_id']}", params=params)
                .raise_for_status()
                .json()
            )
            return response["nodes_completed"], time.monotonic(), sum(server.cpu_times()[:2])

        switch = stack.enter_context(run_watchers(state_dir, task, credentials))
        ratios = []
        sums = {False: [0.0] * 3, True: [0.0] * 3}
        for _ in range(rounds):
            turns = {False: [0.0] * 3, True: [0.0] * 3}
            for watching in (False, True, True, False):
                switch(watching)
                before = take_sample()
                time.sleep(seconds)
                turns[watching] = [
                    was + new - old for was, new, old in zip(turns[watching], take_sample(), before, strict=True)
                ]
            if take_sample()[0] >= nodes:
                break
            ratios.append(_compute_slowdown(turns))
            sums = {
                watching: [a + b for a, b in zip(sums[watching], turns[watching], strict=True)] for watching in sums
            }
    if len(ratios) < 2:  # noqa: PLR2004  (a standard deviation needs two values)
        sys.exit("the upgrade ended before two rounds: use more --nodes or fewer --seconds")
    for watching, (done, wall_s, cpu_s) in sums.items():
        each = f"{wall_s / done:.2f} s, and {cpu_s / done:.2f} s of the server's CPU"
        print(f"{nodes:,} nodes, {'watched' if watching else 'unwatched'}: {done:.0f} nodes, each in {each}")
    error = stdev(ratios) / len(ratios) ** 0.5
    print(
        f"watched versus unwatched: {_compute_slowdown(sums):.2f}, "
        f"with a standard error of {error:.2f} in {len(ratios)} rounds"
    )


def _compute_slowdown(sums: Mapping[bool, Sequence[float]]) -> float:
    """Return the ratio of the time per node with watchers to the time without them."""
    return sums[True][1] / sums[True][0] / (sums[False][1] / sums[False][0])


@contextmanager
def serve_clusters(state_dir: Path, python: str, clusters: int) -> Iterator[Callable[..., float]]:
    """Run a server with the given number of simulated clusters.

    Yields a function that runs a command and returns the CPU seconds that the command and the server used.
    """
    with run_in_background(state_dir, "serve", "--port", "0", python=python) as process:
        while (connection := find_local_server(state_dir)) is None:
            if process.poll() is not None:
                sys.exit(f"the server exited with code {process.returncode}")
            time.sleep(0.1)
        client = NativeApiClient(connection)
        server = psutil.Process(process.pid)
        for at in range(clusters):
            body = {"name": f"shop-{at}", "image": "opensearch:2.19.4", "driver": "sim", "simulation": {"speed": 5000}}
            operation = client.post("clusters", body=body)
            if client.get("operations", operation["operation_id"], wait_s=60)["status"] != "SUCCESS":
                sys.exit(f"cluster {at} was not created")

        def get_cpu_time_s() -> float:
            return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) + sum(server.cpu_times()[:2])

        def measure_command(*words: str) -> float:
            before_s = get_cpu_time_s()
            if code := start_command(state_dir, *words, python=python).wait():
                sys.exit(f"{' '.join(words)} exited with code {code}")
            return get_cpu_time_s() - before_s

        yield measure_command


def measure_status(directory: Path, clusters: int, rounds: int) -> None:
    """Compare the CPU time of `status` with the baseline, in alternating runs.

    `status` queries the clusters whose cached state is stale, so both the fresh and the stale case are
    measured.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise the earlier release recompiles its source each time
    release = subprocess.check_output([sys.executable, _INSTALLER, _BASELINE_COMMIT], text=True).strip()
    with (
        serve_clusters(directory / f"old-{clusters}", f"{release}/.venv/bin/python", clusters) as old,
        serve_clusters(directory / f"new-{clusters}", sys.executable, clusters) as new,
    ):
        old("cluster", "list"), new("status"), new("status", "shop-0")  # warm-up: import and compile
        turns = [(old("cluster", "list"), new("status"), new("status", "shop-0")) for _ in range(rounds)]
        cold = []
        for _ in range(3):
            time.sleep(min(STALE_S, clusters))
            cold.append((old("cluster", "list"), new("status")))
    for label, timings, at in (("status", turns, 1), ("status CLUSTER", turns, 2), ("status, asking all", cold, 1)):
        measured_s, baseline_s = median(timing[at] for timing in timings), median(timing[0] for timing in timings)
        print(
            f"{clusters} clusters, {label}: {measured_s:.2f} s of CPU versus {baseline_s:.2f} s: "
            f"{measured_s / baseline_s:.2f}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=20, help="number of rounds, with four measurements each")
    parser.add_argument("--status", type=int, nargs="+", metavar="CLUSTERS", help="measure `status` instead")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        if args.status:
            for clusters in args.status:
                measure_status(Path(directory), clusters, args.rounds)
            return
        few, many = (measure_cluster_show(Path(directory), nodes) for nodes in (args.nodes // 10, args.nodes))
        print(f"ten times the nodes: {many / few:.2f} times the CPU")
        measure_watch_overhead(Path(directory), args.nodes, args.seconds, args.rounds)


if __name__ == "__main__":
    main()
