"""Helpers for real upgrade tests: a server that can be killed, and a client that monitors the cluster."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from shardlift.cli.connection.local_server import find_local_server
from shardlift.demo.client import ClusterClient
from shardlift.demo.probe import Probe
from shardlift.demo.verification import verify_probe_writes
from tests.support.engine.cluster import RATES
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import make_client_ssl_context

_START_TIMEOUT_S = 300
_WARMUP_TIMEOUT_S = 300


class KillableServer:
    """A `shardlift serve` process that a test can kill.

    `points`: the file that lists the events at which the server kills itself (see `crashing_serve.py`).
    """

    def __init__(self, home: Path, points: Path | None = None) -> None:
        self.home = home
        self._arguments: tuple[str, ...] = ("shardlift", "serve", "--port", "0")
        if points is not None:
            self._arguments = ("tests.support.engine.crashing_serve", str(home), str(points))

    def start(self) -> None:
        """Start the server and wait until it is listening.

        Until then, each command would open the state directory itself, which is slow.
        """
        with (self.home / "server.log").open("a") as log:
            self.process = subprocess.Popen(
                (sys.executable, "-m", *self._arguments),
                env={**os.environ, "SHARDLIFT_HOME": str(self.home)},
                stdout=log,
                stderr=log,
            )

        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while find_local_server(self.home) is None:
            assert self.process.poll() is None, (self.home / "server.log").read_text()
            assert time.monotonic() < deadline_s, "the server is not listening"
            time.sleep(0.1)

    @property
    def is_dead(self) -> bool:
        return self.process.poll() is not None

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(10)


@asynccontextmanager
async def generate_traffic(
    urls: Sequence[str], ca: Path, *, after: Sequence[str] = (), may_fail: bool = False
) -> AsyncIterator[None]:
    """Write to and search the `books` index in the background.

    On exit, assert that no request failed and that every write is on every shard copy. `after` gives the final node
    URLs if some nodes have moved. With `may_fail`, only the acknowledged writes are checked.
    """
    async with ClusterClient(urls, login=ADMIN, tls=make_client_ssl_context(ca)) as client:
        probe, stop = Probe(client, ["books"], RATES), asyncio.Event()
        running = asyncio.create_task(probe.run(stop))
        try:
            # Until the index has its mapping, each write queues a task on the master. That backlog blocks an upgrade.
            await asyncio.wait_for(probe.warm.wait(), _WARMUP_TIMEOUT_S)
            yield
        finally:
            stop.set()
            await running
        assert may_fail or (probe.writes.failures, probe.searches.failures) == ([], [])
        result = await verify_probe_writes(client, after or urls, probe)
        assert (result.lost, result.surplus) == ((), 0)
        assert result.acknowledged > 100
