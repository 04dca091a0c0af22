"""Encrypted storage of traffic hooks and the credentials of adopted clusters.

Hooks are encrypted because their URLs can be secret. Their non-sensitive fields are also stored in plain text.
"""

from typing import Any

from sqlalchemy import null, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError, EngineError, NotFoundError
from shardlift.messages.remedy import advise
from shardlift.model import Access, Cluster, TrafficHook
from shardlift.model.containers import advise_adoption
from shardlift.store.cluster_status import advise_running_task
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value
from shardlift.store.encryption import Encryption, load_used_key_ids
from shardlift.store.running_tasks import find_running_task
from shardlift.store.tables import cluster, setting_change

TRAFFIC = "traffic"
"""The undo log entry kind for a node that Shardlift removed from its load balancer."""


class HookStore:
    """Storage for the traffic hooks of all clusters."""

    def __init__(self, database: Database, encryption: Encryption) -> None:
        self._database = database
        self._encryption = encryption

    async def read(self, cluster_id: str) -> TrafficHook | None:
        """Return the cluster's hook, or None. Raises EncryptionError if the master key does not decrypt it."""
        query = select(cluster.c.traffic_hook_sealed).where(cluster.c.id == cluster_id)
        encrypted = await fetch_value(self._database, query)
        return (
            None
            if encrypted is None
            else from_json(TrafficHook, self._encryption.decrypt(encrypted, _format_hook_label(cluster_id)))
        )

    async def write(self, cluster_id: str, hook: TrafficHook | None) -> tuple[str, ...]:
        """Store a cluster's traffic hook, or remove it if `hook` is None.

        Returns the nodes that a previous hook removed from the load balancer and did not add back. Raises BusyError
        while a task is running, because the task must add nodes back with the same hook that removed them.
        """
        async with self._database.write() as connection:
            name = await connection.scalar(select(cluster.c.name).where(cluster.c.id == cluster_id))
            if name is None:
                raise NotFoundError(f"cluster {cluster_id!r} not found", field="cluster", value=cluster_id)
            if (running := await find_running_task(connection, cluster_id)) is not None:
                raise BusyError(
                    f"the traffic hook of cluster {name} cannot be changed while a task is running",
                    field="cluster",
                    value=cluster_id,
                    remedy=advise_running_task(running, name),
                )
            values: dict[str, Any] = {"traffic_hook": null(), "traffic_hook_sealed": None}
            if hook is not None:
                self._encryption.prepare(await connection.run_sync(load_used_key_ids))
                encrypted = self._encryption.encrypt(to_json(hook), _format_hook_label(cluster_id))
                values = {"traffic_hook": hook.to_redacted_dict(), "traffic_hook_sealed": encrypted}
            await connection.execute(update(cluster).where(cluster.c.id == cluster_id).values(values))
            out = select(setting_change.c.ours).where(
                setting_change.c.cluster_id == cluster_id,
                setting_change.c.kind == TRAFFIC,
                setting_change.c.restored.is_(False),
            )
            return tuple(sorted(set((await connection.execute(out)).scalars())))


async def reencrypt_clusters(connection: AsyncConnection, encryption: Encryption) -> None:
    """Re-encrypt all traffic hooks and cluster credentials with the active master key."""
    for column, get_label in (
        (cluster.c.traffic_hook_sealed, _format_hook_label),
        (cluster.c.access, format_access_label),
    ):
        query = select(cluster.c.id, column.label("secret")).where(column.is_not(None))
        for row in (await connection.execute(query)).all():
            encrypted = encryption.encrypt(encryption.decrypt(row.secret, get_label(row.id)), get_label(row.id))
            await connection.execute(update(cluster).where(cluster.c.id == row.id).values({column: encrypted}))


def _format_hook_label(cluster_id: str) -> str:
    """Return the associated data that binds an encrypted hook to its cluster."""
    return f"cluster/{cluster_id}/traffic_hook"


def format_access_label(cluster_id: str) -> str:
    """Return the associated data that binds encrypted credentials to their cluster."""
    return f"cluster/{cluster_id}/access"


def decrypt_connection_settings(encryption: Encryption, target: Cluster) -> Access:
    """Decrypt the connection settings and credentials of an adopted cluster. Raises EngineError if it has none."""
    if target.access is None:
        adopt_command = advise_adoption(target)
        raise EngineError(f"Shardlift has no credentials for {target.name}", remedy=advise("run `{}`", adopt_command))
    return from_json(Access, encryption.decrypt(target.access, format_access_label(target.id)))


def encrypt_connection_settings(encryption: Encryption, target: Cluster, access: Access) -> str:
    return encryption.encrypt(to_json(access), format_access_label(target.id))
