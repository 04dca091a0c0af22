"""Measure the server load of 200 browser tabs that watch the upgrade of a simulated 100-node cluster.

The simulated cluster runs in the server process. The server is therefore also measured without open tabs, before and
after, and the difference is reported.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import fmean
from urllib.parse import urlsplit

import httpx
import psutil

from shardlift.cli.connection.client import NativeApiClient, ServerConnection
from shardlift.cli.connection.local_server import find_local_server

_START_TIMEOUT_S = 120
_FIRST_EVENT_MIN_BYTES = 5000  # the first event contains the whole page


def run_json_command(state_dir: Path, *argv: str) -> dict[str, object]:
    process = subprocess.run(
        [sys.executable, "-m", "shardlift", *argv, "--json"],
        env={**os.environ, "SHARDLIFT_HOME": str(state_dir)},
        stdout=subprocess.PIPE,
        check=True,
    )
    result: dict[str, object] = json.loads(process.stdout)
    return result


def require_server(state_dir: Path) -> ServerConnection:
    server = find_local_server(state_dir)
    assert server is not None, "the server must be running"
    return server


def sign_in(state_dir: Path) -> str:
    """Return the cookie of a new session."""
    link = NativeApiClient(require_server(state_dir)).post("page-links", body={"person": "ops"})["url"]
    return httpx.get(link).headers["set-cookie"].partition(";")[0]


async def stream_page(url: str, cookie: str, received: list[int], number: int) -> None:
    """Read a page's event stream as a browser would, and count the bytes received."""
    parts = urlsplit(url)
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    headers = f"Host: {parts.netloc}\r\nAccept: text/event-stream\r\nCookie: {cookie}\r\n\r\n"
    request = f"GET {parts.path} HTTP/1.1\r\n{headers}"
    writer.write(request.encode())
    while content := await reader.read(65_536):
        received[number] += len(content)


async def measure_server_load(
    url: str, cookies: list[str], seconds: float, process: psutil.Process
) -> tuple[float, float]:
    """Return the server's CPU usage as a fraction of one core, and the bytes sent per page per minute."""
    received = [0] * len(cookies)
    readers = [asyncio.create_task(stream_page(url, cookie, received, number)) for number, cookie in enumerate(cookies)]
    await asyncio.sleep(10 if cookies else 1)  # wait until every page has received the first event
    if not all(count > _FIRST_EVENT_MIN_BYTES for count in received):
        raise RuntimeError(f"some pages got no event: {sorted(received)[::20]}")
    before = sum(received)
    start_s = time.monotonic()
    cpu_s = sum(process.cpu_times()[:2])
    await asyncio.sleep(seconds)
    took_s = time.monotonic() - start_s
    share = (sum(process.cpu_times()[:2]) - cpu_s) / took_s
    moved = (sum(received) - before) / max(len(cookies), 1) * 60 / took_s
    for task in readers:
        task.cancel()
    await asyncio.gather(*readers, return_exceptions=True)
    return share, moved


def run_benchmark(home: Path, given: argparse.Namespace) -> None:
    argv = ("--driver", "sim", "--image", "opensearch:2.19.4", "--speed", str(given.speed))
    roles = f"data={given.nodes - 3},master=3"
    run_json_command(home, "cluster", "create", "books", "--roles", roles, "--zones", "a,b,c", *argv)
    server = subprocess.Popen(
        [sys.executable, "-m", "shardlift", "serve", "--port", "0"],
        env={**os.environ, "SHARDLIFT_HOME": str(home)},
        stderr=subprocess.DEVNULL,
    )
    try:
        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while find_local_server(home) is None:
            if time.monotonic() > deadline_s or server.poll() is not None:
                raise RuntimeError("the server is not listening")
            time.sleep(0.1)
        task = run_json_command(home, "upgrade", "books", "--to", "opensearch:3.4.0")["task_id"]
        cookies = [sign_in(home) for _ in range(given.pages)]
        page = f"{require_server(home).name}/live/tasks/{task}"
        process = psutil.Process(server.pid)
        turns = [
            asyncio.run(measure_server_load(page, some, given.seconds, process)) for some in ([], cookies, cookies, [])
        ]
        baseline = fmean(turn[0] for turn in turns[::3])
        share = fmean(turn[0] for turn in turns[1:3])
        moved = fmean(turn[1] for turn in turns[1:3])
    finally:
        server.terminate()
        server.wait(30)
    print(f"the server without pages: {baseline:.1%} of a core; with {given.pages} pages: {share:.1%}")
    print(f"the pages need {share - baseline:.1%} of a core, and {moved / 1000:.1f} KB per minute and page")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pages", type=int, default=200)
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument(
        "--speed", type=float, default=0.25, help="simulated seconds per second; 0.25: half a minute per node"
    )
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        run_benchmark(Path(directory), args)


if __name__ == "__main__":
    main()
