"""Tests that all processes on a PostgreSQL database use the same schema."""

import asyncio
from collections.abc import Iterator

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine, select

from shardlift.errors import BusyError
from shardlift.store import postgresql, schema
from shardlift.store.database import StoreError, fetch_rows
from shardlift.store.tables import project
from tests.support.databases.postgresql import get_shared_server

pytestmark = pytest.mark.slow

_OLD, _NEWER = "0030", "9999"


@pytest.fixture
def url() -> Iterator[str]:
    """Return the URL of a database with an outdated schema."""
    created = get_shared_server().create_database("template0")
    schema.upgrade(create_engine(created.replace("://", "+psycopg://"), poolclass=NullPool), _OLD)
    yield created
    get_shared_server().drop_database(created)


def _read_version(url: str) -> str:
    with psycopg.connect(url) as connection:
        return connection.execute("SELECT version_num FROM alembic_version").fetchone()[0]


def _set_newer_version(url: str) -> None:
    with psycopg.connect(url) as connection:
        connection.execute("UPDATE alembic_version SET version_num = %s", (_NEWER,))


def test_newer_schema_is_refused(url: str) -> None:
    _set_newer_version(url)
    with pytest.raises(StoreError, match=f"schema {_NEWER} from a newer version") as caught:
        postgresql.migrate(url)
    assert caught.value.remedy.startswith("install the newer version")


async def test_process_that_reconnects_after_a_migration_refuses_the_schema(url: str) -> None:
    postgresql.migrate(url)
    database = postgresql.connect(url)
    _set_newer_version(url)
    with pytest.raises(StoreError, match=f"schema {_NEWER} from a newer version"):
        await fetch_rows(database, select(project))
    await database.close()


@pytest.mark.parametrize(("name", "statement"), [("shardlift", "SELECT 1"), ("renamed", "LISTEN shardlift")])
def test_migration_is_refused_until_other_processes_have_stopped(url: str, name: str, statement: str) -> None:
    with psycopg.connect(url, application_name=name, autocommit=True) as other:
        other.execute(statement)
        with pytest.raises(BusyError, match=rf"must migrate .* from schema {_OLD} .* addresses: 127\.0\.0\.1"):
            postgresql.migrate(url)
        assert _read_version(url) == _OLD
    postgresql.migrate(url)
    assert _read_version(url) == schema.get_latest_revision()


def test_other_programs_do_not_prevent_a_migration(url: str) -> None:
    with psycopg.connect(url, application_name="psql"):
        postgresql.migrate(url)
    assert _read_version(url) == schema.get_latest_revision()


async def test_processes_that_start_together_all_open_the_database(url: str) -> None:
    all_open = asyncio.Barrier(5)

    async def start() -> object:
        async with postgresql.open_database(url) as database:
            rows = await fetch_rows(database, select(project))
            await all_open.wait()
            return rows

    assert await asyncio.gather(*(start() for _ in range(all_open.parties))) == [[]] * all_open.parties
