"""SQLite: one file in the home, for the processes of one machine."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from sqlalchemy import URL, Connection, NullPool, create_engine, event
from sqlalchemy.exc import DatabaseError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, create_async_engine

from shardlift.config.home import rename, retire_database
from shardlift.errors import UsageError
from shardlift.store.database import STALL_S, Database, StoreError
from shardlift.store.sqlite_schema import BUSY_TIMEOUT_S, copy_file, forget_copies, is_empty, is_older, migrate, update
from shardlift.store.synchronous import OpenGate, SynchronousConnection

_LOOK_TIMEOUT_S = 0.1
_FREE_PAGES_MIN = 256  # 1 MiB
_WRITE = "shardlift_write"
# Remedies by words of SQLite's error messages. The first match counts.
_REMEDIES = (
    (("full", "disk I/O"), "free up space on the disk of SHARDLIFT_HOME; Shardlift then continues automatically"),
    (
        ("locking protocol",),
        "set SHARDLIFT_HOME to a directory on a local disk: this file system does not support file locks",
    ),
    (("locked",), "stop the other program that is writing to the database"),
    (("readonly",), "make shardlift.db and its directory SHARDLIFT_HOME writable for the user that runs Shardlift"),
    (("unable to open",), "check the owner and permissions of SHARDLIFT_HOME and of shardlift.db in it"),
    (
        ("malformed", "not a database"),
        "the file is corrupt: stop Shardlift and restore your backup, or try `sqlite3 shardlift.db .recover`",
    ),
)


class SqliteDatabase(Database):
    """One SQLite file in WAL mode. A write transaction is exclusive from its first statement on (BEGIN IMMEDIATE)."""

    def __init__(self, engine: AsyncEngine, path: Path) -> None:
        super().__init__(engine)
        self._path = path
        # SQLite's own wait for the lock has no order, so one of many writers could wait until it fails.
        self._turn = asyncio.Lock()
        # Only reads, in the thread of the event loop: a lookup takes microseconds, another thread costs a hundred.
        self._watch = sqlite3.connect(path, isolation_level=None, timeout=_LOOK_TIMEOUT_S)
        self._watch.execute("PRAGMA query_only=ON")

    @asynccontextmanager
    async def read(self, *, urgent: bool = False, limit_s: float | None = None) -> AsyncIterator[AsyncConnection]:
        del urgent, limit_s  # all are urgent, and none has a limit
        with _StoreErrors():
            async with self._engine.connect() as connection:
                yield connection

    @asynccontextmanager
    async def write(self, *, alone: bool = True, urgent: bool = False) -> AsyncIterator[AsyncConnection]:
        del alone, urgent  # they all are
        until_s = asyncio.get_running_loop().time() + STALL_S
        with _StoreErrors():
            async with self._turn, self._engine.connect() as plain:
                connection = await plain.execution_options(**{_WRITE: True})
                async with _begun(connection, until_s):
                    yield connection
        await self._wake()

    def mark(self) -> int:
        """Return SQLite's data_version: a counter in shared memory. SQLite sends no notifications."""
        with _StoreErrors():
            # It does not count commits of the connection that reads it, but this connection makes none.
            return int(self._watch.execute("PRAGMA data_version").fetchone()[0])

    async def lookup(self, statement: str, values: Mapping[str, Any]) -> list[Any]:
        """Run the statement. The event loop waits meanwhile. If the file is locked, it fails after 0.1 s."""
        with _StoreErrors():
            return self._watch.execute(statement, values).fetchall()

    def peek(self, statement: str, values: Mapping[str, Any]) -> list[Any] | None:
        """In WAL mode, no writer holds up a reader."""
        with suppress(sqlite3.Error):
            return self._watch.execute(statement, values).fetchall()
        return None

    async def purge(self) -> None:
        """Rewrite the file and its log, and remove older copies. Raises StoreError while others read or write."""
        with _StoreErrors():
            await asyncio.to_thread(_purge, self._path)
        await asyncio.to_thread(forget_copies, self._path)

    async def shrink(self) -> None:
        ((free, pages),) = await self.lookup("SELECT * FROM pragma_freelist_count, pragma_page_count", {})
        if free >= _FREE_PAGES_MIN and 2 * free > pages:
            async with self._turn:
                with suppress(StoreError), _StoreErrors():  # others use it, or the disk is full: another time
                    await asyncio.to_thread(_purge, self._path)

    async def close(self) -> None:
        self._watch.close()
        await super().close()


@asynccontextmanager
async def _begun(connection: AsyncConnection, until_s: float) -> AsyncIterator[None]:
    """Run a transaction. If another program has the lock, wait for it until then, by the time of the event loop."""
    async with AsyncExitStack() as stack:
        while True:  # ends with the first attempt that begins after `until_s`
            is_last = asyncio.get_running_loop().time() >= until_s
            try:
                await stack.enter_async_context(connection.begin())
                break
            except (sqlite3.OperationalError, DatabaseError) as error:
                if "is locked" not in str(error) or is_last:
                    raise
            await asyncio.sleep(_LOOK_TIMEOUT_S)
        yield


class _Connection(sqlite3.Connection):
    """Ends its transaction when it is closed.

    SQLAlchemy closes the connection of a task that is cancelled within a statement. SQLite would keep its lock until
    the garbage collector has found the cursor, and nobody could write meanwhile.
    """

    def close(self) -> None:
        with suppress(sqlite3.Error):
            self.rollback()
        super().close()


