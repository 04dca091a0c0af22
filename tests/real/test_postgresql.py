"""Tests of change notifications and exclusive locks between processes that share a PostgreSQL database."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest
from sqlalchemy import insert

from shardlift.store import postgresql
from shardlift.store.database import Database, StoreError
from shardlift.store.tables import project
from tests.support.databases.postgresql import server


async def test_processes_hear_of_each_others_commits_in_postgresql() -> None:
    url = server().create()
    async with postgresql.open_database(url) as one, postgresql.open_database(url) as other:
        mark = await _quiet(other)
        waiting = asyncio.create_task(other.wait_change(mark, 30))
        async with one.write() as connection:
            await connection.execute(insert(project).values(id="p", name="p", created_at=datetime.now(UTC)))
        assert await asyncio.wait_for(waiting, 10) != mark
        assert other.mark() == other.mark(), "nothing has changed since"


async def test_one_process_at_a_time_does_the_work_of_a_site() -> None:
    url = server().create()
    async with postgresql.open_database(url) as one, postgresql.open_database(url) as other:

        async def take() -> None:
            async with other.only_one("site"):
                pass

        async with one.only_one("site"):
            waiting = asyncio.create_task(take())
            async with other.only_one("another site"):
                assert not waiting.done()
        await asyncio.wait_for(waiting, 10)


async def test_other_processes_see_whether_a_site_is_being_run() -> None:
    url, another_database = server().create(), server().create()
    async with postgresql.open_database(url) as one, postgresql.open_database(url) as other:
        assert not await other.is_taken("site")
        async with one.only_one("site"), postgresql.open_database(another_database) as unrelated:
            assert await other.is_taken("site")
            for name in "abcdefgh":  # some have a negative hash
                async with one.only_one(name):
                    assert await other.is_taken(name)
            assert not await other.is_taken("another site")
            assert not await unrelated.is_taken("site")
        async with asyncio.timeout(10):
            while await other.is_taken("site"):  # noqa: ASYNC110  (PostgreSQL ends a session after its client)
                await asyncio.sleep(0.01)


async def test_the_work_of_a_site_ends_with_its_connection() -> None:
    url = server().create()
    async with postgresql.open_database(url) as one, postgresql.open_database(url) as other:

        async def work() -> None:
            async with one.only_one("site"):
                async with other.write() as connection:
                    await connection.exec_driver_sql(
                        "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2"
                        " AND pid <> pg_backend_pid()"
                    )
                await asyncio.sleep(30)

        with pytest.raises(StoreError, match="connection was closed"):
            await work()


async def _quiet(database: Database) -> int:
    """Wait until the database is listening for change notifications, and return its change marker."""
    for _ in range(1000):
        await asyncio.sleep(0.01)
        if (mark := database.mark()) == database.mark():
            return mark
    raise AssertionError("it does not listen")
