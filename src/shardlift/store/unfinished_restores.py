"""The restored indices whose lifecycle policies a restore has yet to deal with.

An index is recorded before the engine restores it. A later restore that selects no indices completes exactly these, and
leaves the policies of all others alone, whatever an operator has done with them since.
"""

from collections.abc import Collection, Mapping
from itertools import batched

from sqlalchemy import delete, insert, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.store.database import Database, fetch_rows
from shardlift.store.tables import unfinished_restore as table

_NAMES_PER_STATEMENT = 1000


class UnfinishedRestores:
    """The records of one snapshot's indices in one target cluster."""

    def __init__(self, database: Database, cluster_id: str, snapshot: str) -> None:
        self._database = database
        self._cluster_id = cluster_id
        self._snapshot = snapshot

    async def add(self, indices: Mapping[str, str]) -> None:
        """Record indices, given their new names by their old ones. That replaces an earlier record of a new name."""
        key = {"cluster_id": self._cluster_id, "snapshot": self._snapshot}
        if rows := [key | {"name": new, "name_in_snapshot": old} for old, new in indices.items()]:
            async with self._database.write() as connection:
                await self._delete(connection, indices.values())
                await connection.execute(insert(table), rows)

    async def load(self) -> dict[str, str]:
        """Return each index's name in the snapshot, by its new name."""
        query = select(table).where(table.c.cluster_id == self._cluster_id, table.c.snapshot == self._snapshot)
        return {
            row.name: row.name_in_snapshot for row in await fetch_rows(self._database, query.order_by(table.c.name))
        }

    async def remove(self, names: Collection[str]) -> None:
        if names:
            async with self._database.write() as connection:
                await self._delete(connection, names)

    async def _delete(self, connection: AsyncConnection, names: Collection[str]) -> None:
        for batch in batched(names, _NAMES_PER_STATEMENT, strict=False):
            await connection.execute(
                delete(table).where(table.c.cluster_id == self._cluster_id, table.c.name.in_(batch))
            )