class _StoreErrors:
    """Turn SQLite's errors into StoreError with a remedy."""

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if isinstance(error, UnicodeEncodeError):  # SQLite's driver raises this one unchanged
            raise UsageError(
                f"{error.object!r} is not valid Unicode text",
                remedy="use UTF-8 characters; `locale` shows your terminal's encoding",
            ) from None
        cause = error.orig if isinstance(error, DatabaseError) else error
        # Callers handle all other errors, such as a violated constraint.
        if type(cause) in (sqlite3.OperationalError, sqlite3.DatabaseError):
            raise StoreError(f"database error: {cause}", remedy=_remedy(str(cause))) from error


def _remedy(refusal: str) -> str:
    for words, remedy in _REMEDIES:
        if any(word in refusal for word in words):
            return remedy
    return "check the log of `shardlift serve`"


def _on_connect(connection: Any, _record: object) -> None:
    connection.isolation_level = None  # the driver must not open transactions of its own
    cursor = connection.cursor()
    for pragma in (
        "journal_mode=WAL",
        # FULL: a journal row that we have acted on must also survive a power failure.
        "synchronous=FULL",
        "foreign_keys=ON",
        f"busy_timeout={BUSY_TIMEOUT_S * 1000}",
    ):
        cursor.execute(f"PRAGMA {pragma}")
    cursor.close()


def _never_wait(connection: Any, _record: object) -> None:
    cursor = connection.cursor()
    cursor.execute("PRAGMA busy_timeout=0")
    cursor.close()


def _lock_out(connection: Any, _record: object) -> None:
    connection.execute("PRAGMA locking_mode=EXCLUSIVE")


def _on_begin(connection: Connection) -> None:
    write = connection.get_execution_options().get(_WRITE, False)
    # Use the driver's own cursor, because SQLAlchemy takes longer than the statement itself.
    cursor = connection.connection.cursor()
    cursor.execute("BEGIN IMMEDIATE" if write else "BEGIN")
    cursor.close()


def _purge(path: Path) -> None:
    connection = sqlite3.connect(path, isolation_level=None, timeout=BUSY_TIMEOUT_S)
    try:
        connection.execute("VACUUM")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    except sqlite3.OperationalError as error:
        raise StoreError(
            f"Shardlift cannot rewrite the database: {error}", remedy="stop other programs that use it, then try again"
        ) from None
    finally:
        connection.close()


def copy_older(path: Path, to: Path) -> bool:
    """Copy the database to a new file if its schema is older. It keeps that schema. Return whether it is older."""
    with _StoreErrors():
        if not is_older(path):
            return False
        copy_file(path, to)
        return True


@contextmanager
def transaction(path: Path, *, alone: bool = False) -> Iterator[Connection]:
    """Run one long transaction that sees the data of one moment, for `store.copying`.

    `alone`: it may write. Raises StoreError if another process has the database open, and keeps others out.
    """
    engine = create_engine(URL.create("sqlite", database=str(path)), poolclass=NullPool)
    if alone:
        event.listen(engine, "connect", _lock_out)
    event.listen(engine, "connect", _on_connect)
    event.listen(engine, "begin", _on_begin)
    with _StoreErrors():
        migrate(path)
        with engine.connect().execution_options(**{_WRITE: alone}) as connection, connection.begin():
            yield connection


@contextmanager
def new_database(path: Path) -> Iterator[Connection]:
    """Make the database at `path` in one transaction, completely or not at all. Raises UsageError if there is one."""
    if not is_empty(path):
        raise UsageError(
            f"this state directory already has a database: {path}",
            field="SHARDLIFT_HOME",
            value=str(path.parent),
            remedy=f"if you do not need it, move the whole state directory: mv {path.parent} {path.parent}.old",
        )
    with TemporaryDirectory(prefix="shardlift.", dir=path.parent) as folder:
        new = Path(folder) / path.name
        with transaction(new, alone=True) as connection:
            yield connection
        log = path.with_name(f"{path.name}-wal")
        if log.exists():  # of a lost database; SQLite would write it into the new one
            rename(log, log.with_name(f"{log.name}.old"))
        rename(new, path)


@contextmanager
def last_use(path: Path) -> Iterator[Connection]:
    """Read the database, and rename it afterwards, because its content is in PostgreSQL then."""
    with _StoreErrors():
        update(path)
    with transaction(path, alone=True) as connection:
        yield connection
    retire_database(path, datetime.now(UTC))


def connect(path: Path, opener: Callable[[], SynchronousConnection] | None = None) -> SqliteDatabase:
    """Connect to the database at `path`, whose schema is up to date. `opener` replaces the usual connections."""
    more: dict[str, Any] = {"connect_args": {"factory": _Connection}} if opener is None else {"creator": opener}
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}", **more)
    event.listen(engine.sync_engine, "connect", _on_connect)
    if opener is not None:  # its wait for a lock would hold up the thread in which the lock's holder runs
        event.listen(engine.sync_engine, "connect", _never_wait)
    event.listen(engine.sync_engine, "begin", _on_begin)
    return SqliteDatabase(engine, path)


@asynccontextmanager
async def open_database(path: Path, *, served: bool = False, alone: bool = False) -> AsyncIterator[SqliteDatabase]:
    """Open the database at `path`. Creates or updates it if necessary. Only its owner can read the file.

    `served`: this process is the server of the home (see `sqlite_schema.update`).
    `alone`: the file is in memory and no other process uses it, so no statement has to wait. Then all statements run in
    the thread of the event loop, which is much faster than another thread.
    """
    with _StoreErrors():
        await asyncio.to_thread(update, path, served=served)
    database = connect(path, (lambda: SynchronousConnection(path, OpenGate())) if alone else None)
    try:
        yield database
    finally:
        await database.close()
