"""The failures and waits that have delayed tasks. Each write is part of a journal transaction."""

from collections.abc import Mapping
from datetime import datetime

from sqlalchemy import ColumnElement, func, insert, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.messages.quoting import to_printable
from shardlift.model import Wait
from shardlift.model.interruption import FAILURE, RECORDED_WAITS, Interruption
from shardlift.model.task_event import EventKind
from shardlift.store.codec import from_row
from shardlift.store.database import Database, fetch_rows
from shardlift.store.tables import interruption, step
from shardlift.store.task_events import add_event


async def add_failure(
    connection: AsyncConnection, task_id: str, node: str, order: int, *, cause: str, at: datetime
) -> int:
    """Record that a sub-step has ended without success, and return the ID of that record."""
    started_at = await connection.scalar(
        select(func.min(step.c.begin)).where(step.c.task_id == task_id, step.c.node == node)
    )
    values = {
        "kind": FAILURE,
        "reason": to_printable(cause),
        "at": at,
        "node": node,
        "order": order,
        "begun_at": started_at,
    }
    return await _insert(connection, task_id, values)


async def _insert(connection: AsyncConnection, task_id: str, values: Mapping[str, object]) -> int:
    added = insert(interruption).values(task_id=task_id, **values).returning(interruption.c.id)
    return int((await connection.execute(added)).scalar_one())


async def record_wait_interruption(connection: AsyncConnection, task_id: str, wait: Wait | None, at: datetime) -> None:
    """Mark the task's ongoing interruptions as ended, and record its new wait.

    If a wait of the same kind is already ongoing, its record stays open and no new one is added.
    """
    kind = str(wait.kind) if wait is not None and wait.kind in RECORDED_WAITS else ""
    is_open: tuple[ColumnElement[bool], ...] = (interruption.c.task_id == task_id, interruption.c.until.is_(None))
    ending = update(interruption).where(*is_open, interruption.c.kind != kind).values(until=at)
    for ended in (await connection.execute(ending.returning(interruption.c.id, interruption.c.kind))).all():
        if ended.kind != FAILURE:
            await add_event(connection, task_id, EventKind.WAIT_ENDED, at, interruption_id=ended.id)
    if wait is not None and kind and await connection.scalar(select(interruption.c.id).where(*is_open)) is None:
        values = {"kind": kind, "reason": to_printable(wait.reason), "at": at}
        started = await _insert(connection, task_id, values)
        await add_event(connection, task_id, EventKind.INTERRUPTED, at, interruption_id=started)


async def load_interruptions(database: Database, task_id: str) -> tuple[Interruption, ...]:
    """Return a task's failures and waits, oldest first.

    The history of a task that was stored before schema 0020 can be incomplete.
    """
    query = select(interruption).where(interruption.c.task_id == task_id).order_by(interruption.c.id)
    return tuple(from_row(Interruption, row) for row in await fetch_rows(database, query))
