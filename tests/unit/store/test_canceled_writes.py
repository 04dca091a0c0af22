"""Tests that an asyncio task canceled during a database write does not block other writers."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import text

from shardlift.store.sqlite import open_database

pytestmark = pytest.mark.slow


async def test_canceled_statement_releases_database_lock(tmp_path: Path) -> None:
    path, started, may_finish = tmp_path / "shardlift.db", threading.Event(), threading.Event()

    def block_until_released() -> bool:
        started.set()
        return may_finish.wait(60)

    async with open_database(path) as database:

        async def write() -> None:
            async with database.write() as connection:
                await (await connection.get_raw_connection()).driver_connection.create_function(
                    "held", 0, block_until_released
                )
                await connection.execute(text("SELECT held() FROM sqlite_master"))

        writing = asyncio.create_task(write())
        await asyncio.to_thread(started.wait, 60)
        writing.cancel()
        may_finish.set()
        await asyncio.wait({writing})  # its exception still refers to the cursor
        with closing(sqlite3.connect(path, timeout=2, isolation_level=None)) as other:
            other.execute("BEGIN IMMEDIATE")
            assert other.in_transaction
