"""How far each export of the audit log is. Only one process at a time sends the records of a channel."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import insert, select, update

from shardlift.store.audit import COLUMNS, AuditRow, lock_log
from shardlift.store.codec import from_row
from shardlift.store.database import Database, write_rows
from shardlift.store.tables import audit, audit_export

_BATCH = 100
# If the process crashes, another one sends the records again after this time. Sending must take less.
_CLAIM = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class Batch:
    """Records that this process sends until `until`. They follow the record `after_id`."""

    channel: str
    after_id: int
    until: datetime
    records: tuple[AuditRow, ...]


class AuditExportStore:
    def __init__(self, database: Database) -> None:
        self._database = database

    async def begin(self, channel: str, now: datetime) -> None:
        """Begin a new channel with the next record. One that exists continues where it was."""
        async with self._database.write() as connection:
            newest, _ = await lock_log(connection)
            if await connection.scalar(select(audit_export.c.channel).where(audit_export.c.channel == channel)) is None:
                await connection.execute(insert(audit_export).values(channel=channel, record_id=newest, next_at=now))

    async def claim(self, channel: str, now: datetime) -> Batch | None:
        """Return the next records, or None if there are none, or if another process sends them."""
        of_channel = audit_export.c.channel == channel
        async with self._database.read() as connection:
            place = (await connection.execute(select(audit_export).where(of_channel))).one()
            query = select(*COLUMNS).where(audit.c.id > place.record_id).order_by(audit.c.id).limit(_BATCH)
            rows = () if place.next_at > now else (await connection.execute(query)).all()
        if not rows:
            return None
        until = now + _CLAIM
        same = (of_channel, audit_export.c.record_id == place.record_id, audit_export.c.next_at == place.next_at)
        if not await write_rows(self._database, update(audit_export).where(*same).values(next_at=until)):
            return None
        return Batch(channel, place.record_id, until, tuple(from_row(AuditRow, row) for row in rows))

    async def finish(self, batch: Batch, record_id: int, next_at: datetime) -> None:
        """Continue after `record_id` from `next_at` on, unless another process has sent the batch in the meantime."""
        same = (audit_export.c.channel == batch.channel, audit_export.c.next_at == batch.until)
        await write_rows(self._database, update(audit_export).where(*same).values(record_id=record_id, next_at=next_at))
