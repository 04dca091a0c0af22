"""Reads and replaces a cluster's encrypted connection settings, which can change while its task runs."""

from sqlalchemy import select, update

from shardlift.errors import BusyError
from shardlift.model import Cluster
from shardlift.store.database import Database, fetch_value, write_rows
from shardlift.store.tables import cluster


async def load_access(database: Database, cluster_id: str) -> str | None:
    access: str | None = await fetch_value(database, select(cluster.c.access).where(cluster.c.id == cluster_id))
    return access


async def replace_access(database: Database, existing: Cluster, access: str) -> None:
    """Store new connection settings. Raises BusyError if they have changed since `existing` was loaded."""
    unchanged = (cluster.c.id == existing.id, cluster.c.access == existing.access)
    if not await write_rows(database, update(cluster).where(*unchanged).values(access=access)):
        raise BusyError(f"the connection settings of {existing.name} have just changed", remedy="repeat the request")
