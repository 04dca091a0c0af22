"""The end of history: tasks and jobs that ended long ago."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import delete, func, or_, select

from shardlift.model import TaskStatus
from shardlift.store.abandoned_history import IS_ROLLBACK
from shardlift.store.database import Database, fetch_value
from shardlift.store.tables import job, setting_change, task

_AT_ONCE = 20  # tasks in one transaction: each has up to 13,000 sub-steps, and leases wait meanwhile


async def forget_before(database: Database, before: datetime) -> int:
    """Delete the tasks and jobs that ended before this time. Return the number of these tasks.

    A cluster keeps its newest task, those whose changes are not restored, and those since a job that stays. It
    also keeps all tasks after such a one, because they decide whether it may be retried. Manual rollbacks and their
    upgrades stay, because they decide which snapshots count as backups.
    """
    other, newest = task.alias(), select(func.max(task.c.sequence)).group_by(task.c.cluster_id)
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
    old = old.where(task.c.sequence < first.c.sequence).order_by(task.c.sequence).limit(_AT_ONCE)
    async with database.write() as connection:
        await connection.execute(delete(job).where(job.c.ended_at < before, job.c.status != "RUNNING"))
        rollbacks = (await connection.execute(select(task.c.id, task.c.plan).where(IS_ROLLBACK))).all()
    needed = [one for row in rollbacks if not row.plan.get("automatic") for one in (row.id, row.plan["undoes"])]
    old = old.where(task.c.id.not_in(needed))
    count = 0
    while True:  # ends with the last old task
        async with database.write() as connection:
            ids = (await connection.scalars(old)).all()
            await connection.execute(delete(task).where(task.c.id.in_(ids)))
        count += len(ids)
        if len(ids) < _AT_ONCE:
            return count


async def give_space_back(database: Database) -> None:
    """Shrink the database, unless a task runs: its journal would have to wait."""
    running = select(task.c.id).where(task.c.status == str(TaskStatus.RUNNING)).limit(1)
    if await fetch_value(database, running) is None:
        await database.shrink()
