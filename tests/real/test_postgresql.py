"""Tests of change notifications and exclusive locks between processes that share a PostgreSQL database."""

import asyncio
from datetime import UTC, datetime

import pytest
from sqlalchemy import insert

from shardlift.store import postgresql
from shardlift.store.database import Database, StoreError
from shardlift.store.tables import project
from tests.support.databases.postgresql import get_shared_server


async def test_commit_notifies_other_processes() -> None:
    url = get_shared_server().create_database()
    async with postgresql.open_database(url) as database, postgresql.open_database(url) as other:
        mark = await _wait_until_listening(other)
        waiting = asyncio.create_task(other.wait_for_change(mark, 30))
        async with database.write() as connection:
            await connection.execute(insert(project).values(id="p", name="p", created_at=datetime.now(UTC)))
        assert await asyncio.wait_for(waiting, 10) != mark
        assert other.get_change_counter() == other.get_change_counter(), "nothing has changed since"


async def test_named_lock_is_held_by_one_process_at_a_time() -> None:
    url = get_shared_server().create_database()
    async with postgresql.open_database(url) as database, postgresql.open_database(url) as other:

        async def acquire_lock() -> None:
            async with other.hold_named_lock("site"):
                pass

        async with database.hold_named_lock("site"):
            waiting = asyncio.create_task(acquire_lock())
            async with other.hold_named_lock("another site"):
                assert not waiting.done()
        await asyncio.wait_for(waiting, 10)


async def test_named_lock_is_visible_to_other_processes() -> None:
    url, another_database = get_shared_server().create_database(), get_shared_server().create_database()
    async with postgresql.open_database(url) as database, postgresql.open_database(url) as other:
        assert not await other.is_lock_held("site")
        async with database.hold_named_lock("site"), postgresql.open_database(another_database) as unrelated:
            assert await other.is_lock_held("site")
            for name in "abcdefgh":  # some have a negative hash
                async with database.hold_named_lock(name):
                    assert await other.is_lock_held(name)
            assert not await other.is_lock_held("another site")
            assert not await unrelated.is_lock_held("site")
        async with asyncio.timeout(10):
            while await other.is_lock_held("site"):  # noqa: ASYNC110  (PostgreSQL ends a session after its client)
                await asyncio.sleep(0.01)


async def test_lock_holder_fails_when_its_connection_is_closed() -> None:
    url = get_shared_server().create_database()
    async with postgresql.open_database(url) as database, postgresql.open_database(url) as other:

        async def terminate_lock_connection() -> None:
            async with database.hold_named_lock("site"):
                async with other.write() as connection:
                    await connection.exec_driver_sql(
                        "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2"
                        " AND pid <> pg_backend_pid()"
                    )
                await asyncio.sleep(30)

        with pytest.raises(StoreError, match="connection was closed"):
            await terminate_lock_connection()


async def _wait_until_listening(database: Database) -> int:
    """Wait until the database is listening for change notifications, and return its change marker."""
    for _ in range(1000):
        await asyncio.sleep(0.01)
        if (mark := database.get_change_counter()) == database.get_change_counter():
            return mark
    raise AssertionError("the listener is not connected")
