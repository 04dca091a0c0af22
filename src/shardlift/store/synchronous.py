"""SQLite connections that work in the thread of the event loop, instead of in a thread of their own.

Simulated runs need this: with threads we could not repeat a run exactly, and virtual time could not wait for a
statement. An emulator whose database is in memory uses them because they are faster. Statements, schema and
transactions are those of the real store.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet


class Gate(Protocol):
    """Its methods run before each statement and after each commit. They can raise, to simulate a killed process.

    `locking` comes before the statement with which a transaction takes the right to write.
    """

    def before(self) -> None: ...

    def locking(self) -> None: ...

    def committed(self) -> None: ...


class OpenGate:
    """A gate that does nothing."""

    def before(self) -> None:
        """Do nothing."""

    def locking(self) -> None:
        """Do nothing."""

    def committed(self) -> None:
        """Do nothing."""


class SynchronousConnection(sqlite3.Connection):
    """A connection for SQLAlchemy's asynchronous SQLite engine that never waits.

    The usual connections send each statement to another thread and wait for it, which takes longer than the statement.
    If someone closes the connection, as if its process had died, SQLite rolls an open transaction back.
    """

    def __init__(self, path: Path, gate: Gate) -> None:
        gate.before()
        super().__init__(path, isolation_level=None)
        self.gate = gate
        self.terminate = self.close

    def cursor(self, *_: Any, **__: Any) -> Any:
        return super().cursor(_Cursor)

    def commit(self) -> None:
        self.gate.before()
        super().commit()
        self.gate.committed()

    def rollback(self) -> None:
        with suppress(sqlite3.ProgrammingError):  # it is closed
            super().rollback()


class _Nothing:
    """An awaitable that ends at once."""

    def __await__(self) -> Generator[Any, Any, Any]:
        return iter(())  # type: ignore[return-value]  # it yields nothing, so nobody sends to it


_NOTHING: Awaitable[Any] = _Nothing()


class _Cursor(sqlite3.Cursor):
    def execute(self, *arguments: Any) -> _Cursor:
        return self._run(super().execute, arguments)

    def executemany(self, *arguments: Any) -> _Cursor:
        return self._run(super().executemany, arguments)

    def _run(self, statement: Any, arguments: tuple[Any, ...]) -> _Cursor:
        gate: Gate = self.connection.gate  # type: ignore[attr-defined]  # it is ours
        if arguments[0] == "BEGIN IMMEDIATE":
            gate.locking()
        gate.before()
        statement(*arguments)
        if in_greenlet():
            await_only(_NOTHING)  # SQLAlchemy refuses a statement that awaits nothing
        return self

    async def _async_soft_close(self) -> None:
        """Do nothing. SQLAlchemy calls this when the statement has ended, but may still read the rows."""
