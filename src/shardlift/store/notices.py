"""The outbox for task notifications. Each is stored before it is sent, so restarts neither lose nor repeat it."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import delete, insert, select, update

from shardlift.store.codec import from_row
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.tables import notice


@dataclass(frozen=True, slots=True)
class NoticeRow:
    """A stored notification about a task event, for one delivery channel."""

    task_id: str
    event: str
    channel: str
    content: Mapping[str, Any]
    created_at: datetime
    attempts: int = 0
    next_at: datetime | None = None


class NoticeStore:
    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, rows: list[NoticeRow]) -> None:
        """Store notifications that do not exist yet. There is one per task, event and channel."""
        async with self._database.write() as connection:
            for row in rows:
                same = (notice.c.task_id == row.task_id, notice.c.event == row.event, notice.c.channel == row.channel)
                if await connection.scalar(select(notice.c.event).where(*same)) is None:
                    await connection.execute(insert(notice).values(asdict(row)))

    async def list_recorded_events(self, task_ids: list[str]) -> set[tuple[str, str]]:
        """Return the (task ID, event) pairs that already have a notification, for the given tasks."""
        query = select(notice.c.task_id, notice.c.event).where(notice.c.task_id.in_(task_ids))
        return {(row.task_id, row.event) for row in await fetch_rows(self._database, query)}

    async def list_due(self, now: datetime, channel: str) -> list[NoticeRow]:
        """Return up to 100 notifications that are due for a channel, oldest first."""
        due = (notice.c.next_at <= now, notice.c.channel == channel)
        query = select(notice).where(*due).order_by(notice.c.created_at).limit(100)
        return [from_row(NoticeRow, row) for row in await fetch_rows(self._database, query)]

    async def record_attempt(self, row: NoticeRow, next_at: datetime | None) -> None:
        """Record a delivery attempt. `next_at` is the time of the retry, or None if there is none."""
        same = (notice.c.task_id == row.task_id, notice.c.event == row.event, notice.c.channel == row.channel)
        await write_rows(self._database, update(notice).where(*same).values(attempts=row.attempts + 1, next_at=next_at))

    async def prune(self, before: datetime) -> None:
        await write_rows(self._database, delete(notice).where(notice.c.created_at < before))
