"""The PostgreSQL backend, for deployments on several machines. It is configured by `SHARDLIFT_DATABASE_URL`."""

import asyncio
import socket
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import structlog
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from sqlalchemy import Connection, NullPool, create_engine, func, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, create_async_engine

from shardlift.errors import BusyError, UsageError
from shardlift.lease_gate import defer_pause
from shardlift.messages.remedy import advise
from shardlift.store import schema
from shardlift.store.database import STALL_TIMEOUT_S, Database, DatabaseStalledError, StoreError
from shardlift.store.tables import audit_chain, metadata
from shardlift.timing.deadlines import active_timeout

_log = structlog.get_logger(__name__)

# Both sides detect a dead connection within seconds.
_CONNECTION = {
    "application_name": "shardlift",
    "connect_timeout": 5,
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,
    # After a switchover, the old server may accept connections, but no writes.
    "target_session_attrs": "read-write",
}
# Session defaults, suitable for reads. A busy process may need seconds to handle its rows, but blocks no one meanwhile.
_SESSION = {
    "idle_in_transaction_session_timeout": "60s",
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "10s",
}
_LOCK_TIMEOUT_S = 5
# The transaction timeout. A firewall or a frozen server can keep a connection open without responding.
_TRANSACTION_TIMEOUT_S = 15
_MIGRATION_TIMEOUT_S = 30
# Pool sizes for regular and urgent work (one connection for leases, one to find work), and the overflow of each pool.
# Including the connections that listen and hold locks, a process uses up to 25.
_POOL = 10
_URGENT_POOL = 2
_POOL_OVERFLOW = 5
_RETRY_DELAY_S = 1.0
_PING_S = 2.0
# The polling interval while change notifications are unavailable.
_FALLBACK_POLL_S = 0.5
# Shardlift's advisory locks are identified by (this namespace, lock number).
_LOCK_NAMESPACE = 7_431_188
_WRITING = 1
_MIGRATING = 2
_NAMED_LOCKS = _LOCK_NAMESPACE + 1
_HOLDERS = """
    SELECT pid FROM pg_locks JOIN pg_database ON pg_database.oid = database AND datname = current_database()
    WHERE locktype = 'advisory' AND granted AND objsubid = 2 AND classid = %s::oid AND objid = hashtext(%s)::oid
"""
# How long to wait for other connections to close, in tenths of a second.
_DISCONNECT_POLLS = 50
# The connection name of a process that has not accepted the schema yet. Such a process does not prevent a migration.
_STARTING = "shardlift starting"
_LISTEN = "LISTEN shardlift"
# The listening connection also identifies a process whose URL sets a different application name.
_OTHER_CLIENTS = f"""
    SELECT DISTINCT coalesce(host(client_addr), 'this one') FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid()
    AND (application_name = current_setting('application_name') OR query = '{_LISTEN}')
"""  # noqa: S608  (a constant)
_SCHEMA_VERSION = "SELECT version_num FROM alembic_version"
# A process that freezes during a write must not block the others for longer than their leases last.
_WRITE_ROWS = "SELECT pg_notify('shardlift', %s), set_config('idle_in_transaction_session_timeout', '4s', true)"
# Requests write exclusively. They wait out a stall, because nothing would retry them.
_LONG_LOCK_TIMEOUT = f"set_config('lock_timeout', '{STALL_TIMEOUT_S:.0f}s', true)"
_WRITE = f"{_WRITE_ROWS}, {_LONG_LOCK_TIMEOUT}, pg_advisory_xact_lock({_LOCK_NAMESPACE}, {_WRITING})"


def build_conninfo(url: str) -> str:
    """Convert a URL to a libpq connection string with Shardlift's defaults.

    Raises UsageError for an invalid URL. The message omits the URL, which can contain a password.
    """
    try:
        params = conninfo_to_dict(url)
    except psycopg.ProgrammingError:
        raise UsageError(
            "SHARDLIFT_DATABASE_URL is not a PostgreSQL URL",
            remedy="write it as postgresql://USER:PASSWORD@HOST:5432/DATABASE",
        ) from None
    return make_conninfo("", **{**_CONNECTION, **params})  # type: ignore[arg-type]  # libpq parameters


def _build_session_setup(lock_timeout_s: float) -> str:
    """Return the SQL that configures a database session.

    The settings are applied with SQL, because connection poolers reject them as connection parameters.
    """
    settings = _SESSION | {"lock_timeout": f"{lock_timeout_s:.0f}s"}
    return "SELECT " + ", ".join(f"set_config('{name}', '{value}', false)" for name, value in settings.items())


