"""Databases with the schemas of earlier Shardlift versions."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from sqlalchemy import create_engine

from shardlift.store import schema


def downgrade_database(path: Path, revision: str, tables: Iterable[str]) -> None:
    """Convert a closed database to an earlier schema revision, keeping the rows of the given tables."""
    old = path.with_name("old.db")
    engine = create_engine(f"sqlite:///{old}")
    schema.upgrade(engine, revision)
    engine.dispose()
    with closing(sqlite3.connect(old)) as connection, connection:
        connection.execute("ATTACH ? AS new", (str(path),))
        for table in tables:
            names = ", ".join(f'"{row[1]}"' for row in connection.execute(f"PRAGMA main.table_info({table})"))
            connection.execute(f"DELETE FROM main.{table}")
            connection.execute(f"INSERT INTO main.{table} ({names}) SELECT {names} FROM new.{table}")
    old.replace(path)
    for suffix in ("-wal", "-shm"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)
