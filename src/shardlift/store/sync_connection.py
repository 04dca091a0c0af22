"""SQLite connections that run on the event loop thread instead of a worker thread.

Simulations need them: threads would make runs nondeterministic, and virtual time cannot wait for a statement in another
thread. An emulator with an in-memory database uses them for speed. The statements, schema and transactions are the same
as in the real store.
"""

import sqlite3
from collections.abc import Awaitable, Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet


class ConnectionHooks(Protocol):
    """Hooks that run before each statement and after each commit. They can raise to simulate a killed process.

    `before_write_lock` runs before the statement that acquires the write lock.
    """

    def before_statement(self) -> None: ...

    def before_write_lock(self) -> None: ...

    def after_commit(self) -> None: ...


class NullConnectionHooks:
    """Connection hooks that do nothing."""

    def before_statement(self) -> None:
        """Do nothing."""

    def before_write_lock(self) -> None:
        """Do nothing."""

    def after_commit(self) -> None:
        """Do nothing."""


class SynchronousConnection(sqlite3.Connection):
    """A connection for SQLAlchemy's async SQLite engine that runs statements without yielding.

    Regular connections hand each statement to another thread, which takes longer than the statement itself. Closing the
    connection, for example to simulate a process crash, rolls back any open transaction.
    """

    def __init__(self, path: Path, gate: ConnectionHooks) -> None:
        gate.before_statement()
        super().__init__(path, isolation_level=None)
        self.gate = gate
        self.terminate = self.close

    def cursor(self, *_: Any, **__: Any) -> Any:
        return super().cursor(_Cursor)

    def commit(self) -> None:
        self.gate.before_statement()
        super().commit()
        self.gate.after_commit()

    def rollback(self) -> None:
        with suppress(sqlite3.ProgrammingError):  # The connection is already closed.
            super().rollback()


class _CompletedAwaitable:
    """An awaitable that completes immediately."""

    def __await__(self) -> Generator[Any, Any, Any]:
        return iter(())  # type: ignore[return-value]  # never yields, so `send` is not needed


_NOTHING: Awaitable[Any] = _CompletedAwaitable()


class _Cursor(sqlite3.Cursor):
    def execute(self, *arguments: Any) -> _Cursor:
        return self._execute_with_hooks(super().execute, arguments)

    def executemany(self, *arguments: Any) -> _Cursor:
        return self._execute_with_hooks(super().executemany, arguments)

    def _execute_with_hooks(self, statement: Any, arguments: tuple[Any, ...]) -> _Cursor:
        gate: ConnectionHooks = self.connection.gate  # type: ignore[attr-defined]  # set by our subclass
        if arguments[0] == "BEGIN IMMEDIATE":
            gate.before_write_lock()
        gate.before_statement()
        statement(*arguments)
        if in_greenlet():
            await_only(_NOTHING)  # SQLAlchemy refuses a statement that awaits nothing
        return self

    async def _async_soft_close(self) -> None:
        """Leave the cursor open, because SQLAlchemy may still read rows after this end-of-statement call."""
