"""Copy a whole database into a new one, of either kind, and compare every row.

`sqlite.py` and `postgresql.py` open both. They commit the new database only after the comparison, so it is complete or
empty.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime
from itertools import zip_longest
from typing import Any

from sqlalchemy import Connection, Row, String, Table, collate, delete, func, insert, select, text, update

from shardlift.hosts.kinds import LOCAL_KINDS
from shardlift.model import TaskStatus, Wait, WaitKind
from shardlift.model.job import JobStatus
from shardlift.store import schema
from shardlift.store.codec import wait_to_text
from shardlift.store.database import Database, StoreError
from shardlift.store.earlier_paths import move_routes
from shardlift.store.tables import audit_chain, cluster, job, metadata, session, task

_BATCH = 500
# Both kinds of database then sort texts by their bytes.
_BYTES = {"sqlite": "BINARY", "postgresql": "C"}

Rows = dict[Table, list[dict[str, Any]]]


def copy_rows(source: Connection, target: Connection) -> int:
    """Copy all rows into an empty database, then compare each one. Returns their number.

    Raises UsageError if the target has rows, and StoreError if a row differs afterwards.
    """
    for connection in (source, target):
        _require_newest(connection)
    tables = metadata.sorted_tables  # a row comes after those that it refers to
    target.execute(delete(audit_chain))  # a new database has its first rows
    for table in tables:
        for rows in source.execute(_all(source, table)).partitions(_BATCH):
            target.execute(insert(table), [row._asdict() for row in rows])
    return sum(_compare(source, target, table) for table in tables)


async def rows_now(database: Database, *, audit: bool = False) -> Rows:
    """Return all rows besides the audit log, or only those of the `audit` log, for `put_back`."""
    tables = [table for table in metadata.sorted_tables if table.name.startswith("audit") == audit]
    async with database.read() as connection:
        return {table: [row._asdict() for row in await connection.execute(select(table))] for table in tables}


async def put_back(database: Database, rows: Rows) -> None:
    """Replace all rows of these tables."""
    async with database.write() as connection:
        for table in reversed(rows):
            await connection.execute(delete(table))
        for table in filter(rows.get, rows):
            await connection.execute(insert(table), rows[table])


def count_rows(connection: Connection) -> int:
    """Return the number of all rows of the database."""
    return sum(connection.scalar(select(func.count()).select_from(table)) or 0 for table in metadata.sorted_tables)


def _require_newest(connection: Connection) -> None:
    """Raise StoreError if a newer version has written the database, because this one does not know all its columns."""
    version = connection.scalar(text("SELECT version_num FROM alembic_version"))
    if version != schema.newest():
        raise StoreError(
            f"this database belongs to a newer version of Shardlift: its schema is {version} instead of "
            f"{schema.newest()}",
            remedy="repeat the command with the newest version that you have installed",
        )


def _all(connection: Connection, table: Table) -> Any:
    """Select all rows in the order of their keys, a few at a time."""
    bytewise = _BYTES[connection.dialect.name]
    order = (collate(key, bytewise) if isinstance(key.type, String) else key for key in table.primary_key)
    return select(table).order_by(*order).execution_options(yield_per=_BATCH)


def _compare(source: Connection, target: Connection, table: Table) -> int:
    """Return the number of rows. Raises StoreError at the first one that differs."""
    count = 0
    pairs: Iterator[tuple[Row[Any] | None, Row[Any] | None]] = zip_longest(
        source.execute(_all(source, table)), target.execute(_all(target, table))
    )
    for before, after in pairs:
        if before != after:
            raise StoreError(
                f"the copy differs from the original in row {count + 1} of the table {table.name}",
                remedy="the original is unchanged; please report this",
            )
        count += 1
    return count


def hand_over(connection: Connection, *, homes: Collection[str], home: str, site: str = "") -> None:
    """Free all cluster leases, and give the clusters on the machine of this home to its processes.

    `homes`: the sites that these clusters had, and `home`: the one that they get. `site`: that of adopted clusters that
    have none.
    """
    adopted = cluster.c.driver.not_in(LOCAL_KINDS)
    connection.execute(update(cluster).values(lease_owner=None, lease_until=0))
    connection.execute(update(cluster).where(~adopted, cluster.c.site.in_(homes)).values(site=home))
    connection.execute(update(cluster).where(adopted, cluster.c.site == "").values(site=site))


def hold_work(connection: Connection, now: datetime) -> tuple[str, ...]:
    """Pause all running tasks, and begin no further hop, until a person decides. Returns the ids of these tasks.

    The clusters may have changed since the backup: a task that was running then may have ended long ago.
    """
    running = task.c.status == str(TaskStatus.RUNNING)
    ids = tuple(connection.execute(select(task.c.id).where(running).order_by(task.c.sequence)).scalars())
    for task_id in ids:
        reason = "an operator to check it against the cluster, because it was restored from a backup"
        waits = wait_to_text(Wait(WaitKind.PAUSE, reason, {"task_id": task_id}))
        held = {"paused": True, "at_rest": True, "aborting": False, "hold_until": None, "waiting_for": waits}
        connection.execute(update(task).where(task.c.id == task_id).values(**held, revision=task.c.revision + 1))
    # Each other job would begin a hop, or rebuild an index, by itself.
    waiting = select(task.c.id).where(running | (task.c.status == str(TaskStatus.FAILED)))
    move_routes(connection)
    connection.execute(
        update(job)
        .where(job.c.status == JobStatus.RUNNING, job.c.task_id.is_(None) | job.c.task_id.not_in(waiting))
        .values(status=JobStatus.ABORTED, ended_at=now, rebuilds=[], waiting_for=None, look_at=None)
    )
    connection.execute(delete(session))  # people may have signed out since
    return ids
