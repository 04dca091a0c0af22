"""Secrets of clusters in the database: traffic hooks, and the logins of adopted clusters.

A hook is encrypted, because its URL can be a secret. Its harmless fields are also plain.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import null, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError, EngineError, NotFoundError
from shardlift.model import Access, Cluster, TrafficHook
from shardlift.model.containers import advise_adoption
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value
from shardlift.store.encryption import Encryption, key_ids
from shardlift.store.store import find_running_task
from shardlift.store.tables import cluster, setting_change
from shardlift.text.remedy import advise

TRAFFIC = "traffic"
"""The kind of a row in the undo log that names a node which Shardlift took out of its load balancer."""


class HookStore:
    """Hooks of all clusters."""

    def __init__(self, database: Database, encryption: Encryption) -> None:
        self._database = database
        self._encryption = encryption

    async def read(self, cluster_id: str) -> TrafficHook | None:
        """Return the cluster's hook, or None. Raises EncryptionError if the master key does not decrypt it."""
        query = select(cluster.c.traffic_hook_sealed).where(cluster.c.id == cluster_id)
        encrypted = await fetch_value(self._database, query)
        return None if encrypted is None else from_json(TrafficHook, self._encryption.open(encrypted, _row(cluster_id)))

    async def write(self, cluster_id: str, hook: TrafficHook | None) -> tuple[str, ...]:
        """Store the hook, or remove it (None). Returns the nodes that are still out of the former load balancer.

        Raises BusyError while a task runs on the cluster, because the same hook must put its nodes back.
        """
        async with self._database.write() as connection:
            name = await connection.scalar(select(cluster.c.name).where(cluster.c.id == cluster_id))
            if name is None:
                raise NotFoundError(f"cluster {cluster_id!r} not found", field="cluster", value=cluster_id)
            if await find_running_task(connection, cluster_id) is not None:
                raise BusyError(
                    f"the traffic hook of cluster {name} cannot be changed while a task is running",
                    field="cluster",
                    value=cluster_id,
                    remedy=advise("wait for the task or abort it; `shardlift task list {}` shows it", name),
                )
            values: dict[str, Any] = {"traffic_hook": null(), "traffic_hook_sealed": None}
            if hook is not None:
                self._encryption.prepare(await connection.run_sync(key_ids))
                encrypted = self._encryption.encrypt(to_json(hook), _row(cluster_id))
                values = {"traffic_hook": hook.document(), "traffic_hook_sealed": encrypted}
            await connection.execute(update(cluster).where(cluster.c.id == cluster_id).values(values))
            out = select(setting_change.c.ours).where(
                setting_change.c.cluster_id == cluster_id,
                setting_change.c.kind == TRAFFIC,
                setting_change.c.restored.is_(False),
            )
            return tuple(sorted(set((await connection.execute(out)).scalars())))


async def reencrypt_clusters(connection: AsyncConnection, encryption: Encryption) -> None:
    """Encrypt every hook and every login again with the first key of the file."""
    for column, row_of in ((cluster.c.traffic_hook_sealed, _row), (cluster.c.access, access_row)):
        query = select(cluster.c.id, column.label("secret")).where(column.is_not(None))
        for row in (await connection.execute(query)).all():
            encrypted = encryption.encrypt(encryption.open(row.secret, row_of(row.id)), row_of(row.id))
            await connection.execute(update(cluster).where(cluster.c.id == row.id).values({column: encrypted}))


def _row(cluster_id: str) -> str:
    """Return the name of the row that the encryption binds the hook to."""
    return f"cluster/{cluster_id}/traffic_hook"


def access_row(cluster_id: str) -> str:
    """Return the name of the row that the encryption binds the login of an adopted cluster to."""
    return f"cluster/{cluster_id}/access"


def access_of(encryption: Encryption, found: Cluster) -> Access:
    """Return the login of an adopted cluster."""
    if found.access is None:
        again = advise_adoption(found)
        raise EngineError(f"Shardlift has no credentials for {found.name}", remedy=f"run `{again}`")
    return from_json(Access, encryption.open(found.access, access_row(found.id)))


def seal_access(encryption: Encryption, found: Cluster, access: Access) -> str:
    return encryption.encrypt(to_json(access), access_row(found.id))
