"""Storage of the records of unfinished restores. See `model.restore_record`."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime

from sqlalchemy import delete, insert, select, update

from shardlift.messages.remedy import Remedy
from shardlift.model.restore_record import RestoreRecord
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.tables import cluster
from shardlift.store.tables import restore_record as table

_IMMEDIATELY = datetime.fromtimestamp(0, UTC)  # whatever the clock of another machine shows


@dataclass(frozen=True, slots=True)
class StoredRestore:
    """A record, and the Unix time until which its cluster was leased at the moment of the read."""

    cluster_id: str
    record: RestoreRecord
    leased_until_s: float


class RestoreRecords:
    """The restore records of all clusters. Only the holder of a cluster's lease changes them."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, cluster_id: str, record: RestoreRecord) -> None:
        """Store a record. Until it is completed or removed, it is due for the next holder of the lease."""
        row = {"id": record.id, "cluster_id": cluster_id, "record": _encode(record), "due_at": _IMMEDIATELY}
        await write_rows(self._database, insert(table).values(row))

    async def update(self, record: RestoreRecord, *, retry_at: datetime = _IMMEDIATELY) -> None:
        values = {
            "record": _encode(record),
            "due_at": None if record.completed_at or record.is_unconfirmed else retry_at,
        }
        await write_rows(self._database, update(table).where(table.c.id == record.id).values(values))

    async def remove(self, record: RestoreRecord) -> None:
        await write_rows(self._database, delete(table).where(table.c.id == record.id))

    async def list_for_cluster(self, cluster_id: str) -> list[RestoreRecord]:
        return [stored.record for stored in await self.list_with_leases(cluster_id)]

    async def list_with_leases(self, cluster_id: str | None = None) -> list[StoredRestore]:
        """Return the records of one cluster, or by default of all."""
        query = select(table, cluster.c.lease_until).join(cluster, cluster.c.id == table.c.cluster_id)
        query = query if cluster_id is None else query.where(table.c.cluster_id == cluster_id)
        rows = await fetch_rows(self._database, query.order_by(table.c.id))
        return [StoredRestore(row.cluster_id, _decode(row.record), row.lease_until) for row in rows]


def _encode(record: RestoreRecord) -> str:
    return to_json(replace(record, commands=record.report.commands))


def _decode(text: str) -> RestoreRecord:
    """Parse a record, and give each remedy in its report its commands back."""
    record = from_json(RestoreRecord, text)

    def to_remedy(words: str) -> Remedy:
        return Remedy(words, (command for command in record.commands if command in words))

    report = replace(
        record.report,
        missing=tuple(replace(entry, remedy=to_remedy(entry.remedy)) for entry in record.report.missing),
        differences=tuple(replace(entry, remedy=to_remedy(entry.remedy)) for entry in record.report.differences),
        suspended=tuple(replace(entry, resume=to_remedy(entry.resume)) for entry in record.report.suspended),
        warnings=tuple(map(to_remedy, record.report.warnings)),
    )
    return replace(record, report=report)
