"""Measure UpgradeDetail requests per second with 10 to 10,000 stored tasks, compared with moto.

`shardlift serve` and `moto_server`, which describes an OpenSearch domain, run in separate processes. Each round
measures every server briefly, so that background load affects them equally. All request signatures differ.
"""

import argparse
import asyncio
import http.client
import itertools
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import urlsplit

import psutil
from rich.console import Console
from rich.table import Table
from sqlalchemy import update

from benchmarks.moves import make_balanced_scenario
from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.demo.server import run_demo_server
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.model import Plan, Task, TaskKind, TaskStatus
from shardlift.model.plan import NodePlan
from shardlift.server.auth.signing import sign_request
from shardlift.store.store import insert_task
from shardlift.store.tables import step
from trials.cluster import TARGET, build_cluster_record

ROOT = Path(__file__).resolve().parent.parent
_CONNECTIONS = 16
_SIGNED_REQUESTS = 2000
_HEAD_MAX_BYTES = 64 * 1024
_DOMAIN = "/2021-01-01/opensearch/domain"
_MOTO_SCOPE = "mock/20261124/us-east-1/es/aws4_request"
_MOTO_HEADERS = {
    "Authorization": f"AWS4-HMAC-SHA256 Credential={_MOTO_SCOPE}, SignedHeaders=host, Signature=0",
    "Content-Type": "application/json",
}


@dataclass
class BenchmarkServer:
    """A server under benchmark.

    `headers`: returns the headers for the next request.
    `results`: requests per second and CPU microseconds per request, for each round.
    """

    name: str
    url: str
    process: psutil.Process
    headers: Callable[[int], dict[str, str]]
    results: list[tuple[float, float]] = field(default_factory=list)

    def measure_throughput(self, seconds: float) -> None:
        """Measure throughput with one request in flight on each connection.

        Uses raw sockets because an HTTP library would be too slow. One thread is enough.
        """
        path = urlsplit(self.url).path
        header_sets = ({"Host": "bench", **self.headers(number)} for number in range(_SIGNED_REQUESTS))
        lines = (
            f"GET {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items())
            for headers in header_sets
        )
        requests = itertools.cycle([f"{head}\r\n".encode() for head in lines])
        connections = [self._connect(next(requests)) for _ in range(_CONNECTIONS)]
        cpu_s = self._get_cpu_time_s()
        start_s = time.monotonic()
        count = 0
        while time.monotonic() < start_s + seconds:
            for index, connection in enumerate(connections):
                if self._read_response(connection):  # moto closes the connection after each response
                    connection.close()
                    connections[index] = self._connect(next(requests))
                else:
                    connection.sendall(next(requests))
            count += _CONNECTIONS
        self.results.append((count / (time.monotonic() - start_s), (self._get_cpu_time_s() - cpu_s) / count * 1e6))
        for connection in connections:
            connection.close()

    def _connect(self, request: bytes) -> socket.socket:
        connection = socket.create_connection((urlsplit(self.url).hostname, urlsplit(self.url).port), timeout=60)
        connection.sendall(request)
        return connection

    def _read_response(self, connection: socket.socket) -> bool:
        """Read one response, and return whether the server will close the connection."""
        head, _, body = connection.recv(_HEAD_MAX_BYTES).partition(b"\r\n\r\n")  # the headers arrive in one chunk
        length = re.search(rb"(?i)content-length: *(\d+)", head)
        if b" 200 " not in head[:20] or length is None:
            raise SystemExit(f"{self.name} answered {head[:200]!r}")
        remaining = int(length[1]) - len(body)
        while remaining:
            remaining -= len(connection.recv(remaining, socket.MSG_WAITALL))
        return head.startswith(b"HTTP/1.0") or b"connection: close" in head.lower()

    def _get_cpu_time_s(self) -> float:
        return sum(sum(process.cpu_times()[:2]) for process in (self.process, *self.process.children(recursive=True)))


