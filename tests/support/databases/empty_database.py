"""An empty template database for tests to copy, because the migrations take longer than many tests."""

import sqlite3
import tempfile
from contextlib import closing
from functools import cache
from pathlib import Path

from shardlift.store.sqlite_schema import _run_migrations, is_empty


def copy_database(path: Path) -> None:
    """Create an empty database with the latest schema at `path`, unless the file exists."""
    if path.exists():
        return
    path.parent.mkdir(exist_ok=True)
    path.touch(mode=0o600)
    path.write_bytes(_build_template())


def copy_or_migrate(path: Path) -> None:
    """Initialize an empty database from the template, or migrate an existing one.

    A faster replacement for `sqlite_schema._run_migrations`.
    """
    if not is_empty(path):
        _run_migrations(path)
        return
    with tempfile.TemporaryDirectory() as directory:
        template = Path(directory) / path.name
        copy_database(template)
        with closing(sqlite3.connect(template)) as source, closing(sqlite3.connect(path)) as target:
            source.backup(target)  # unlike a write to the file, this respects the locks of other connections
            target.execute("PRAGMA journal_mode=WAL")


@cache
def _build_template() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "shardlift.db"
        _run_migrations(path)
        with closing(sqlite3.connect(path)) as database:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        return path.read_bytes()