def _connect_sync(url: str, *, lock_timeout_s: float = _LOCK_TIMEOUT_S) -> psycopg.Connection[Any]:
    connection = psycopg.connect(build_conninfo(url), autocommit=True)
    connection.execute(_build_session_setup(lock_timeout_s))
    connection.autocommit = False
    return connection


def _connect_at_startup(url: str) -> psycopg.Connection[Any]:
    connection = psycopg.connect(build_conninfo(url), autocommit=True, application_name=_STARTING)
    connection.execute(_build_session_setup(_MIGRATION_TIMEOUT_S))
    return connection


async def open_connection(url: str, *, autocommit: bool = False) -> psycopg.AsyncConnection[Any]:
    """Open an async connection with Shardlift's timeouts and without pipelining (see `_Cursor`)."""
    connection = await psycopg.AsyncConnection.connect(build_conninfo(url), autocommit=True, cursor_factory=_Cursor)
    try:
        await connection.execute(_build_session_setup(_LOCK_TIMEOUT_S))
        await connection.set_autocommit(autocommit)
    except BaseException:  # including a cancellation: no caller has the connection yet, so none could close it
        await connection.close()
        raise
    return connection


def require_session_pooling(connection: psycopg.Connection[Any], other: psycopg.Connection[Any]) -> None:
    """Raise UsageError if two connections share a server session, which would break locks and notifications."""
    sessions = [
        connection.execute("SELECT pg_backend_pid()").fetchone() for connection in (connection, other, connection)
    ]
    if sessions[0] != sessions[2] or sessions[0] == sessions[1]:
        raise UsageError(
            "the PostgreSQL connection pooler uses transaction pooling, but Shardlift requires session pooling",
            field="SHARDLIFT_DATABASE_URL",
            remedy="set pool_mode = session for this database in PgBouncer, or connect to PostgreSQL directly",
        )


class _Cursor(psycopg.AsyncCursor[Any]):
    """A cursor that runs the statements of `executemany` one by one.

    psycopg would send them as a pipeline. If a process freezes inside a pipeline, PostgreSQL does not consider it idle
    and never ends its transaction, so the cluster stays locked.
    """

    async def executemany(self, query: Any, params_seq: Iterable[Any], *, returning: bool = False) -> None:
        assert not returning
        for values in params_seq:
            await self.execute(query, values)


