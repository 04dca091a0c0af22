"""A PostgreSQL server for tests, with a new database for each test."""

from __future__ import annotations

import atexit
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any, Self

import psycopg
from psycopg import pq, waiting

from shardlift.store import postgresql
from tests.support import needs

_START_S = 60
_TEMPLATE = "migrated"


def _free_port() -> int:
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        return int(one.getsockname()[1])


class InstantConnection(psycopg.AsyncConnection[Any]):
    """A connection that blocks the event loop while waiting for the server, so that no virtual time passes."""

    async def wait(self, gen: Any, interval: float = 0.1, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        return waiting.wait(gen, self.pgconn.socket, interval=interval, timeout=timeout)

    @classmethod
    async def _connect_attempt(cls, conninfo: str, *, timeout: float) -> Self:  # noqa: ASYNC109
        return cls(pq.PGconn.connect(conninfo.encode()))


class Server:
    """A PostgreSQL server on a loopback address."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._binaries = Path(needs.postgresql()).resolve().parent
        self._port = _free_port()
        self._numbers = count(1)
        self._user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
        if self._user is not None:
            shutil.chown(folder, self._user)
        self._run("initdb", "--auth=trust", "--username=shardlift", "--no-sync", "--encoding=UTF8", "--locale=C")
        self.start()
        self._create(_TEMPLATE)
        postgresql.migrate(self.url(_TEMPLATE))

    def url(self, database: str) -> str:
        return f"postgresql://shardlift@127.0.0.1:{self._port}/{database}"

    def create(self, source: str = _TEMPLATE) -> str:
        """Create a migrated database, or a copy of the database at the URL `source`, and return its URL."""
        name = f"test_{next(self._numbers)}"
        self._create(name, f"TEMPLATE {source.rpartition('/')[2]}")
        return self.url(name)

    def drop(self, url: str) -> None:
        self._run_sql(f"DROP DATABASE {url.rpartition('/')[2]} WITH (FORCE)")

    def _create(self, name: str, more: str = "") -> None:
        self._run_sql(f"CREATE DATABASE {name} {more}")

    def _run_sql(self, statement: str) -> None:
        with psycopg.connect(self.url("postgres"), autocommit=True) as connection:
            connection.execute(statement)

    def start(self) -> None:
        options = f"-p {self._port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off"
        log = str(self._folder / "log")
        self._run("pg_ctl", "start", "--wait", f"--timeout={_START_S}", f"--log={log}", f"--options={options}")

    def stop(self, mode: str = "immediate") -> None:
        self._run("pg_ctl", "stop", "--wait", f"--mode={mode}")

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(self._binaries / program), f"--pgdata={self._folder / 'data'}", *arguments]
        done = subprocess.run(
            command, user=self._user, cwd="/", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        assert done.returncode == 0, done.stdout


# The database URL of each state directory in the current test. None if the test uses SQLite.
urls: dict[Path, str] | None = None


def url_of(home: Path) -> str:
    """Return the database URL for a state directory, or an empty string if the current test uses SQLite."""
    if urls is None:
        return ""
    if home not in urls:
        urls[home] = server().create()
    return urls[home]


@cache
def server() -> Server:
    """Return the server that all tests in this process share. It is stopped when the process exits."""
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(running())


@contextmanager
def running() -> Iterator[Server]:
    """Run a PostgreSQL server in a temporary directory."""
    folder = Path(tempfile.mkdtemp(prefix="shardlift-postgresql-"))
    try:
        server = Server(folder)
        try:
            yield server
        finally:
            server.stop()
    finally:
        shutil.rmtree(folder)