async def populate_database(state_dir: Path, tasks: int, nodes: int) -> tuple[str, str, str]:
    """Store a cluster with `tasks` finished upgrades.

    Return the URL path to poll, the access key and the secret key.
    """
    async with open_home_service(Settings(home=state_dir)) as service:
        key = await service.create_project("bench")
        started = datetime.now(UTC)
        cluster = replace(
            build_cluster_record(make_balanced_scenario(nodes, 2, 1), lambda: started), project_id=key.project_id
        )
        await service.store.add_cluster(cluster)
        batches = tuple(
            (NodePlan(node.id, node.name, "2.19.4", fresh_data=True, drained=True),) for node in cluster.nodes
        )
        async with service.store.database.write() as connection:
            for number in range(tasks):
                task = Task(
                    id=f"{number:08x}-0000-4000-8000-000000000000",
                    cluster_id=cluster.id,
                    project_id=key.project_id,
                    kind=TaskKind.UPGRADING,
                    status=TaskStatus.SUCCESS,
                    image_id=TARGET.id,
                    strategy=cluster.strategy,
                    plan=Plan(cluster.id, cluster.strategy, TARGET.id, batches),
                    agency="css_agency",
                    created_at=started,
                    ended_at=started + timedelta(hours=1),
                    execute_times=1,
                    revision=1,
                    bytes_moved=0,
                )
                await insert_task(connection, task)
            await connection.execute(update(step).values(status="SUCCESS", begin=started, end=started))
    return f"/v1.0/{key.project_id}/clusters/{cluster.id}/upgrade/detail", key.ak, key.sk


@asynccontextmanager
async def run_shardlift_server(tasks: int, nodes: int) -> AsyncIterator[BenchmarkServer]:
    with create_temp_state_dir() as state_dir:
        path, ak, sk = await populate_database(state_dir, tasks, nodes)
        async with run_demo_server(state_dir) as url:
            now = datetime.now(UTC)

            def build_headers(number: int) -> dict[str, str]:
                return sign_request("GET", url + path, ak=ak, sk=sk, now=now + timedelta(seconds=number % 600))

            pid = json.loads((state_dir / "serve.json").read_text())["pid"]
            yield BenchmarkServer(f"{tasks:,} tasks of {nodes} nodes", url + path, psutil.Process(pid), build_headers)


@contextmanager
def run_moto_server() -> Iterator[BenchmarkServer]:
    """Run moto from a separate virtual environment in .cache, installed with hash checking."""
    venv = ROOT / ".cache/bench"
    requirements = ROOT / "requirements/bench.txt"
    stamp = venv / ".installed"
    if not stamp.exists() or stamp.read_text() != requirements.read_text():
        shutil.rmtree(venv, ignore_errors=True)
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
        pip = [str(venv / "bin/pip"), "install", "--quiet", "--disable-pip-version-check", "--require-hashes"]
        subprocess.run([*pip, "-r", str(requirements)], check=True)
        stamp.write_text(requirements.read_text())
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [str(venv / "bin/moto_server"), "-H", "127.0.0.1", "-p", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            body = json.dumps({"DomainName": "bench", "EngineVersion": "OpenSearch_2.19"})
            while True:  # until moto is listening or has exited
                try:
                    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
                    connection.request("POST", _DOMAIN, body, _MOTO_HEADERS)
                    connection.getresponse().read()
                    break
                except ConnectionRefusedError:
                    if process.poll() is not None:
                        raise
                    time.sleep(0.1)
            url = f"http://127.0.0.1:{port}{_DOMAIN}/bench"
            yield BenchmarkServer(
                "moto, describe domain", url, psutil.Process(process.pid), lambda _number: _MOTO_HEADERS
            )
        finally:
            process.terminate()


def print_results(servers: Sequence[BenchmarkServer], baseline: BenchmarkServer) -> None:
    table = Table("server", "requests/s", "CPU of one, us", "times moto (aim 10)")
    for server in (*servers, baseline):
        per_s, cpu_us = (statistics.median(result[at] for result in server.results) for at in (0, 1))
        ratio = statistics.median(
            measured[0] / reference[0] for measured, reference in zip(server.results, baseline.results, strict=True)
        )
        table.add_row(server.name, f"{per_s:,.0f}", f"{cpu_us:.0f}", f"{ratio:.1f}")
    Console(highlight=False).print(table)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 1_000, 10_000], help="stored task counts")
    parser.add_argument("--nodes", type=int, default=3, help="nodes per task")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=1, help="load duration per server and round")
    args = parser.parse_args()
    # Rate limiting stays enabled, with a limit that the load never reaches.
    os.environ |= dict.fromkeys(("SHARDLIFT_KEY_RATE_PER_S", "SHARDLIFT_KEY_RATE_BURST"), "1000000000")
    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(run_shardlift_server(size, args.nodes)) for size in args.sizes]
        other = stack.enter_context(run_moto_server())
        for number in range(args.rounds + 1):
            for server in (*servers, other):
                server.measure_throughput(args.seconds)
                if number == 0:  # warm-up round
                    server.results.clear()
        print_results(servers, other)


if __name__ == "__main__":
    asyncio.run(main())