class PostgresqlDatabase(Database):
    """A PostgreSQL database shared between processes, which notify each other of commits with LISTEN/NOTIFY.

    Transactions run under `defer_pause`, so that a late lease renewal never pauses them. A paused transaction would
    keep its locks and its connection, which could block that renewal.
    """

    shared = True

    def __init__(self, engine: AsyncEngine, urgent: AsyncEngine, url: str, *, single_process: bool = False) -> None:
        super().__init__(engine)
        self._urgent = urgent
        self._reader, self._urgent_reader = (
            db_engine.execution_options(isolation_level="REPEATABLE READ", postgresql_readonly=True)
            for db_engine in (engine, urgent)
        )
        self._url = url
        self._name = uuid.uuid4().hex
        self._change_counter = 0
        self._sees_all_changes = single_process  # A single process needs no notifications.
        self._listener: asyncio.Task[None] | None = None

    def listen(self) -> None:
        """Start listening for commit notifications from other processes."""
        self._listener = asyncio.create_task(self._listen())

    @asynccontextmanager
    async def read(self, *, urgent: bool = False, limit_s: float | None = None) -> AsyncIterator[AsyncConnection]:
        with _StoreErrors():
            reader = self._urgent_reader if urgent else self._reader
            async with defer_pause(), active_timeout(limit_s or _TRANSACTION_TIMEOUT_S), reader.connect() as connection:
                yield connection

    @asynccontextmanager
    async def write(self, *, exclusive: bool = True, urgent: bool = False) -> AsyncIterator[AsyncConnection]:
        engine = self._urgent if urgent else self._engine
        async with defer_pause():
            with _StoreErrors():
                async with (
                    active_timeout(STALL_TIMEOUT_S if exclusive else _TRANSACTION_TIMEOUT_S),
                    engine.begin() as connection,
                ):
                    await connection.exec_driver_sql(_WRITE if exclusive else _WRITE_ROWS, (self._name,))
                    yield connection
            self._change_counter += 1
            await self._notify_waiters()

    async def wait_for_change(self, known_mark: int | None, timeout_s: float) -> int:
        async with defer_pause():
            if not self._sees_all_changes:
                await asyncio.sleep(min(_FALLBACK_POLL_S, timeout_s))
            return await super().wait_for_change(known_mark, timeout_s)

    def get_change_counter(self) -> int:
        """Return the number of database changes that this process has detected.

        While commit notifications are unavailable, changes could go unnoticed, so every call increments the counter.
        """
        if not self._sees_all_changes:
            self._change_counter += 1
        return self._change_counter

    async def _listen(self) -> None:
        while True:
            try:
                async with await open_connection(self._url, autocommit=True) as connection:
                    await connection.execute(_LISTEN)
                    self._sees_all_changes = True
                    self._change_counter += 1  # Notifications may have been missed.
                    async for notification in connection.notifies():
                        if notification.payload != self._name:
                            self._change_counter += 1
                            await self._notify_waiters()
            except psycopg.Error as error:
                _log.warning("the database is unreachable", error=_summarize_error(error))
            finally:
                self._sees_all_changes = False
            await asyncio.sleep(_RETRY_DELAY_S)

    async def lookup(self, statement: str, values: Mapping[str, Any]) -> list[Any]:
        async with self.read() as connection:
            return list((await connection.execute(text(statement), dict(values))).all())

    async def purge(self, *, keep_backups: bool = False) -> None:
        """Rewrite the tables that hold encrypted data.

        PostgreSQL's WAL and backups still retain old data.
        """
        del keep_backups
        with _StoreErrors():
            async with await open_connection(self._url, autocommit=True) as connection:
                await connection.execute("VACUUM FULL access_key")
                await connection.execute("VACUUM FULL host_command")
                await connection.execute("VACUUM FULL program_output")
                await connection.execute("VACUUM FULL cluster")
                await connection.execute("VACUUM FULL snapshot_objects")
                await connection.execute("VACUUM FULL saved_index")

    @asynccontextmanager
    async def hold_named_lock(self, name: str) -> AsyncIterator[None]:
        with _StoreErrors():
            async with await open_connection(self._url, autocommit=True) as connection:
                # Poll, because a statement that waits for the lock could block VACUUM for days.
                while not await _try_advisory_lock(connection, name):  # noqa: ASYNC110  (no event to wait for)
                    await asyncio.sleep(_RETRY_DELAY_S)
                async with _cancel_on_disconnect(connection):
                    yield

    async def is_lock_held(self, name: str) -> bool:
        with _StoreErrors():
            async with await open_connection(self._url, autocommit=True) as connection:
                holders = await connection.execute(_HOLDERS, (_NAMED_LOCKS, name))
                return await holders.fetchone() is not None

    async def close(self) -> None:
        if self._listener is not None:
            self._listener.cancel()
            with suppress(asyncio.CancelledError):
                await self._listener
        await self._urgent.dispose()
        await super().close()


async def _try_advisory_lock(connection: psycopg.AsyncConnection[Any], name: str) -> bool:
    """Try to acquire the named advisory lock, and return whether that succeeded."""
    cursor = await connection.execute("SELECT pg_try_advisory_lock(%s, hashtext(%s))", (_NAMED_LOCKS, name))
    return await cursor.fetchone() == (True,)


@asynccontextmanager
async def _cancel_on_disconnect(connection: psycopg.AsyncConnection[Any]) -> AsyncIterator[None]:
    """Cancel the `with` block and raise StoreError if the connection is lost.

    Losing the connection also releases the advisory lock that it holds.
    """
    body = asyncio.current_task()
    assert body is not None, "a coroutine runs in a task"

    async def ping() -> None:
        try:
            while True:
                await asyncio.sleep(_PING_S)
                await connection.execute("SELECT 1")
        except psycopg.Error:
            body.cancel()

    pinging = asyncio.create_task(ping())
    try:
        yield
    except asyncio.CancelledError:
        if not pinging.done() or body.uncancel():  # Also canceled for another reason.
            raise
        raise StoreError("the database connection was closed", remedy=_REMEDY) from None
    finally:
        pinging.cancel()
        with suppress(asyncio.CancelledError):
            await pinging


_REMEDY = "check that PostgreSQL is running and that SHARDLIFT_DATABASE_URL is correct; work then resumes"


class _StoreErrors:
    """A context manager that converts PostgreSQL errors to StoreError with a remedy."""

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        cause = error.orig if isinstance(error, DBAPIError) else error
        if isinstance(cause, (psycopg.DataError, UnicodeEncodeError)):
            raise UsageError(
                f"the database rejected a value: {_summarize_error(cause)}",
                remedy="use shorter text with only printable characters",
            ) from None
        # Callers handle all other errors, such as a violated constraint.
        if isinstance(cause, TimeoutError):
            raise DatabaseStalledError("the database timed out", remedy=_REMEDY) from error
        if isinstance(cause, psycopg.errors.LockNotAvailable):
            raise DatabaseStalledError(f"database error: {_summarize_error(cause)}", remedy=_REMEDY) from error
        if isinstance(
            cause, (psycopg.OperationalError, psycopg.InterfaceError, psycopg.InternalError, PoolTimeoutError)
        ):
            raise StoreError(f"database error: {_summarize_error(cause)}", remedy=_REMEDY) from error


