"""The SQLite backend: a single file in the state directory, shared by the processes of one machine."""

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

from shardlift.config.state_dir import rename_durably, retire_database
from shardlift.errors import UsageError
from shardlift.store.database import STALL_TIMEOUT_S, Database, StoreError
from shardlift.store.sqlite_schema import (
    BUSY_TIMEOUT_S,
    copy_database,
    delete_migration_backups,
    has_outdated_schema,
    is_empty,
    migrate,
    migrate_with_backup,
)
from shardlift.store.sync_connection import NullConnectionHooks, SynchronousConnection

_LOOKUP_TIMEOUT_S = 0.1
_FREE_PAGES_MIN = 256  # 1 MiB
_WRITE = "shardlift_write"
# Remedies keyed by substrings of SQLite's error messages. The first match wins.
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
        # Queue writers here, because SQLite's own lock is not fair and could starve a writer until it times out.
        self._write_lock = asyncio.Lock()
        # A read-only connection on the event loop thread: a lookup takes microseconds, but a thread switch about 100.
        self._sync_reader = sqlite3.connect(path, isolation_level=None, timeout=_LOOKUP_TIMEOUT_S)
        self._sync_reader.execute("PRAGMA query_only=ON")

    @asynccontextmanager
    async def read(self, *, urgent: bool = False, limit_s: float | None = None) -> AsyncIterator[AsyncConnection]:
        del urgent, limit_s  # In SQLite, every read is urgent and has no timeout.
        with _StoreErrors(self._path):
            async with self._engine.connect() as connection:
                yield connection

    @asynccontextmanager
    async def write(self, *, exclusive: bool = True, urgent: bool = False) -> AsyncIterator[AsyncConnection]:
        del exclusive, urgent  # In SQLite, every write is exclusive and urgent.
        until_s = asyncio.get_running_loop().time() + STALL_TIMEOUT_S
        with _StoreErrors(self._path):
            async with self._write_lock, self._engine.connect() as plain:
                connection = await plain.execution_options(**{_WRITE: True})
                async with _begin_with_retry(connection, until_s):
                    yield connection
        await self._notify_waiters()

    def get_change_counter(self) -> int:
        """Return SQLite's `data_version`, a shared-memory counter that changes with each commit.

        Callers poll this counter, because SQLite has no change notifications.
        """
        with _StoreErrors(self._path):
            # The counter ignores this connection's own commits, but it never writes.
            return int(self._sync_reader.execute("PRAGMA data_version").fetchone()[0])

    async def lookup(self, statement: str, values: Mapping[str, Any]) -> list[Any]:
        """Run a query synchronously, blocking the event loop. Fails after 0.1 s if the database is locked."""
        with _StoreErrors(self._path):
            return self._sync_reader.execute(statement, values).fetchall()

    def peek(self, statement: str, values: Mapping[str, Any]) -> list[Any] | None:
        """Run a query synchronously, or return None on error. In WAL mode, writers do not block readers."""
        with suppress(sqlite3.Error):
            return self._sync_reader.execute(statement, values).fetchall()
        return None

    async def purge(self, *, keep_backups: bool = False) -> None:
        """Vacuum the database and its WAL, and delete the pre-migration backups.

        Raises StoreError if the database is in use.
        """
        with _StoreErrors(self._path):
            await asyncio.to_thread(_vacuum_database, self._path)
        if not keep_backups:
            await asyncio.to_thread(delete_migration_backups, self._path)

    async def shrink(self) -> None:
        ((free, pages),) = await self.lookup("SELECT * FROM pragma_freelist_count, pragma_page_count", {})
        if free >= _FREE_PAGES_MIN and 2 * free > pages:
            async with self._write_lock:
                with suppress(StoreError), _StoreErrors(self._path):  # In use or disk full: try again next time.
                    await asyncio.to_thread(_vacuum_database, self._path)

    async def close(self) -> None:
        self._sync_reader.close()
        await super().close()


@asynccontextmanager
async def _begin_with_retry(connection: AsyncConnection, until_s: float) -> AsyncIterator[None]:
    """Open a transaction, retrying while the database is locked.

    `until_s` is the deadline for the retries, on the event loop's clock.
    """
    async with AsyncExitStack() as stack:
        while True:  # The first attempt that starts after `until_s` is the last.
            is_last = asyncio.get_running_loop().time() >= until_s
            try:
                await stack.enter_async_context(connection.begin())
                break
            except (sqlite3.OperationalError, DatabaseError) as error:
                if "is locked" not in str(error) or is_last:
                    raise
            await asyncio.sleep(_LOOKUP_TIMEOUT_S)
        yield


class _Connection(sqlite3.Connection):
    """A connection that rolls back its transaction when it is closed.

    SQLAlchemy closes the connection of an asyncio task that is canceled during a statement. SQLite would otherwise keep
    its lock, blocking all writers, until the cursor is garbage collected.
    """

    def close(self) -> None:
        with suppress(sqlite3.Error):
            self.rollback()
        super().close()


class _StoreErrors:
    """A context manager that converts SQLite errors to StoreError with a remedy."""

    def __init__(self, path: Path) -> None:
        self._path = path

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
            raise StoreError(f"database error in {self._path}: {cause}", remedy=_suggest_remedy(str(cause))) from error


