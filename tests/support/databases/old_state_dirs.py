"""State directories of earlier releases, recorded by `tools/make_old_home.py COMMIT`."""

import tarfile
from pathlib import Path

from sqlalchemy import MetaData, NullPool, create_engine, delete, func, insert, select, text

from shardlift.store import schema
from tests.support.databases import postgresql

STATE_DIR_ARCHIVES = {
    file.name.partition(".")[0]: file for file in sorted((Path(__file__).parents[2] / "data" / "homes").glob("*.xz"))
}


def unpack_state_dir(commit: str, state_dir: Path) -> None:
    """Extract the state directory that was recorded for a commit, with its modes and times."""
    with tarfile.open(STATE_DIR_ARCHIVES[commit]) as archive:
        archive.extractall(
            state_dir, filter=lambda member, _: member.replace(uid=None, gid=None, uname=None, gname=None)
        )


def move_to_test_database(state_dir: Path) -> str:
    """If the test uses PostgreSQL, move the rows there without migrating them. Return the URL, or an empty string."""
    if postgresql.urls is None:
        return ""
    url = postgresql.urls[state_dir] = postgresql.get_shared_server().create_database("template0")
    sqlite_engine = create_engine(f"sqlite:///{state_dir / 'shardlift.db'}", poolclass=NullPool)
    engine = create_engine(url.replace("://", "+psycopg://"), poolclass=NullPool)
    with sqlite_engine.connect() as source:
        schema.upgrade(engine, source.scalar(text("SELECT version_num FROM alembic_version")))
        with engine.begin() as target:
            target.execute(text("SET TIME ZONE 'UTC'"))  # SQLite stores times without a zone
            tables = MetaData()
            tables.reflect(target)
            for table in tables.sorted_tables:
                target.execute(delete(table))
                if rows := source.execute(select(table)).mappings().all():
                    target.execute(insert(table), rows)
                if (column := table.autoincrement_column) is not None:
                    sequence = func.pg_get_serial_sequence(table.name, column.name)
                    target.execute(select(func.setval(sequence, func.coalesce(func.max(column), 0) + 1, False)))
    for file in state_dir.glob("shardlift.db*"):
        file.unlink()
    return url
