"""Pruning of old tasks and jobs."""

from datetime import datetime

from sqlalchemy import delete, func, or_, select

from shardlift.model import TaskStatus
from shardlift.store.abandoned_history import IS_ROLLBACK
from shardlift.store.database import Database, fetch_value
from shardlift.store.tables import job, setting_change, task

_BATCH_SIZE = 20  # Tasks per transaction. Each has up to 13,000 sub-steps, and lease renewals have to wait.


async def prune_history(database: Database, before: datetime) -> int:
    """Delete tasks and jobs that ended before the given time, and return the number of deleted tasks.

    The following tasks of each cluster are kept regardless of their age:

    - The latest task, tasks with unrestored changes, and tasks created since a job that is kept.
    - All tasks that follow one of those, because later tasks determine whether a task can be retried.
    - Manual rollbacks and their upgrades, because they determine which snapshots count as backups.
    """
    other = task.alias()
    newest = select(func.max(task.c.sequence)).group_by(task.c.cluster_id)
    stays = or_(
        other.c.ended_at.is_(None),
        other.c.ended_at >= before,
        other.c.sequence.in_(newest),
        other.c.id.in_(select(setting_change.c.task_id).where(setting_change.c.restored.is_(False))),
        select(job.c.id).where(job.c.cluster_id == other.c.cluster_id, job.c.created_at <= other.c.created_at).exists(),
    )
    first = (
        select(other.c.cluster_id, func.min(other.c.sequence).label("sequence"))
        .where(stays)
        .group_by(other.c.cluster_id)
        .subquery()
    )
    old = select(task.c.id).join(first, first.c.cluster_id == task.c.cluster_id)
    old = old.where(task.c.sequence < first.c.sequence).order_by(task.c.sequence).limit(_BATCH_SIZE)
    async with database.write() as connection:
        await connection.execute(delete(job).where(job.c.ended_at < before, job.c.status != "RUNNING"))
        rollbacks = (await connection.execute(select(task.c.id, task.c.plan).where(IS_ROLLBACK))).all()
    needed = [task_id for row in rollbacks if not row.plan.get("automatic") for task_id in (row.id, row.plan["undoes"])]
    old = old.where(task.c.id.not_in(needed))
    count = 0
    while True:  # Until no old tasks remain.
        async with database.write() as connection:
            ids = (await connection.scalars(old)).all()
            await connection.execute(delete(task).where(task.c.id.in_(ids)))
        count += len(ids)
        if len(ids) < _BATCH_SIZE:
            return count


async def reclaim_space(database: Database) -> None:
    """Shrink the database, unless that would block the journal writes of a running task."""
    running = select(task.c.id).where(task.c.status == str(TaskStatus.RUNNING)).limit(1)
    if await fetch_value(database, running) is None:
        await database.shrink()
