"""Storage of what tasks have left broken. Writes need no lease, because any reader may find that it works again."""

from collections.abc import Collection

from sqlalchemy import select, update

from shardlift.model.breakage import Breakage
from shardlift.store.codec import decode_breakages, encode_breakages
from shardlift.store.database import Database, fetch_value
from shardlift.store.tables import cluster


async def load_breakages(database: Database, cluster_id: str) -> tuple[Breakage, ...]:
    return decode_breakages(await fetch_value(database, select(cluster.c.broken).where(cluster.c.id == cluster_id)))


async def update_breakages(
    database: Database, cluster_id: str, *, found: Collection[Breakage] = (), repaired: Collection[Breakage] = ()
) -> tuple[Breakage, ...]:
    """Add and remove entries, and return all. A new entry replaces an earlier one for the same repository or unit."""
    match = cluster.c.id == cluster_id
    async with database.write() as connection:
        stored = decode_breakages(await connection.scalar(select(cluster.c.broken).where(match).with_for_update()))
        remaining = (breakage for breakage in stored if breakage not in repaired)
        changed = tuple({breakage.key: breakage for breakage in (*remaining, *found)}.values())
        if changed != stored:
            await connection.execute(update(cluster).where(match).values(broken=encode_breakages(changed)))
    return changed
