"""The database interface used by the store, implemented in `sqlite.py` and `postgresql.py`."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

from sqlalchemy import Executable, Row
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

from shardlift.errors import ShardliftError

_POLL_INITIAL_S = 0.05
_POLL_MAX_S = 0.5


class StoreError(ShardliftError):
    """Raised when a database read or write fails. The data is unchanged."""

    code = "store"


class DatabaseStalledError(StoreError):
    """Raised when the database has not accepted writes for a while. The condition may be temporary."""


STALL_TIMEOUT_S = 30.0
"""How long a request waits for a database that is not accepting writes, in seconds."""


class Database(ABC):
    """The base class for database backends.

    `read` and `write` each run one transaction. With `urgent=True`, the transaction does not have to wait for regular
    transactions to release a connection. `shared` is True if processes on several machines can use the database.
    """

    shared = False

    def __init__(self, engine: AsyncEngine) -> None:
        self._engine = engine
        self._changed = asyncio.Condition()

    @abstractmethod
    def read(
        self, *, urgent: bool = False, limit_s: float | None = None
    ) -> AbstractAsyncContextManager[AsyncConnection]:
        """Open a read-only transaction with a consistent view. `limit_s` extends the timeout for a long read."""

    @abstractmethod
    def write(self, *, exclusive: bool = True, urgent: bool = False) -> AbstractAsyncContextManager[AsyncConnection]:
        """Open a write transaction.

        Exclusive transactions run one at a time, so the data that they read cannot change before they commit.
        With `exclusive=False`, the caller must use `with_for_update` to lock the rows that it relies on.
        """

    async def wait_for_change(self, known_mark: int | None, timeout_s: float) -> int:
        """Wait until the change counter differs from `known_mark` or the timeout expires, and return the counter.

        Writes from this process end the wait immediately. Writes from other processes are detected by polling with
        backoff.
        """
        pause_s = _POLL_INITIAL_S
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):  # One overall deadline, because wakeups can be spurious.
                while self.get_change_counter() == known_mark:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(pause_s), self._changed:
                            await self._changed.wait()
                    pause_s = min(pause_s * 2, _POLL_MAX_S)
        return self.get_change_counter()

    async def _notify_waiters(self) -> None:
        """Wake all coroutines in this process that are waiting for a change."""
        async with self._changed:
            self._changed.notify_all()

    @abstractmethod
    def get_change_counter(self) -> int:
        """Return a number that changes whenever this or any other process commits.

        The call takes only microseconds.
        """

    @abstractmethod
    async def lookup(self, statement: str, values: Mapping[str, Any]) -> list[Any]:
        """Run a single fast SQL query and return its rows."""

    def peek(self, statement: str, values: Mapping[str, Any]) -> list[Any] | None:
        """Run a fast query synchronously, even while writes are blocked. Return None if that is not possible."""
        del statement, values
        return None

    @abstractmethod
    async def purge(self, *, keep_backups: bool = False) -> None:
        """Rewrite the database files so that free pages no longer contain deleted or overwritten data."""

    async def shrink(self) -> None:
        """Return significant unused space to the file system. PostgreSQL leaves this to autovacuum."""
        return

    @asynccontextmanager
    async def hold_named_lock(self, name: str) -> AsyncIterator[None]:
        """Acquire and hold a named lock across processes. Raises StoreError if the lock may have been lost.

        SQLite needs no lock, because a state directory has only one server.
        """
        del name
        yield

    async def is_lock_held(self, name: str) -> bool:
        """Return whether another process holds the named lock. Always False for SQLite, which cannot tell."""
        del name
        return False

    async def close(self) -> None:
        await self._engine.dispose()


async def fetch_rows(
    database: Database, query: Executable, values: Mapping[str, Any] | None = None
) -> Sequence[Row[*tuple[Any, ...]]]:
    """Run one query in its own transaction."""
    async with database.read() as connection:
        return (await connection.execute(query, values)).all()


async def fetch_column(database: Database, query: Executable) -> list[Any]:
    """Run one query in its own transaction, and return its first column."""
    return [row[0] for row in await fetch_rows(database, query)]


async def fetch_value(database: Database, query: Executable) -> Any | None:
    """Run one query in its own transaction, and return its first value, or None if there are no rows."""
    return next(iter(await fetch_column(database, query)), None)


async def write_rows(database: Database, statement: Executable) -> int:
    """Run one statement in its own transaction, and return the number of affected rows."""
    async with database.write() as connection:
        return (await connection.execute(statement)).rowcount