def _summarize_error(error: Exception) -> str:
    """Return the first line of an error message, omitting the SQL statement that follows."""
    return str(error).partition("\n")[0] or type(error).__name__


@contextmanager
def open_transaction(url: str, *, exclusive: bool = False) -> Iterator[Connection]:
    """Open a long transaction with a consistent view of the data, for use by `store.copying`.

    If `exclusive` is true, the transaction can write, and other Shardlift processes are locked out. In that case,
    BusyError is raised if another Shardlift process is already connected.
    """
    migrate(url)
    engine = create_engine("postgresql+psycopg://", creator=lambda: _connect_sync(url), poolclass=NullPool)
    options = {"isolation_level": "REPEATABLE READ"}
    with _StoreErrors(), engine.connect().execution_options(**options) as connection, connection.begin():
        connection.exec_driver_sql("SET LOCAL idle_in_transaction_session_timeout = 0")
        if exclusive:
            _lock_out_other_clients(connection, "this command needs the PostgreSQL database for itself")
        yield connection


@contextmanager
def populate_database(url: str) -> Iterator[Connection]:
    """Open a transaction for populating an empty database. Raises UsageError if it is not empty."""
    with open_transaction(url, exclusive=True) as connection:
        for table in metadata.sorted_tables:
            # A new database already has seed rows in `audit_chain`.
            if table is not audit_chain and connection.execute(select(table).limit(1)).first() is not None:
                raise UsageError(
                    f"the PostgreSQL database is not empty: its table {table.name} has rows",
                    field="SHARDLIFT_DATABASE_URL",
                    value=conninfo_to_dict(url).get("dbname"),
                    remedy="create a new database with `createdb`, and use that",
                )
        yield connection
        for table in metadata.sorted_tables:
            column = table.autoincrement_column
            if column is not None:  # Advance the sequence past the copied IDs.
                sequence = func.pg_get_serial_sequence(table.name, column.name)
                connection.execute(select(func.setval(sequence, func.coalesce(func.max(column), 0) + 1, False)))


@contextmanager
def export_and_retire(url: str, state_dir: Path) -> Iterator[Connection]:
    """Open a transaction for copying the database to SQLite, and retire the database afterwards.

    When the `with` block succeeds, a marker table is added so that `migrate` refuses to use this database.
    """
    with open_transaction(url, exclusive=True) as connection:
        yield connection
        connection.exec_driver_sql("CREATE TABLE copied_to_sqlite (home text)")
        connection.exec_driver_sql(
            "INSERT INTO copied_to_sqlite VALUES (%s)", (f"{state_dir} on {socket.gethostname()}",)
        )


def _lock_out_other_clients(connection: Connection, need: str) -> None:
    """Make new Shardlift connections wait until the transaction ends. Raises BusyError if others are open."""
    connection.exec_driver_sql("LOCK TABLE alembic_version")  # Every new connection reads this table.
    _require_no_other_clients(connection, need)


def _require_no_other_clients(connection: Connection, need: str) -> None:
    """Raise BusyError if other Shardlift connections remain after a short grace period for exiting processes."""
    others = connection.exec_driver_sql(_OTHER_CLIENTS).scalars().all()
    for _ in range(_DISCONNECT_POLLS):
        if not others:
            return
        connection.exec_driver_sql("SELECT pg_stat_clear_snapshot(), pg_sleep(0.1)")
        others = connection.exec_driver_sql(_OTHER_CLIENTS).scalars().all()
    raise BusyError(
        f"{need}, but other Shardlift processes are using it, from these addresses: {', '.join(others)}",
        remedy=advise(
            "stop every `shardlift serve`, `shardlift worker` and other command that uses this database, restart any "
            "connection pooler, then repeat the command"
        ),
    )


def _require_not_moved_to_sqlite(connection: psycopg.Connection[Any]) -> None:
    """Raise UsageError if the contents of this database have been moved to SQLite."""
    if connection.execute("SELECT to_regclass('copied_to_sqlite')").fetchone() == (None,):
        return
    row = connection.execute("SELECT home FROM copied_to_sqlite").fetchone()
    raise UsageError(
        f"Shardlift no longer uses this PostgreSQL database: its content was moved to {row[0] if row else 'SQLite'}",
        field="SHARDLIFT_DATABASE_URL",
        value=connection.info.dbname,
        remedy="unset SHARDLIFT_DATABASE_URL; or, to return to this old state, DROP TABLE copied_to_sqlite",
    )


