"""Progress tracking for audit log exports. Only one process at a time sends a channel's records."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import insert, select, update

from shardlift.store.audit import COLUMNS, AuditRow, lock_audit_log
from shardlift.store.codec import from_row
from shardlift.store.database import Database, write_rows
from shardlift.store.tables import audit, audit_export

_BATCH_SIZE = 100
# If the process crashes, another one resends the records after this time, so sending must finish sooner.
_CLAIM_DURATION = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class AuditExportBatch:
    """A batch of audit records that this process has claimed for export.

    `after_id` is the ID of the last record before the batch. `until` is the time at which the claim expires.
    """

    channel: str
    after_id: int
    until: datetime
    records: tuple[AuditRow, ...]


class AuditExportStore:
    def __init__(self, database: Database) -> None:
        self._database = database

    async def register_channel(self, channel: str, now: datetime) -> None:
        """Register an export channel, starting at the next record. An existing channel keeps its position."""
        async with self._database.write() as connection:
            newest, _ = await lock_audit_log(connection)
            if await connection.scalar(select(audit_export.c.channel).where(audit_export.c.channel == channel)) is None:
                await connection.execute(insert(audit_export).values(channel=channel, record_id=newest, next_at=now))

    async def claim(self, channel: str, now: datetime) -> AuditExportBatch | None:
        """Claim the next batch of records. Return None if there are none, or if another process holds the claim."""
        of_channel = audit_export.c.channel == channel
        async with self._database.read() as connection:
            cursor = (await connection.execute(select(audit_export).where(of_channel))).one()
            query = select(*COLUMNS).where(audit.c.id > cursor.record_id).order_by(audit.c.id).limit(_BATCH_SIZE)
            rows = () if cursor.next_at > now else (await connection.execute(query)).all()
        if not rows:
            return None
        until = now + _CLAIM_DURATION
        same = (of_channel, audit_export.c.record_id == cursor.record_id, audit_export.c.next_at == cursor.next_at)
        if not await write_rows(self._database, update(audit_export).where(*same).values(next_at=until)):
            return None
        return AuditExportBatch(channel, cursor.record_id, until, tuple(from_row(AuditRow, row) for row in rows))

    async def finish(self, batch: AuditExportBatch, record_id: int, next_at: datetime) -> None:
        """Record that the channel has exported all records up to `record_id`, and schedule its next export.

        Does nothing if another process has claimed the batch in the meantime.
        """
        same = (audit_export.c.channel == batch.channel, audit_export.c.next_at == batch.until)
        await write_rows(self._database, update(audit_export).where(*same).values(record_id=record_id, next_at=next_at))
