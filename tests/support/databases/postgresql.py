"""A PostgreSQL server for tests, with a new database for each test."""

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

_START_TIMEOUT_S = 60
_TEMPLATE = "migrated"


def _find_free_port() -> int:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return int(sock.getsockname()[1])


class BlockingConnection(psycopg.AsyncConnection[Any]):
    """A connection that blocks the event loop while waiting for the server, so that no virtual time passes."""

    async def wait(self, gen: Any, interval: float = 0.1, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        return waiting.wait(gen, self.pgconn.socket, interval=interval, timeout=timeout)

    @classmethod
    async def _connect_attempt(cls, conninfo: str, *, timeout: float) -> Self:  # noqa: ASYNC109
        return cls(pq.PGconn.connect(conninfo.encode()))


class PostgresServer:
    """A PostgreSQL server on a loopback address."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._binaries = Path(needs.postgresql()).resolve().parent
        self._port = _find_free_port()
        self._numbers = count(1)
        self._user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
        if self._user is not None:
            shutil.chown(directory, self._user)
        self._run_program(
            "initdb", "--auth=trust", "--username=shardlift", "--no-sync", "--encoding=UTF8", "--locale=C"
        )
        self.start()
        self._run_create_database(_TEMPLATE)
        postgresql.migrate(self.get_url(_TEMPLATE))

    def get_url(self, database: str) -> str:
        return f"postgresql://shardlift@127.0.0.1:{self._port}/{database}"

    def create_database(self, source: str = _TEMPLATE) -> str:
        """Create a migrated database, or a copy of the database at the URL `source`, and return its URL."""
        name = f"test_{next(self._numbers)}"
        self._run_create_database(name, f"TEMPLATE {source.rpartition('/')[2]}")
        return self.get_url(name)

    def drop_database(self, url: str) -> None:
        self._run_sql(f"DROP DATABASE {url.rpartition('/')[2]} WITH (FORCE)")

    def _run_create_database(self, name: str, options: str = "") -> None:
        self._run_sql(f"CREATE DATABASE {name} {options}")

    def _run_sql(self, statement: str) -> None:
        with psycopg.connect(self.get_url("postgres"), autocommit=True) as connection:
            connection.execute(statement)

    def start(self) -> None:
        options = f"-p {self._port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off"
        log = str(self._directory / "log")
        self._run_program(
            "pg_ctl", "start", "--wait", f"--timeout={_START_TIMEOUT_S}", f"--log={log}", f"--options={options}"
        )

    def stop(self, mode: str = "immediate") -> None:
        self._run_program("pg_ctl", "stop", "--wait", f"--mode={mode}")

    def _run_program(self, program: str, *arguments: str) -> None:
        command = [str(self._binaries / program), f"--pgdata={self._directory / 'data'}", *arguments]
        result = subprocess.run(
            command, user=self._user, cwd="/", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        assert result.returncode == 0, result.stdout


# The database URL of each state directory in the current test. None if the test uses SQLite.
urls: dict[Path, str] | None = None


def get_test_database_url(state_dir: Path) -> str:
    """Return the database URL for a state directory, or an empty string if the current test uses SQLite."""
    if urls is None:
        return ""
    if state_dir not in urls:
        urls[state_dir] = get_shared_server().create_database()
    return urls[state_dir]


@cache
def get_shared_server() -> PostgresServer:
    """Return the server that all tests in this process share. It is stopped when the process exits."""
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(run_postgres_server())


@contextmanager
def run_postgres_server() -> Iterator[PostgresServer]:
    """Run a PostgreSQL server in a temporary directory."""
    directory = Path(tempfile.mkdtemp(prefix="shardlift-postgresql-"))
    try:
        server = PostgresServer(directory)
        try:
            yield server
        finally:
            server.stop()
    finally:
        shutil.rmtree(directory)
