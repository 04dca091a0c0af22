"""A lightweight history of a cluster's upgrades, rollbacks and rejections, without plans or sub-steps."""

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import select

from shardlift.model import TaskKind, TaskStatus
from shardlift.store.database import Database, fetch_rows
from shardlift.store.tables import task

_KINDS = (TaskKind.UPGRADING, TaskKind.ROLLING_BACK, TaskKind.REJECTING)


@dataclass(frozen=True, slots=True)
class UpgradeRecord:
    """A summary of an upgrade task.

    `recovery`: the kind of the task that undoes it, if any.
    `is_unfinished`: the upgrade, or its latest recovery, is running or can be retried.
    """

    task_id: str
    image_id: str
    status: TaskStatus
    aborting: bool
    rejected: bool
    created_at: datetime
    recovery: TaskKind | None
    is_unfinished: bool


async def list_upgrades(database: Database, cluster_id: str) -> list[UpgradeRecord]:
    """Return the cluster's upgrades, newest first.

    A rollback or rejection is reported as part of the preceding upgrade's record.
    """
    columns = (task.c[name] for name in ("id", "kind", "image_id", "status", "aborting", "rejected", "created_at"))
    query = select(*columns).where(task.c.cluster_id == cluster_id, task.c.kind.in_(_KINDS))
    records = []
    recovery = None
    for row in await fetch_rows(database, query.order_by(task.c.sequence.desc())):
        if row.kind != TaskKind.UPGRADING:
            recovery = recovery or row
            continue
        last = recovery or row
        can_retry = last.status == TaskStatus.FAILED and not last.aborting
        records.append(
            UpgradeRecord(
                task_id=row.id,
                image_id=row.image_id,
                status=TaskStatus(row.status),
                aborting=row.aborting,
                rejected=row.rejected,
                created_at=row.created_at,
                recovery=None if recovery is None else TaskKind(recovery.kind),
                is_unfinished=last.status == TaskStatus.RUNNING or can_retry,
            )
        )
        recovery = None
    return records
