"""Helpers for real upgrade tests: a server that can be killed, and a client that monitors the cluster."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from shardlift.cli.connection.home_server import own_server
from shardlift.demo.client import ClusterClient
from shardlift.demo.probe import Probe
from shardlift.demo.verify import verify_probe
from tests.support.engine.cluster import RATES
from tests.support.engine.secured import ADMIN
from tests.support.fake_hosts.certificates import trusting

_START_S = 300


class Server:
    """A `shardlift serve` process that a test can kill.

    `points`: the file that lists the events at which the server kills itself (see `crashing_serve.py`).
    """

    def __init__(self, home: Path, points: Path | None = None) -> None:
        self.home = home
        self._words: tuple[str, ...] = ("shardlift", "serve", "--port", "0")
        if points is not None:
            self._words = ("tests.support.engine.crashing_serve", str(home), str(points))

    def start(self) -> None:
        """Start the server and wait until it is listening.

        Until then, each command would open the state directory itself, which is slow.
        """
        with (self.home / "server.log").open("a") as log:
            self.process = subprocess.Popen(
                (sys.executable, "-m", *self._words),
                env={**os.environ, "SHARDLIFT_HOME": str(self.home)},
                stdout=log,
                stderr=log,
            )

        end_s = time.monotonic() + _START_S
        while own_server(self.home) is None:
            assert self.process.poll() is None, (self.home / "server.log").read_text()
            assert time.monotonic() < end_s, "the server does not listen"
            time.sleep(0.1)

    @property
    def is_dead(self) -> bool:
        return self.process.poll() is not None

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(10)


@asynccontextmanager
async def probed(urls: Sequence[str], ca: Path, *, after: Sequence[str] = ()) -> AsyncIterator[None]:
    """Write to and search the `books` index in the background.

    On exit, assert that no request failed and that every write is on every shard copy. `after` gives the final node
    URLs if some nodes have moved.
    """
    async with ClusterClient(urls, login=ADMIN, tls=trusting(ca)) as client:
        probe, over = Probe(client, ["books"], RATES), asyncio.Event()
        running = asyncio.create_task(probe.run(over))
        try:
            yield
        finally:
            over.set()
            await running
        assert (probe.writes.failures, probe.searches.failures) == ([], [])
        found = await verify_probe(client, after or urls, probe)
        assert (found.lost, found.surplus) == ((), 0)
        assert found.acknowledged > 100
