"""The changes that have been sent to a cluster, and that it has neither confirmed nor refused."""

import uuid
from dataclasses import dataclass

from sqlalchemy import bindparam, delete, insert, select

from shardlift.model.changes import ClusterChange
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database
from shardlift.store.tables import pending_change as table

_OF_CLUSTER = table.c.cluster_id == bindparam("cluster")
_SELECT = select(table.c.id, table.c.change).where(_OF_CLUSTER, table.c.subject == bindparam("subject"))
_DELETE = delete(table).where(_OF_CLUSTER, table.c.id == bindparam("change_id"))
_INSERT = insert(table)


@dataclass(frozen=True, slots=True)
class PendingChanges:
    """The pending changes of one cluster.

    Writes need no cluster lease: a request claims a cluster without one, and a row only ever delays other changes.
    """

    database: Database
    cluster_id: str

    async def add(self, change: ClusterChange) -> str:
        """Record a change before it is sent, and return its ID."""
        change_id = uuid.uuid4().hex
        row = {"cluster_id": self.cluster_id, "id": change_id, "subject": change.subject, "change": to_json(change)}
        async with self.database.write(exclusive=False) as connection:
            await connection.execute(_INSERT, row)
        return change_id

    async def remove(self, change_id: str) -> None:
        async with self.database.write(exclusive=False) as connection:
            await connection.execute(_DELETE, {"cluster": self.cluster_id, "change_id": change_id})

    async def find(self, subject: str) -> dict[str, ClusterChange]:
        """Return the pending changes of a subject, by ID."""
        async with self.database.read() as connection:
            rows = await connection.execute(_SELECT, {"cluster": self.cluster_id, "subject": subject})
            return {row.id: from_json(ClusterChange, row.change) for row in rows}
