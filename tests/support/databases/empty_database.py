"""An empty database that tests copy, because the migrations take longer than many tests."""

from __future__ import annotations

import sqlite3
import tempfile
from contextlib import closing
from functools import cache
from pathlib import Path

from shardlift.store.sqlite_schema import migrate


def copy_database(path: Path) -> None:
    """Create this file as an empty database with the newest schema, unless it exists."""
    if path.exists():
        return
    path.parent.mkdir(exist_ok=True)
    path.touch(mode=0o600)
    path.write_bytes(_empty())


@cache
def _empty() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "shardlift.db"
        migrate(path)
        with closing(sqlite3.connect(path)) as database:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        return path.read_bytes()
