"""Verified copying of an entire database into a new SQLite or PostgreSQL database.

`sqlite.py` and `postgresql.py` open the connections. They commit the new database only after every row has been
compared, so it is either complete or empty.
"""

from collections.abc import Collection, Iterator
from datetime import datetime
from itertools import zip_longest
from typing import Any

from sqlalchemy import Connection, Row, String, Table, collate, delete, func, insert, select, update

from shardlift.hosts.kinds import LOCAL_KINDS
from shardlift.model import TaskStatus, Wait, WaitKind
from shardlift.model.job import JobStatus
from shardlift.store.codec import encode_wait
from shardlift.store.database import Database, StoreError
from shardlift.store.tables import audit_chain, cluster, job, metadata, session, task

_BATCH_SIZE = 500
# These collations make both databases sort text in byte order.
_BINARY_COLLATIONS = {"sqlite": "BINARY", "postgresql": "C"}

Rows = dict[Table, list[dict[str, Any]]]


def copy_rows(source: Connection, target: Connection) -> int:
    """Copy all rows into an empty database, verify each one, and return the row count.

    Raises UsageError if the target is not empty, and StoreError if a copied row differs.
    """
    tables = metadata.sorted_tables  # In foreign key dependency order.
    target.execute(delete(audit_chain))  # Remove the seed rows of the new database.
    for table in tables:
        for rows in source.execute(_select_all_rows(source, table)).partitions(_BATCH_SIZE):
            target.execute(insert(table), [row._asdict() for row in rows])
    return sum(_compare_table(source, target, table) for table in tables)


async def dump_rows(database: Database, *, audit: bool = False) -> Rows:
    """Return the database's rows by table, for use with `restore_rows`.

    If `audit` is true, only the audit log tables are included. Otherwise, all other tables are included.
    """
    tables = [table for table in metadata.sorted_tables if table.name.startswith("audit") == audit]
    async with database.read() as connection:
        return {table: [row._asdict() for row in await connection.execute(select(table))] for table in tables}


async def restore_rows(database: Database, rows: Rows) -> None:
    """Replace the contents of the given tables with the given rows."""
    async with database.write() as connection:
        for table in reversed(rows):
            await connection.execute(delete(table))
        for table in filter(rows.get, rows):
            await connection.execute(insert(table), rows[table])


def count_rows(connection: Connection) -> int:
    """Return the total number of rows in all tables."""
    return sum(connection.scalar(select(func.count()).select_from(table)) or 0 for table in metadata.sorted_tables)


def _select_all_rows(connection: Connection, table: Table) -> Any:
    """Return a query that streams all rows of a table in primary key order."""
    bytewise = _BINARY_COLLATIONS[connection.dialect.name]
    order = (collate(key, bytewise) if isinstance(key.type, String) else key for key in table.primary_key)
    return select(table).order_by(*order).execution_options(yield_per=_BATCH_SIZE)


def _compare_table(source: Connection, target: Connection, table: Table) -> int:
    """Compare a table in both databases and return its row count. Raises StoreError at the first difference."""
    count = 0
    pairs: Iterator[tuple[Row[Any] | None, Row[Any] | None]] = zip_longest(
        source.execute(_select_all_rows(source, table)), target.execute(_select_all_rows(target, table))
    )
    for before, after in pairs:
        if before != after:
            raise StoreError(
                f"the copy differs from the original in row {count + 1} of the table {table.name}",
                remedy="the original is unchanged; please report this",
            )
        count += 1
    return count


def reassign_clusters(connection: Connection, *, homes: Collection[str], home: str, site: str = "") -> None:
    """Release all cluster leases, and assign the local clusters to this state directory.

    `homes`: the previous sites of the local clusters.
    `home`: their new site.
    `site`: the site for adopted clusters that have none.
    """
    adopted = cluster.c.driver.not_in(LOCAL_KINDS)
    connection.execute(update(cluster).values(lease_owner=None, lease_until=0))
    connection.execute(update(cluster).where(~adopted, cluster.c.site.in_(homes)).values(site=home))
    connection.execute(update(cluster).where(adopted, cluster.c.site == "").values(site=site))


def pause_restored_tasks(connection: Connection, now: datetime) -> tuple[str, ...]:
    """Pause all running tasks for operator review, prevent further hops, and return the task IDs.

    The clusters may have changed since the backup, so a task that was running then may have ended long ago.
    """
    running = task.c.status == str(TaskStatus.RUNNING)
    ids = tuple(connection.execute(select(task.c.id).where(running).order_by(task.c.sequence)).scalars())
    for task_id in ids:
        reason = "an operator to check it against the cluster, because it was restored from a backup"
        encoded_wait = encode_wait(Wait(WaitKind.PAUSE, reason, {"task_id": task_id}))
        paused_values = {
            "paused": True,
            "at_rest": True,
            "aborting": False,
            "hold_until": None,
            "waiting_for": encoded_wait,
        }
        connection.execute(
            update(task).where(task.c.id == task_id).values(**paused_values, revision=task.c.revision + 1)
        )
    # Abort all other jobs, which would start a hop or rebuild an index unattended.
    waiting = select(task.c.id).where(running | (task.c.status == str(TaskStatus.FAILED)))
    connection.execute(
        update(job)
        .where(job.c.status == JobStatus.RUNNING, job.c.task_id.is_(None) | job.c.task_id.not_in(waiting))
        .values(status=JobStatus.ABORTED, ended_at=now, rebuilds=[], waiting_for=None, look_at=None)
    )
    connection.execute(delete(session))  # Users may have signed out since the backup.
    return ids
