"""Storage of the cluster objects, such as templates and pipelines, that are saved with each snapshot.

The objects are encrypted, because pipelines can contain secrets. They are kept after their cluster is removed, so that
they are available to restore a lost cluster. If the master key is lost, they become unreadable. Unlike other unreadable
secrets, they do not prevent Shardlift from starting.
"""

import base64
import json
import zlib
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from datetime import datetime

from sqlalchemy import ColumnElement, and_, delete, insert, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import Cluster
from shardlift.model.cluster_objects import ISM_OBJECTS, ClusterObjects
from shardlift.model.ism import IsmPosition
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value, write_rows
from shardlift.store.encryption import Encryption, EncryptionError, load_used_key_ids
from shardlift.store.tables import snapshot_objects as table

# A snapshot that is no longer listed may be in a rotated repository, or on a share that is not mounted right now.
_UNLISTED_MAX = 500


class SnapshotObjectStore:
    """Saved objects by project and snapshot UUID."""

    def __init__(self, database: Database, encryption: Encryption) -> None:
        self._database = database
        self._encryption = encryption

    async def save(
        self, cluster: Cluster, uuid: str, objects: ClusterObjects, at: datetime, listed: Collection[str]
    ) -> None:
        """Store the cluster objects for a snapshot, and prune old entries.

        `listed` holds the UUIDs of the cluster's other snapshots, whose entries are always kept. The remaining entries
        are pruned to the newest `_UNLISTED_MAX`.
        """
        packed = base64.b64encode(zlib.compress(to_json(objects.condense()).encode())).decode()
        query = select(table.c.snapshot_uuid).where(table.c.cluster_id == cluster.id).order_by(table.c.saved_at.desc())
        async with self._database.write() as connection:
            self._encryption.prepare(await connection.run_sync(load_used_key_ids))
            unlisted = [
                snapshot_uuid for snapshot_uuid in await connection.scalars(query) if snapshot_uuid not in listed
            ]
            for old in (uuid, *unlisted[_UNLISTED_MAX:]):
                await connection.execute(delete(table).where(_build_snapshot_filter(cluster.project_id, old)))
            encrypted = self._encryption.encrypt(packed, _format_row_label(cluster.project_id, uuid))
            row = {"snapshot_uuid": uuid, "cluster_id": cluster.id, "saved_at": at, "encrypted": encrypted}
            await connection.execute(insert(table).values(project_id=cluster.project_id, **row))

    async def load(self, project_id: str, uuid: str) -> ClusterObjects | None:
        """Return the objects saved with a snapshot, or None. Raises EncryptionError if they cannot be decrypted."""
        encrypted = await fetch_value(
            self._database, select(table.c.encrypted).where(_build_snapshot_filter(project_id, uuid))
        )
        if encrypted is None:
            return None
        packed = self._encryption.decrypt(encrypted, _format_row_label(project_id, uuid))
        text = zlib.decompress(base64.b64decode(packed)).decode()
        objects = from_json(ClusterObjects, text)
        # Up to schema 0034, an entry has only the name of each index's ISM policy. A migration cannot decrypt it.
        names = json.loads(text).get("ism_policies", {})
        positions = {index: IsmPosition(policy) for index, policy in names.items()}
        unreadable = tuple(ISM_OBJECTS if entry == "ISM assignments" else entry for entry in objects.unreadable)
        return replace(objects, ism_positions=positions or objects.ism_positions, unreadable=unreadable)

    async def rename(self, project_id: str, old: str, new: str) -> None:
        """Move an entry to another key, if it exists. Raises EncryptionError."""
        match = _build_snapshot_filter(project_id, old)
        async with self._database.write() as connection:
            if (encrypted := await connection.scalar(select(table.c.encrypted).where(match))) is None:
                return
            packed = self._encryption.decrypt(encrypted, _format_row_label(project_id, old))
            renewed = self._encryption.encrypt(packed, _format_row_label(project_id, new))
            await connection.execute(delete(table).where(_build_snapshot_filter(project_id, new)))
            await connection.execute(update(table).where(match).values(snapshot_uuid=new, encrypted=renewed))

    async def delete(self, project_id: str, uuid: str) -> None:
        await write_rows(self._database, delete(table).where(_build_snapshot_filter(project_id, uuid)))


async def reencrypt_snapshot_objects(connection: AsyncConnection, encryption: Encryption) -> None:
    """Re-encrypt all entries with the active master key, skipping those whose key is lost."""
    for project_id, uuid in (await connection.execute(select(table.c.project_id, table.c.snapshot_uuid))).all():
        encrypted = await connection.scalar(select(table.c.encrypted).where(_build_snapshot_filter(project_id, uuid)))
        with suppress(EncryptionError):
            row = _format_row_label(project_id, uuid)
            renewed = encryption.encrypt(encryption.decrypt(str(encrypted), row), row)
            await connection.execute(
                update(table).where(_build_snapshot_filter(project_id, uuid)).values(encrypted=renewed)
            )


def _build_snapshot_filter(project_id: str, uuid: str) -> ColumnElement[bool]:
    return and_(table.c.project_id == project_id, table.c.snapshot_uuid == uuid)


def _format_row_label(project_id: str, uuid: str) -> str:
    return f"snapshot_objects/{project_id}/{uuid}"
