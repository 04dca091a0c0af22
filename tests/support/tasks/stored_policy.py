"""Changes to a stored task that no request can make."""

from sqlalchemy import select, update

from shardlift.store.codec import decode_policy, encode_policy
from shardlift.store.tables import task


async def set_policy(database, task_id, change, *, approved):
    """Apply `change` to the task's whole policy. With `approved`, also approve its canary."""
    async with database.write() as connection:
        policy = change(decode_policy(await connection.scalar(select(task.c.policy).where(task.c.id == task_id))))
        values = {
            "policy": encode_policy(policy),
            "revision": task.c.revision + 1,
            "approved": approved or task.c.approved,
        }
        await connection.execute(update(task).where(task.c.id == task_id).values(values))
