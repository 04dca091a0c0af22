"""What people and programs cost that look at a large cluster: `cluster show`, and an upgrade that they watch."""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from statistics import median
from threading import Event, Thread
from typing import Any

import httpx
import psutil
from tests.rest_cluster import Member, RestCluster, serving

from shardlift.cli.session import own_server

_POLL_S = 1.0


def start(home: Path, *words: str) -> subprocess.Popen[bytes]:
    command, environment = [sys.executable, "-m", "shardlift", *words], {**os.environ, "SHARDLIFT_HOME": str(home)}
    return subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


@contextmanager
def running(home: Path, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    with start(home, *words) as process:
        try:
            yield process
        finally:
            process.terminate()


def ask(home: Path, *words: str) -> Any:
    command, environment = [sys.executable, "-m", "shardlift", *words], {**os.environ, "SHARDLIFT_HOME": str(home)}
    return json.loads(subprocess.run([*command, "--json"], env=environment, stdout=subprocess.PIPE, check=True).stdout)


def show(home: Path, nodes: int) -> float:
    """Return the processor time of `cluster show` for an adopted cluster, as a median of three."""
    cluster, name = RestCluster([Member(f"data-{at}") for at in range(nodes)], indices=nodes), f"of-{nodes}"
    with serving(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        ask(home, "cluster", "adopt", name, url)
        spent = []
        for _ in range(3):
            cluster.asked.clear()
            before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
            if code := start(home, "cluster", "show", name).wait():
                sys.exit(f"cluster show ended with exit code {code}")
            spent.append(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s)
    print(f"cluster show, {nodes:,} nodes: {median(spent):.1f} s of CPU, {len(cluster.asked)} requests")
    return median(spent)


@contextmanager
def watched(home: Path, task: dict[str, Any], login: dict[str, str]) -> Iterator[None]:
    """Let a person follow the task, and a CSS client ask for the upgrade and the cluster each second."""
    over, url = Event(), f"{login['url']}/v1.0/{login['project_id']}/clusters/{task['cluster_id']}"

    def poll() -> None:
        with httpx.Client(headers={"X-Auth-Token": login["token"]}, timeout=600) as client:
            while not over.wait(_POLL_S):
                client.get(f"{url}/upgrade/detail").raise_for_status()
                client.get(url).raise_for_status()

    polling = Thread(target=poll)
    polling.start()
    with running(home, "task", "watch", task["task_id"]):
        yield
    over.set()
    polling.join()


def upgrade(home: Path, nodes: int, seconds: float, rounds: int) -> None:
    """Count the sub-steps of one upgrade in turns: while nobody looks, and while they do."""
    shape = ("--driver", "sim", "--image", "opensearch:2.19.4", "--zones", "a,b,c", "--speed", "10000")
    ask(home, "cluster", "create", "large", "--roles", f"data={nodes - 3},master=3", *shape)
    with ExitStack() as stack:
        server = psutil.Process(stack.enter_context(running(home, "serve", "--port", "0")).pid)
        while own_server(home) is None:
            time.sleep(0.1)
        task, login = ask(home, "upgrade", "large", "--to", "opensearch:3.4.0"), ask(home, "credentials")
        client = stack.enter_context(httpx.Client(headers={"X-Auth-Token": login["token"]}, timeout=600))

        def now() -> tuple[float, float, float]:
            asked = {"after_revision": 10**6, "wait_s": 0, "changed_only": True}
            found = client.get(f"{login['url']}/api/v1/tasks/{task['task_id']}", params=asked).raise_for_status().json()
            return found["nodes_completed"], time.monotonic(), sum(server.cpu_times()[:2])

        sums = {False: [0.0] * 3, True: [0.0] * 3}
        for looks in (False, True, True, False) * rounds:
            with watched(home, task, login) if looks else nullcontext():
                time.sleep(5)  # the command has started, and has read the whole task once
                before = now()
                time.sleep(seconds)
                sums[looks] = [so_far + new - old for so_far, new, old in zip(sums[looks], now(), before, strict=True)]
    for looks, (done, wall_s, cpu_s) in sums.items():
        each = f"{wall_s / done:.2f} s, and {cpu_s / done:.2f} s of the server's CPU"
        print(f"{nodes:,} nodes, {'watched' if looks else 'unwatched'}: {done:.0f} nodes, each in {each}")
    print(f"watched beside unwatched: {sums[True][1] / sums[True][0] / (sums[False][1] / sums[False][0]):.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=30, help="of each turn")
    parser.add_argument("--rounds", type=int, default=1, help="of four turns")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        few, many = (show(Path(folder), nodes) for nodes in (given.nodes // 10, given.nodes))
        print(f"ten times the nodes: {many / few:.2f} times the CPU")
        upgrade(Path(folder), given.nodes, given.seconds, given.rounds)


if __name__ == "__main__":
    main()
