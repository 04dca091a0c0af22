"""Tests that an older database is migrated only if no other process uses it, and that a backup copy is kept."""

from __future__ import annotations

import asyncio
import io
import shlex
import sqlite3
import stat
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.config.settings import Settings
from shardlift.service.home.backups import back_up, restore
from shardlift.store import schema
from shardlift.store.sqlite import open_database
from shardlift.store.sqlite_schema import update
from tests.support.databases.old_schema import age

Shardlift = Callable[..., tuple[int, Any, str]]
_KEPT = ("project", "access_key")


@pytest.fixture
def old_home(fast_home: Path, shardlift: Shardlift) -> Path:
    """Return a state directory that has one project and the oldest release's schema."""
    assert shardlift("project", "create", "mine")[0] == 0
    age(fast_home / "shardlift.db", "0007", _KEPT)
    return fast_home


def _schema(path: Path) -> str:
    with closing(sqlite3.connect(path)) as database:
        return str(database.execute("SELECT version_num FROM alembic_version").fetchone()[0])


@contextmanager
def _older_process(home: Path) -> Iterator[None]:
    """Hold the database open, as a server or a standalone command does."""
    with closing(sqlite3.connect(home / "shardlift.db")) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("SELECT * FROM project").fetchall()
        yield


def test_an_update_leaves_a_copy_and_names_the_way_back(shardlift: Shardlift, old_home: Path) -> None:
    code, _, err = shardlift("project", "list")
    assert code == 0
    database, kept = old_home / "shardlift.db", old_home / f"shardlift.db.before-{schema.newest()}"
    assert (_schema(database), _schema(kept)) == (schema.newest(), "0007")
    assert stat.S_IMODE(kept.stat().st_mode) == 0o600
    remove, _, move = err.partition("rm -f ")[2].partition(" && ")
    assert shlex.split(remove) == [f"{database}-wal", f"{database}-shm"]
    words = shlex.split(move.strip().rstrip("'"))[:3]
    assert words == ["mv", str(kept), str(database)]
    assert str(kept) not in shardlift("project", "list")[2], "the second command says nothing"
    subprocess.run(["/bin/sh", "-ec", f"rm -f {remove} && {shlex.join(words)}"], check=True)
    assert _schema(database) == "0007"


def test_nothing_changes_while_an_older_process_uses_the_home(shardlift: Shardlift, old_home: Path) -> None:
    with _older_process(old_home):
        code, _, err = shardlift("project", "list")
        assert (code, "restart the older server" in err) == (5, True)
        assert _schema(old_home / "shardlift.db") == "0007"
    assert shardlift("project", "list")[0] == 0


def test_a_new_server_starts_beside_an_older_command(old_home: Path) -> None:
    """A forgotten `task watch` must not keep a new server from starting, which would block all upgrades."""
    with _older_process(old_home):
        update(old_home / "shardlift.db", served=True)
    assert _schema(old_home / "shardlift.db") == schema.newest()


async def test_many_at_once_update_one_home(old_home: Path) -> None:
    async def opened() -> None:
        async with open_database(old_home / "shardlift.db"):
            pass

    await asyncio.gather(*(opened() for _ in range(5)))
    assert _schema(old_home / f"shardlift.db.before-{schema.newest()}") == "0007"


def test_a_failed_update_changes_nothing(shardlift: Shardlift, old_home: Path) -> None:
    """A failed migration leaves the same state as a process that is killed while migrating."""
    with closing(sqlite3.connect(old_home / "shardlift.db")) as database:
        database.execute("CREATE TABLE audit_export (name text)")  # conflicts with migration 0014
        before = database.execute("SELECT sql FROM sqlite_master").fetchall()
    assert shardlift("project", "list")[0] == 1
    with closing(sqlite3.connect(old_home / "shardlift.db")) as database:
        assert database.execute("SELECT sql FROM sqlite_master").fetchall() == before


def test_a_backup_keeps_the_older_schema(old_home: Path, tmp_path: Path) -> None:
    with _older_process(old_home):
        made, rows = back_up(Settings(home=old_home))
    with made:
        content = made.read()
    assert _schema(old_home / "shardlift.db") == "0007"
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        database = archive.extractfile("shardlift.db")
        assert database is not None
        (tmp_path / "shardlift.db").write_bytes(database.read())
    assert _schema(tmp_path / "shardlift.db") == "0007"
    assert restore(Settings(home=tmp_path / "new"), io.BytesIO(content)).rows == rows


def test_a_new_master_key_removes_the_copy(shardlift: Shardlift, old_home: Path) -> None:
    """The old master key could still decrypt the secrets in the pre-migration backup."""
    assert shardlift("project", "list")[0] == 0
    assert list(old_home.glob("shardlift.db.before-*"))
    assert shardlift("masterkey", "rotate")[0] == 0
    assert not list(old_home.glob("shardlift.db.before-*"))
