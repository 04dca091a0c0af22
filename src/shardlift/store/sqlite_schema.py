"""Creation and migration of the SQLite schema, with a backup for downgrades.

A process refuses a newer schema, so the database is first copied to a file in the same directory. A migration is
refused while another process has the database open.
"""

import os
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import structlog
from filelock import Timeout
from sqlalchemy import URL, NullPool, create_engine, event

from shardlift.config.state_dir import PRIVATE_FILE_MODE, create_file_lock, make_state_dir_error, rename_durably
from shardlift.errors import BusyError
from shardlift.messages.quoting import command
from shardlift.store import schema
from shardlift.store.database import StoreError

BUSY_TIMEOUT_S = 5
_EXCLUSIVE_TIMEOUT_S = 2  # Allows for other commands that briefly check the schema at startup.
_MIGRATION_TIMEOUT_S = 30
_log = structlog.get_logger(__name__)


def is_empty(path: Path) -> bool:
    """Return whether the database is missing or has no tables. A corrupt database does not count as empty."""
    try:
        if path.stat().st_size == 0:  # Do not open it, because SQLite would delete a leftover WAL.
            return True
        with closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_S)) as connection:
            return connection.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchone() is None
    except FileNotFoundError:
        return True
    except sqlite3.DatabaseError:
        return False


def has_outdated_schema(path: Path) -> bool:
    """Return whether the database schema is from an older version of Shardlift."""
    return not is_empty(path) and "" < _read_schema_state(path)[0] < schema.get_latest_revision()


def migrate(path: Path) -> None:
    """Create the database or migrate its schema.

    Raises BusyError if another process is migrating it, or has an outdated database open.
    Raises StoreError if the schema is from a newer version, or if the file system does not support locks.
    """
    _migrate_under_lock(path, back_up=False)


def migrate_with_backup(path: Path) -> None:
    """Create the database, or back it up and migrate its schema. Raises the errors of `migrate`."""
    _migrate_under_lock(path, back_up=True)


def _migrate_under_lock(path: Path, *, back_up: bool) -> None:
    with suppress(sqlite3.OperationalError):  # Locked, probably by a concurrent migration.
        if _is_current(path):
            return
    try:
        with create_file_lock(path.with_suffix(".migrate.lock")).acquire(timeout=_MIGRATION_TIMEOUT_S):
            if _is_current(path):  # Another process migrated it in the meantime.
                return
            backup = _create_migration_backup(path) if back_up and has_outdated_schema(path) else None
            if not path.exists():
                path.touch(mode=PRIVATE_FILE_MODE)  # SQLite would create it readable by other users.
            old_revision = "" if is_empty(path) else _read_schema_state(path)[0]
            _run_migrations(path)
    except Timeout:
        raise BusyError(
            f"another process has been migrating the schema of {path} for {_MIGRATION_TIMEOUT_S} s",
            remedy="wait for it to finish",
        ) from None
    except OSError as error:
        raise make_state_dir_error(path.parent, error) from None
    except schema.NewerSchemaError as error:
        raise StoreError(
            f"this version of Shardlift cannot read {path}, which was written by a newer version: {error}",
            remedy=f"reinstall the newer version, or {_suggest_downgrade_remedy(path)}",
        ) from None
    schema.warn_about_development_build(old_revision)
    if backup is not None:
        _log.warning(
            "database_updated",
            reason=f"earlier versions of Shardlift can no longer use {path}",
            remedy="to downgrade before a task has run, stop Shardlift, install the older version, and run: "
            f"{_format_restore_command(path, backup)}",
        )


def _run_migrations(path: Path) -> None:
    """Run pending migrations in one transaction, so that a crash leaves either the old schema or the new one."""
    engine = create_engine(URL.create("sqlite", database=str(path)), poolclass=NullPool)
    event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    if has_outdated_schema(path):
        event.listen(engine, "connect", lambda connection, _: _acquire_exclusive_lock(connection, path))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    try:
        schema.upgrade(engine)
    finally:
        engine.dispose()
    with closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_S)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")


def _is_current(path: Path) -> bool:
    """Return whether the database has the latest schema and its migration has completed."""
    return not is_empty(path) and _read_schema_state(path) == (schema.get_latest_revision(), "wal")


def _read_schema_state(path: Path) -> tuple[str, str]:
    """Return the schema revision and the journal mode, or empty strings if the database is corrupt.

    Raises OperationalError if another process has locked it.
    """
    try:
        with closing(sqlite3.connect(path, timeout=BUSY_TIMEOUT_S)) as connection:
            version = connection.execute("SELECT version_num FROM alembic_version").fetchone()
            mode = connection.execute("PRAGMA journal_mode").fetchone()
            return (str(version[0]) if version else "", str(mode[0]))
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise
        return "", ""  # the migration reports what is wrong


# Pre-migration backups


def copy_database(path: Path, to: Path, *, exclusive: bool = False) -> None:
    """Write a consistent copy of the database to a new file that only its owner can read.

    With `exclusive`, raises BusyError if another process is using the database.
    """
    to.touch(mode=PRIVATE_FILE_MODE, exist_ok=False)
    with closing(sqlite3.connect(path, timeout=_EXCLUSIVE_TIMEOUT_S, isolation_level=None)) as connection:
        if exclusive:
            _acquire_exclusive_lock(connection, path)
        connection.execute("VACUUM INTO ?", (str(to),))
    descriptor = os.open(to, os.O_RDONLY)  # SQLite does not flush the copy to disk.
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _acquire_exclusive_lock(connection: sqlite3.Connection, path: Path) -> None:
    """Lock out all other processes until this connection closes.

    Raises BusyError if another process has the database open, as a running server always does.
    """
    connection.execute("PRAGMA locking_mode=EXCLUSIVE")
    try:
        connection.execute("BEGIN EXCLUSIVE")
        connection.execute("COMMIT")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
            raise
        raise BusyError(
            f"an older version of Shardlift is using the state directory {path.parent}, and this version must "
            "migrate the database first",
            field="SHARDLIFT_HOME",
            value=str(path.parent),
            remedy="stop the older server and older commands such as `task watch`, then start this version again",
        ) from None


def _create_migration_backup(path: Path) -> Path:
    """Atomically create a backup next to the database, and return its path."""
    backup = path.with_name(f"{path.name}.before-{schema.get_latest_revision()}")
    with TemporaryDirectory(prefix="shardlift.", dir=path.parent) as directory:
        new = Path(directory) / path.name
        copy_database(path, new, exclusive=True)
        rename_durably(new, backup)
    return backup


def delete_migration_backups(path: Path) -> None:
    """Delete the pre-migration backups, which may contain data that was purged from the database."""
    for backup in path.parent.glob(f"{path.name}.before-*"):
        backup.unlink(missing_ok=True)


def _format_restore_command(path: Path, backup: Path) -> str:
    """Return the shell command that restores a backup.

    The command deletes the current WAL first, because SQLite would otherwise replay it onto the restored database.
    """
    return command("rm -f {} {} && mv {} {}", f"{path}-wal", f"{path}-shm", backup, path)


def _suggest_downgrade_remedy(path: Path) -> str:
    """Return advice for using this version after a newer one has migrated the database."""
    for backup in sorted(path.parent.glob(f"{path.name}.before-*")):
        if "" < _read_schema_state(backup)[0] <= schema.get_latest_revision():
            return (
                f"stop Shardlift and restore the data from before that update: {_format_restore_command(path, backup)}"
            )
    return "set SHARDLIFT_HOME to a different directory"