def migrate(url: str) -> None:
    """Create or migrate the schema. Of several processes that start together, one migrates and the others wait.

    Raises BusyError if a migration is needed while other processes use the database, or if another one takes too long.
    Raises StoreError if the schema is from a newer version, or if the database does not respond.
    """
    with _StoreErrors(), _connect_at_startup(url) as lock:
        with _connect_at_startup(url) as other:
            require_session_pooling(lock, other)
        version = _read_schema_version(lock)
        _require_not_moved_to_sqlite(lock)
        if version < schema.get_latest_revision():
            _wait_for_other_migration(lock)
            version = _read_schema_version(lock)
        _refuse_newer_schema(version)
        if version < schema.get_latest_revision():
            _run_migrations(url, version)
            schema.warn_about_development_build(version)


def _wait_for_other_migration(connection: psycopg.Connection[Any]) -> None:
    """Acquire the migration lock, which is held until the connection closes."""
    try:
        connection.execute(f"SELECT pg_advisory_lock({_LOCK_NAMESPACE}, {_MIGRATING})")
    except psycopg.errors.LockNotAvailable:
        raise BusyError(
            f"another process has been migrating the database schema for {_MIGRATION_TIMEOUT_S} s",
            remedy="wait for it to finish",
        ) from None


def _run_migrations(url: str, version: str) -> None:
    creator = partial(_connect_sync, url, lock_timeout_s=_MIGRATION_TIMEOUT_S)
    engine = create_engine("postgresql+psycopg://", creator=creator, poolclass=NullPool)
    need = f"this version must migrate the PostgreSQL database from schema {version} to {schema.get_latest_revision()}"
    with engine.connect() as connection:
        if version:
            with connection.begin():  # Without the lock at first, so that a refusal delays no running process.
                _require_no_other_clients(connection, need)
            _lock_out_other_clients(connection, need)
        schema.upgrade_on_connection(connection)
        connection.commit()


def _refuse_newer_schema(version: str) -> None:
    if version > schema.get_latest_revision():
        raise StoreError(
            f"the PostgreSQL database has schema {version} from a newer version of Shardlift, and this version "
            f"supports only schemas up to {schema.get_latest_revision()}",
            remedy="install the newer version on this machine, or restore a backup from before the update into a new "
            "database",
        )


async def _open_checked_connection(url: str) -> psycopg.AsyncConnection[Any]:
    """Open a connection and check the schema, which may have been migrated while this process was disconnected."""
    connection = await open_connection(url, autocommit=True)
    try:
        for (version,) in await (await connection.execute(_SCHEMA_VERSION)).fetchall():
            _refuse_newer_schema(version)
        await connection.set_autocommit(False)
    except BaseException:
        await connection.close()
        raise
    return connection


def _read_schema_version(connection: psycopg.Connection[Any]) -> str:
    """Return the schema revision, or an empty string if there is none."""
    if connection.execute("SELECT to_regclass('alembic_version')").fetchone() == (None,):
        return ""
    row = connection.execute(_SCHEMA_VERSION).fetchone()
    return "" if row is None else str(row[0])


def connect(url: str, opener: Callable[[], Awaitable[Any]] | None = None) -> PostgresqlDatabase:
    """Connect to a database whose schema is up to date.

    `opener` is a custom connection factory. Use it only if no other process uses the database.
    """
    creator = opener or partial(_open_checked_connection, url)

    def create_pooled_engine(size: int) -> AsyncEngine:
        options = {"async_creator": creator, "pool_size": size, "max_overflow": _POOL_OVERFLOW, "pool_pre_ping": True}
        pooled = create_async_engine("postgresql+psycopg://", **options)
        # Use multi-row INSERT statements, because `_Cursor` would need a round trip for each row.
        pooled.dialect.use_insertmanyvalues_wo_returning = True
        return pooled

    return PostgresqlDatabase(
        create_pooled_engine(_POOL), create_pooled_engine(_URGENT_POOL), url, single_process=opener is not None
    )


@asynccontextmanager
async def open_database(url: str) -> AsyncIterator[PostgresqlDatabase]:
    """Open the database. Creates or migrates its tables if necessary."""
    await asyncio.to_thread(migrate, url)
    database = connect(url)
    database.listen()
    try:
        yield database
    finally:
        await database.close()
