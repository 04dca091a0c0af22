"""What the store needs of its database. `sqlite.py` and `postgresql.py` have the differences."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

from sqlalchemy import Executable, Row
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

from shardlift.errors import ShardliftError

_POLL_FIRST_S = 0.05
_POLL_LAST_S = 0.5


class StoreError(ShardliftError):
    """The database refused a read or a write. Its content has not changed."""

    code = "store"


class StalledError(StoreError):
    """The database has taken no write for a while. That may pass by itself."""


STALL_S = 30.0
"""For how long a request waits for a database that takes no write."""


class Database(ABC):
    """`read` and `write` each run one transaction.

    `urgent`: it does not wait until other work has finished with its connections. `shared`: processes on several
    machines may use the database.
    """

    shared = False

    def __init__(self, engine: AsyncEngine) -> None:
        self._engine = engine
        self._changed = asyncio.Condition()

    @abstractmethod
    def read(
        self, *, urgent: bool = False, limit_s: float | None = None
    ) -> AbstractAsyncContextManager[AsyncConnection]:
        """Begin a transaction that only reads. It sees the data of one moment. `limit_s`: for an unusually long one."""

    @abstractmethod
    def write(self, *, alone: bool = True, urgent: bool = False) -> AbstractAsyncContextManager[AsyncConnection]:
        """Begin a transaction that may write.

        `alone`: no other such transaction runs meanwhile, so nobody can change what this one has read before it
        commits. Without `alone`, the caller locks the rows that it relies on (`with_for_update`).
        """

    async def wait_change(self, seen: int | None, timeout_s: float) -> int:
        """Wait until the data may have changed since `seen`, or until `timeout_s` is over. Returns the new mark.

        Writes of this process end the wait at once. For those of others, we look at the mark with growing pauses.
        """
        pause_s = _POLL_FIRST_S
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):  # one deadline, because a wakeup may come without a change
                while self.mark() == seen:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(pause_s), self._changed:
                            await self._changed.wait()
                    pause_s = min(pause_s * 2, _POLL_LAST_S)
        return self.mark()

    async def _wake(self) -> None:
        """End the waits of this process."""
        async with self._changed:
            self._changed.notify_all()

    @abstractmethod
    def mark(self) -> int:
        """Return a number that changes with every commit of any process, including this one. Takes microseconds."""

    @abstractmethod
    async def lookup(self, statement: str, values: Mapping[str, Any]) -> list[Any]:
        """Return the rows of one quick statement."""

    def peek(self, statement: str, values: Mapping[str, Any]) -> list[Any] | None:
        """Return the rows of one quick statement at once, also while writes hang. None if the database cannot."""
        del statement, values
        return None

    @abstractmethod
    async def purge(self) -> None:
        """Rewrite the files, so that free pages have no deleted or overwritten data any more."""

    async def shrink(self) -> None:
        """Give free space back to the file system, if there is much. PostgreSQL's own vacuum looks after that."""
        return

    @asynccontextmanager
    async def only_one(self, name: str) -> AsyncIterator[None]:
        """Wait until no other process is in the block of this name. Raises StoreError in it if that may have changed.

        SQLite needs no such wait: its home has one server.
        """
        del name
        yield

    async def is_taken(self, name: str) -> bool:
        """Return whether another process is in the `only_one` block of this name. SQLite cannot tell."""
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
    """Run one query in its own transaction, and return its first value. None if there is no row."""
    return next(iter(await fetch_column(database, query)), None)


async def write_rows(database: Database, statement: Executable) -> int:
    """Run one statement in its own transaction, and return the number of affected rows."""
    async with database.write() as connection:
        return (await connection.execute(statement)).rowcount
