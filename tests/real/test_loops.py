"""Tests that background work on PostgreSQL survives errors and frozen processes."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
from sqlalchemy import text
from structlog.testing import capture_logs

from shardlift.access.audit import ACCEPTED, AuditEntry
from shardlift.backends.composite import open_home_service
from shardlift.background.loops import run_all_loops
from shardlift.config.settings import Settings
from shardlift.model import TaskStatus
from shardlift.store.database import Database
from shardlift.store.postgresql import open_connection, open_database
from tests.support.databases.fleet import submit_upgrades, wait_for_tasks
from tests.support.databases.postgresql import get_shared_server, run_postgres_server


async def test_background_work_restarts_after_unexpected_error(fast_home: Path) -> None:
    with run_postgres_server() as server:
        url = server.create_database()
        async with open_home_service(Settings(home=fast_home, database_url=url), role="test") as service:
            with capture_logs() as logs, psycopg.connect(url, autocommit=True) as other:
                other.execute("ALTER TABLE task RENAME TO away")
                async with run_all_loops(service):
                    failed = "background work failed, restarting"
                    while not any(entry["event"] == failed for entry in logs):  # noqa: ASYNC110  (no event to await)
                        await asyncio.sleep(0.1)
                    other.execute("ALTER TABLE away RENAME TO task")
                    ended = await wait_for_tasks(service, await submit_upgrades(service, 1, speed=1000))
            assert [task.status for task in ended] == [TaskStatus.SUCCESS]


async def test_audit_file_is_written_while_other_process_sends_notifications(fast_home: Path, tmp_path: Path) -> None:
    file = tmp_path / "audit.log"
    with run_postgres_server() as server:
        url = server.create_database()
        first = Settings(home=fast_home, database_url=url, notify_url="http://127.0.0.1:1/")
        second = Settings(home=tmp_path, database_url=url, audit_file=str(file))
        async with open_home_service(first) as service, run_all_loops(service):
            await asyncio.sleep(1)  # let this process become the notification sender
            async with open_home_service(second) as other, run_all_loops(other):
                await service.audit.record(AuditEntry("css", actor="me", project_id="mine", action="upgrade"), ACCEPTED)
                async with asyncio.timeout(20):
                    while not file.exists():  # noqa: ASYNC110  (a thread writes it)
                        await asyncio.sleep(0.1)


async def test_purge_rewrites_every_table_with_encrypted_data() -> None:
    query = "SELECT pg_relation_filenode(name) FROM unnest('{access_key,cluster,snapshot_objects}'::regclass[]) name"
    with run_postgres_server() as server:
        url = server.create_database()
        async with open_database(url) as database:
            with psycopg.connect(url, autocommit=True) as connection:
                old_files = set(connection.execute(query))
                await database.purge()
                assert old_files & set(connection.execute(query)) == set()


async def test_waiting_for_advisory_lock_does_not_block_vacuum() -> None:
    """A blocked statement would hold a snapshot, so PostgreSQL could not vacuum rows that changed after it."""

    async def wait_for_lock(database: Database) -> None:
        async with database.hold_named_lock("site"):
            raise AssertionError("the other process still holds the lock")

    with run_postgres_server() as server:
        url = server.create_database()
        async with open_database(url) as first, open_database(url) as second, first.hold_named_lock("site"):
            waiting = asyncio.create_task(wait_for_lock(second))
            await asyncio.sleep(0.5)
            query = (
                "SELECT state, backend_xmin FROM pg_stat_activity WHERE query LIKE '%%advisory_lock%%' AND pid <> %s"
            )
            with psycopg.connect(url, autocommit=True) as other:
                rows = other.execute(query, [other.info.backend_pid])
                assert set(rows) == {("idle", None)}
            waiting.cancel()


async def test_session_is_idle_in_transaction_between_executemany_rows() -> None:
    """A frozen process must appear idle, or PostgreSQL never ends its transaction and no worker can take over."""
    states = []

    def generate_rows(other: psycopg.Connection) -> Iterator[tuple[str]]:
        for number in range(3):
            yield (str(number),)
            query = "SELECT state FROM pg_stat_activity WHERE query LIKE 'UPDATE project%'"
            states.extend(other.execute(query).fetchall())

    with run_postgres_server() as server:
        url = server.create_database()
        async with open_database(url) as database, database.write(exclusive=False) as connection:
            driver = (await connection.get_raw_connection()).driver_connection
            assert driver is not None
            with psycopg.connect(url, autocommit=True) as other:
                await driver.cursor().executemany("UPDATE project SET name = name WHERE id = %s", generate_rows(other))
    assert states == [("idle in transaction",)] * 3


def test_opening_backend_imports_no_slow_libraries(tmp_path: Path) -> None:
    """These imports can take 4 s on a busy machine, which would delay lease renewals."""
    code = """
import sys
from pathlib import Path
from shardlift.background.loops import import_slow_libraries
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
import_slow_libraries()
before = set(sys.modules)
open_backend(Settings(home=Path(sys.argv[1]))).get_driver("local")
SshHosts(SshAccess("me"))
print(*{name.partition(".")[0] for name in set(sys.modules) - before})
"""
    result = subprocess.run(
        [sys.executable, "-c", code, tmp_path], capture_output=True, text=True, check=True, timeout=100
    )
    assert set(result.stdout.split()) <= {"shardlift"}


async def test_slow_read_transaction_does_not_time_out() -> None:
    """On a busy machine, reading 200 tasks can take longer than the idle timeout for write transactions."""
    with run_postgres_server() as server:
        async with open_database(server.create_database()) as database, database.read() as connection:
            await connection.exec_driver_sql("SELECT 1")
            await asyncio.sleep(5)
            assert await connection.scalar(text("SELECT 2")) == 2


async def test_connection_is_closed_if_opening_is_canceled() -> None:
    """A connection that stayed open would make `home copy` report that another process uses the database."""
    url = get_shared_server().create_database()
    waits = "SELECT wait_event FROM pg_stat_activity WHERE datname = current_database() AND application_name = %s"
    with psycopg.connect(url, autocommit=True) as other:
        # A function that hides the built-in one makes the setup of each new session hang.
        other.execute("CREATE FUNCTION set_config(text, text, bool) RETURNS void LANGUAGE sql AS 'SELECT pg_sleep(60)'")
        other.execute(f'ALTER DATABASE "{other.info.dbname}" SET search_path = public, pg_catalog'.encode())

        async def wait_for_sessions(expected: list[tuple[str]]) -> None:
            async with asyncio.timeout(20):
                while other.execute(waits, ("shardlift",)).fetchall() != expected:  # noqa: ASYNC110  (no event)
                    await asyncio.sleep(0.02)

        opening = asyncio.create_task(open_connection(url))
        await wait_for_sessions([("PgSleep",)])
        opening.cancel()
        await asyncio.wait([opening])  # The task keeps its traceback, so no garbage collection closes the connection.
        await wait_for_sessions([])
        assert opening.cancelled()
