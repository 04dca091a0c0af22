"""Tests that an older database is migrated only if no other process uses it, and that a backup copy is kept."""

import asyncio
import io
import os
import shlex
import sqlite3
import stat
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.backends.composite import open_home_service
from shardlift.config.settings import Settings
from shardlift.errors import BusyError
from shardlift.service.home.backups import create_backup, restore_backup
from shardlift.store import schema
from shardlift.store.sqlite import open_database
from tests.support.databases.old_schema import downgrade_database

pytestmark = pytest.mark.slow

Shardlift = Callable[..., tuple[int, Any, str]]
_PRESERVED_TABLES = ("project", "access_key")


@pytest.fixture
def old_home(fast_home: Path, shardlift: Shardlift) -> Path:
    """Return a state directory that has one project and the oldest release's schema."""
    assert shardlift("project", "create", "mine")[0] == 0
    downgrade_database(fast_home / "shardlift.db", "0007", _PRESERVED_TABLES)
    return fast_home


def _read_schema_version(path: Path) -> str:
    with closing(sqlite3.connect(path)) as database:
        return str(database.execute("SELECT version_num FROM alembic_version").fetchone()[0])


@contextmanager
def _simulate_older_process(home: Path) -> Iterator[None]:
    """Hold the database open, as a server or a standalone command does."""
    with closing(sqlite3.connect(home / "shardlift.db")) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("SELECT * FROM project").fetchall()
        yield


def test_migration_saves_backup_and_prints_restore_command(shardlift: Shardlift, old_home: Path) -> None:
    code, _, err = shardlift("project", "list")
    assert code == 0
    database, backup = old_home / "shardlift.db", old_home / f"shardlift.db.before-{schema.get_latest_revision()}"
    assert (_read_schema_version(database), _read_schema_version(backup)) == (schema.get_latest_revision(), "0007")
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    remove, _, move = err.partition("rm -f ")[2].partition(" && ")
    assert shlex.split(remove) == [f"{database}-wal", f"{database}-shm"]
    args = shlex.split(move.strip().rstrip("'"))[:3]
    assert args == ["mv", str(backup), str(database)]
    assert str(backup) not in shardlift("project", "list")[2], "the second command prints no notice"
    subprocess.run(["/bin/sh", "-ec", f"rm -f {remove} && {shlex.join(args)}"], check=True)
    assert _read_schema_version(database) == "0007"


def test_migration_is_refused_while_older_process_uses_database(shardlift: Shardlift, old_home: Path, wording) -> None:
    with _simulate_older_process(old_home):
        code, _, err = shardlift("project", "list")
        assert (code, err) == (5, wording)
        assert _read_schema_version(old_home / "shardlift.db") == "0007"
    assert shardlift("project", "list")[0] == 0


async def test_server_does_not_migrate_while_older_command_is_running(old_home: Path) -> None:
    with _simulate_older_process(old_home), pytest.raises(BusyError, match="must migrate the database first"):
        async with open_home_service(Settings(home=old_home), role="serve"):
            pass
    assert _read_schema_version(old_home / "shardlift.db") == "0007"


@pytest.mark.long
def test_processes_that_start_together_all_open_database(old_home: Path) -> None:
    command = (sys.executable, "-m", "shardlift", "project", "list")
    processes = [subprocess.Popen(command, env={**os.environ, "SHARDLIFT_HOME": str(old_home)}) for _ in range(4)]
    assert [process.wait() for process in processes] == [0] * 4


async def test_concurrent_opens_migrate_database_once(old_home: Path) -> None:
    async def open_and_close() -> None:
        async with open_database(old_home / "shardlift.db"):
            pass

    await asyncio.gather(*(open_and_close() for _ in range(5)))
    assert _read_schema_version(old_home / f"shardlift.db.before-{schema.get_latest_revision()}") == "0007"


def test_failed_migration_leaves_schema_unchanged(shardlift: Shardlift, old_home: Path) -> None:
    """A failed migration leaves the same state as a process that is killed while migrating."""
    with closing(sqlite3.connect(old_home / "shardlift.db")) as database:
        database.execute("CREATE TABLE audit_export (name text)")  # conflicts with migration 0014
        before = database.execute("SELECT sql FROM sqlite_master").fetchall()
    assert shardlift("project", "list")[0] == 1
    with closing(sqlite3.connect(old_home / "shardlift.db")) as database:
        assert database.execute("SELECT sql FROM sqlite_master").fetchall() == before


def test_backup_does_not_migrate_older_schema(old_home: Path, tmp_path: Path) -> None:
    with _simulate_older_process(old_home):
        stream, rows = create_backup(Settings(home=old_home))
    with stream:
        content = stream.read()
    assert _read_schema_version(old_home / "shardlift.db") == "0007"
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        database = archive.extractfile("shardlift.db")
        assert database is not None
        (tmp_path / "shardlift.db").write_bytes(database.read())
    assert _read_schema_version(tmp_path / "shardlift.db") == "0007"
    assert restore_backup(Settings(home=tmp_path / "new"), io.BytesIO(content)).rows == rows


def test_master_key_rotation_deletes_pre_migration_backup(shardlift: Shardlift, old_home: Path) -> None:
    """The old master key could still decrypt the secrets in the pre-migration backup."""
    assert shardlift("project", "list")[0] == 0
    assert list(old_home.glob("shardlift.db.before-*"))
    assert shardlift("masterkey", "rotate")[0] == 0
    assert not list(old_home.glob("shardlift.db.before-*"))
