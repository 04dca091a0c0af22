"""Storage of snapshot settings, repository verification results and per-snapshot metadata."""

from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass
from datetime import datetime

from sqlalchemy import delete, insert, select, update

from shardlift.model import SnapshotSettings
from shardlift.model.verification import Verifications
from shardlift.store.codec import decode_verifications, to_json
from shardlift.store.database import Database, fetch_rows, fetch_value, write_rows
from shardlift.store.tables import build_site_filter, cluster, snapshot_note


@dataclass(frozen=True, slots=True)
class SnapshotNote:
    """Snapshot metadata that the engine does not store."""

    description: str = ""
    automatic: bool = False


@dataclass(frozen=True, slots=True)
class AutomaticSnapshots:
    """A cluster's automatic snapshot schedule. All snapshots due before `until` have been taken."""

    cluster_id: str
    settings: SnapshotSettings
    until: datetime


class SnapshotStore:
    """Storage for the snapshot settings and metadata of all clusters."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def write_settings(self, cluster_id: str, settings: SnapshotSettings, until: datetime | None) -> None:
        """Store a cluster's snapshot settings. Pass None for `until` if the change does not affect the schedule."""
        values: dict[str, object] = {"snapshot_settings": asdict(settings)}
        if until is not None:
            values["snapshots_until"] = until
        await write_rows(self._database, update(cluster).where(cluster.c.id == cluster_id).values(values))

    async def update_settings(self, cluster_id: str, **changes: object) -> None:
        """Change some of a cluster's snapshot settings."""
        async with self._database.write() as connection:
            match = cluster.c.id == cluster_id
            settings = await connection.scalar(select(cluster.c.snapshot_settings).where(match)) or {}
            await connection.execute(update(cluster).where(match).values(snapshot_settings=settings | changes))

    async def store_repository_choice(self, cluster_id: str, repository: str) -> None:
        """Remember the repository that a request has named, if any."""
        if repository:
            await self.update_settings(cluster_id, bucket=repository)

    async def advance_schedule(self, cluster_id: str, until: datetime) -> None:
        """Record that Shardlift has taken all automatic snapshots due before `until`."""
        statement = update(cluster).where(cluster.c.id == cluster_id).values(snapshots_until=until)
        await write_rows(self._database, statement)

    async def list_schedules(self, site: str | None = None) -> tuple[AutomaticSnapshots, ...]:
        """Return the schedules of all clusters with automatic snapshots enabled, optionally for one site."""
        query = select(cluster.c.id, cluster.c.snapshot_settings, cluster.c.snapshots_until).where(
            cluster.c.snapshots_until.is_not(None), build_site_filter(site)
        )
        rows = await fetch_rows(self._database, query)
        schedules = [
            AutomaticSnapshots(row.id, SnapshotSettings(**row.snapshot_settings), row.snapshots_until) for row in rows
        ]
        return tuple(schedule for schedule in schedules if schedule.settings.automatic)

    async def load_snapshot_metadata(self, cluster_id: str) -> dict[str, SnapshotNote]:
        """Return the metadata of a cluster's snapshots, by snapshot name."""
        query = select(snapshot_note).where(snapshot_note.c.cluster_id == cluster_id)
        return {
            row.name: SnapshotNote(row.description, row.automatic) for row in await fetch_rows(self._database, query)
        }

    async def write_note(self, cluster_id: str, name: str, note: SnapshotNote, others: Collection[str]) -> None:
        """Store a snapshot's metadata, and prune the metadata of deleted snapshots.

        `others` holds the names of the cluster's other snapshots that still exist.
        """
        match = snapshot_note.c.cluster_id == cluster_id
        async with self._database.write() as connection:
            await connection.execute(delete(snapshot_note).where(match, snapshot_note.c.name.not_in([*others])))
            await connection.execute(insert(snapshot_note).values(cluster_id=cluster_id, name=name, **asdict(note)))

    async def load_verifications(self, cluster_id: str) -> Verifications:
        """Return the cluster's stored repository verification results."""
        query = select(cluster.c.repository_verifications).where(cluster.c.id == cluster_id)
        return decode_verifications(await fetch_value(self._database, query))

    async def update_verifications(
        self, cluster_id: str, change: Callable[[Verifications], Verifications]
    ) -> Verifications:
        """Apply `change` to the stored verification results atomically, and return the new value."""
        match = cluster.c.id == cluster_id
        async with self._database.write() as connection:
            stored = await connection.scalar(select(cluster.c.repository_verifications).where(match).with_for_update())
            changed = change(decode_verifications(stored))
            await connection.execute(update(cluster).where(match).values(repository_verifications=to_json(changed)))
        return changed
