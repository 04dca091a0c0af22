"""The snapshot settings of each cluster, its repository verifications, and our notes on single snapshots."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass
from datetime import datetime

from sqlalchemy import delete, insert, select, update

from shardlift.model import SnapshotSettings
from shardlift.model.verification import Verifications
from shardlift.store.codec import to_json, verifications_from
from shardlift.store.database import Database, fetch_rows, fetch_value, write_rows
from shardlift.store.tables import cluster, in_site, snapshot_note


@dataclass(frozen=True, slots=True)
class Note:
    """Facts about a snapshot that the engine does not store."""

    description: str = ""
    automatic: bool = False


@dataclass(frozen=True, slots=True)
class AutomaticSnapshots:
    """A cluster with automatic snapshots. `until`: Shardlift has taken all snapshots due before this time."""

    cluster_id: str
    settings: SnapshotSettings
    until: datetime


class SnapshotStore:
    """Settings and notes of all clusters."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def write_settings(self, cluster_id: str, settings: SnapshotSettings, until: datetime | None) -> None:
        """Store the settings. `until` None keeps the old time, for changes that do not affect the schedule."""
        values: dict[str, object] = {"snapshot_settings": asdict(settings)}
        if until is not None:
            values["snapshots_until"] = until
        await write_rows(self._database, update(cluster).where(cluster.c.id == cluster_id).values(values))

    async def enable(self, cluster_id: str) -> None:
        """Turn the snapshot function on, and leave all other settings as they are."""
        async with self._database.write() as connection:
            mine = cluster.c.id == cluster_id
            settings = await connection.scalar(select(cluster.c.snapshot_settings).where(mine)) or {}
            await connection.execute(
                update(cluster).where(mine).values(snapshot_settings={**settings, "enabled": True})
            )

    async def taken(self, cluster_id: str, until: datetime) -> None:
        """Record that Shardlift has taken all automatic snapshots due before `until`."""
        statement = update(cluster).where(cluster.c.id == cluster_id).values(snapshots_until=until)
        await write_rows(self._database, statement)

    async def automatic(self, site: str | None = None) -> tuple[AutomaticSnapshots, ...]:
        """Return all clusters whose automatic snapshots are on. `site`: only those of this site."""
        query = select(cluster.c.id, cluster.c.snapshot_settings, cluster.c.snapshots_until).where(
            cluster.c.snapshots_until.is_not(None), in_site(site)
        )
        rows = await fetch_rows(self._database, query)
        found = [
            AutomaticSnapshots(row.id, SnapshotSettings(**row.snapshot_settings), row.snapshots_until) for row in rows
        ]
        return tuple(one for one in found if one.settings.automatic)

    async def notes(self, cluster_id: str) -> dict[str, Note]:
        """Return the notes on a cluster's snapshots, by the snapshot's name."""
        query = select(snapshot_note).where(snapshot_note.c.cluster_id == cluster_id)
        return {row.name: Note(row.description, row.automatic) for row in await fetch_rows(self._database, query)}

    async def write_note(self, cluster_id: str, name: str, note: Note, others: Collection[str]) -> None:
        """Store a note. Removes notes on snapshots that are not among `others`, because these no longer exist."""
        mine = snapshot_note.c.cluster_id == cluster_id
        async with self._database.write() as connection:
            await connection.execute(delete(snapshot_note).where(mine, snapshot_note.c.name.not_in([*others])))
            await connection.execute(insert(snapshot_note).values(cluster_id=cluster_id, name=name, **asdict(note)))

    async def verifications(self, cluster_id: str) -> Verifications:
        """Return the current `Cluster.verifications`."""
        query = select(cluster.c.repository_verifications).where(cluster.c.id == cluster_id)
        return verifications_from(await fetch_value(self._database, query))

    async def update_verifications(
        self, cluster_id: str, change: Callable[[Verifications], Verifications]
    ) -> Verifications:
        """Store and return the result of `change`. Concurrent updates do not overwrite each other."""
        mine = cluster.c.id == cluster_id
        async with self._database.write() as connection:
            stored = await connection.scalar(select(cluster.c.repository_verifications).where(mine).with_for_update())
            changed = change(verifications_from(stored))
            await connection.execute(update(cluster).where(mine).values(repository_verifications=to_json(changed)))
        return changed