def _suggest_remedy(message: str) -> str:
    for fragments, remedy in _REMEDIES:
        if any(fragment in message for fragment in fragments):
            return remedy
    return "check the log of `shardlift serve`"


def _on_connect(connection: Any, _record: object) -> None:
    connection.isolation_level = None  # the driver must not open transactions of its own
    cursor = connection.cursor()
    for pragma in (
        "journal_mode=WAL",
        # FULL, because a journal entry that has been acted on must survive a power failure.
        "synchronous=FULL",
        "foreign_keys=ON",
        f"busy_timeout={BUSY_TIMEOUT_S * 1000}",
    ):
        cursor.execute(f"PRAGMA {pragma}")
    cursor.close()


def _disable_busy_timeout(connection: Any, _record: object) -> None:
    cursor = connection.cursor()
    cursor.execute("PRAGMA busy_timeout=0")
    cursor.close()


def _enable_exclusive_locking(connection: Any, _record: object) -> None:
    connection.execute("PRAGMA locking_mode=EXCLUSIVE")


def _on_begin(connection: Connection) -> None:
    write = connection.get_execution_options().get(_WRITE, False)
    # Use the driver's cursor directly, because SQLAlchemy's overhead exceeds the cost of the statement.
    cursor = connection.connection.cursor()
    cursor.execute("BEGIN IMMEDIATE" if write else "BEGIN")
    cursor.close()


def _vacuum_database(path: Path) -> None:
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


def copy_if_outdated(path: Path, to: Path) -> bool:
    """Copy the database if its schema is outdated, and return whether it was copied.

    Neither the original nor the copy is migrated.
    """
    with _StoreErrors(path):
        if not has_outdated_schema(path):
            return False
        copy_database(path, to)
        return True


@contextmanager
def open_transaction(path: Path, *, exclusive: bool = False) -> Iterator[Connection]:
    """Open a long transaction that gives `store.copying` a consistent view of the data.

    If `exclusive` is set, the transaction is writable and locks the database exclusively. In that case, StoreError is
    raised if another process has the database open.
    """
    engine = create_engine(URL.create("sqlite", database=str(path)), poolclass=NullPool)
    if exclusive:
        event.listen(engine, "connect", _enable_exclusive_locking)
    event.listen(engine, "connect", _on_connect)
    event.listen(engine, "begin", _on_begin)
    with _StoreErrors(path):
        migrate(path)
        with engine.connect().execution_options(**{_WRITE: exclusive}) as connection, connection.begin():
            yield connection


@contextmanager
def populate_database(path: Path) -> Iterator[Connection]:
    """Open a transaction that atomically creates the database at `path`. Raises UsageError if one exists."""
    if not is_empty(path):
        raise UsageError(
            f"this state directory already has a database: {path}",
            field="SHARDLIFT_HOME",
            value=str(path.parent),
            remedy=f"if you do not need it, move the whole state directory: mv {path.parent} {path.parent}.old",
        )
    with TemporaryDirectory(prefix="shardlift.", dir=path.parent) as directory:
        new = Path(directory) / path.name
        with open_transaction(new, exclusive=True) as connection:
            yield connection
        log = path.with_name(f"{path.name}-wal")
        if log.exists():  # A stale WAL from a lost database, which SQLite would apply to the new one.
            rename_durably(log, log.with_name(f"{log.name}.old"))
        rename_durably(new, path)


@contextmanager
def export_and_retire(path: Path) -> Iterator[Connection]:
    """Yield a connection for exporting the database to PostgreSQL in one transaction.

    After a successful export, the SQLite file is renamed so that it is no longer used.
    """
    with _StoreErrors(path):
        migrate_with_backup(path)
    with open_transaction(path, exclusive=True) as connection:
        yield connection
    retire_database(path, datetime.now(UTC))


def connect(path: Path, opener: Callable[[], SynchronousConnection] | None = None) -> SqliteDatabase:
    """Connect to a database whose schema is up to date. `opener` is an optional custom connection factory."""
    options: dict[str, Any] = {"connect_args": {"factory": _Connection}} if opener is None else {"creator": opener}
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}", **options)
    event.listen(engine.sync_engine, "connect", _on_connect)
    if opener is not None:  # Waiting for a lock would block the thread that its holder runs on.
        event.listen(engine.sync_engine, "connect", _disable_busy_timeout)
    event.listen(engine.sync_engine, "begin", _on_begin)
    return SqliteDatabase(engine, path)


@asynccontextmanager
async def open_database(path: Path, *, in_memory: bool = False) -> AsyncIterator[SqliteDatabase]:
    """Open the database at `path`, creating or migrating it if necessary. Only its owner can read the file.

    `in_memory`: the file is in memory and no other process uses it, so statements never block. They then run on the
    event loop thread, which is much faster than a worker thread.
    """
    with _StoreErrors(path):
        await asyncio.to_thread(migrate_with_backup, path)
    database = connect(path, (lambda: SynchronousConnection(path, NullConnectionHooks())) if in_memory else None)
    try:
        yield database
    finally:
        await database.close()
