"""Storage of rollback data records and of the recovery tasks that undo an upgrade."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Self

from sqlalchemy import select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import RollbackData, Task, TaskStatus
from shardlift.model.abandoned_history import AbandonedHistory, UnrotatedRepository
from shardlift.model.job import JobKind
from shardlift.store.abandoned_history import (
    load_upgrade_time,
    read_abandoned_histories,
    record_repositories,
    record_unrotated,
)
from shardlift.store.cluster_status import make_task_conflict_error
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value
from shardlift.store.jobs import abort_job
from shardlift.store.journal import Journal, SettingChange, load_undo_log, record_task_end
from shardlift.store.running_tasks import find_running_task
from shardlift.store.scheduling import ACTIVE_JOB, ROLLBACK_DATA
from shardlift.store.store import insert_task
from shardlift.store.tables import cluster, job, setting_change, task


class RollbackJournal(Journal):
    """A journal that also records rollbacks and rejections. Every write requires the cluster lease."""

    @classmethod
    def from_journal(cls, journal: Journal) -> Self:
        return cls(journal._database, journal.lease)  # noqa: SLF001  (attribute of the base class)

    async def record_rollback_data(self, rollback_data: RollbackData) -> None:
        """Record that the hosts have rollback data. Call this before the first host saves its data.

        This sets `Cluster.kept` and adds an undo log entry. After `Cluster.kept` is cleared, the entry stays open until
        every host has deleted its data.
        """
        conditions = (
            setting_change.c.task_id == rollback_data.task_id,
            setting_change.c.kind == ROLLBACK_DATA,
            ~setting_change.c.restored,
        )
        async with self._open_fenced_transaction() as connection:
            if await connection.scalar(select(setting_change.c.id).where(*conditions)) is None:
                await connection.execute(self._build_change(rollback_data.task_id, ROLLBACK_DATA))
            await self._set_rollback_data(connection, to_json(rollback_data))

    async def load_rollback_data(self) -> RollbackData | None:
        """Return the cluster's current rollback data record, or None."""
        text = await fetch_value(self._database, select(cluster.c.kept).where(cluster.c.id == self.lease.cluster_id))
        return None if text is None else from_json(RollbackData, text)

    async def release_rollback_data(self, *, idle: bool = False) -> None:
        """Clear the rollback data record, so that the runner deletes the files from the hosts.

        With `idle`, raise BusyError if a task is running.
        """
        async with self._open_fenced_transaction() as connection:
            await self._set_rollback_data(connection, None)
            if idle and (running := await find_running_task(connection, self.lease.cluster_id)):
                raise make_task_conflict_error(self.lease.cluster_id, running)

    async def _set_rollback_data(self, connection: AsyncConnection, text: str | None) -> None:
        await connection.execute(update(cluster).where(cluster.c.id == self.lease.cluster_id).values(kept=text))

    async def load_abandoned_history(self) -> tuple[AbandonedHistory, ...]:
        """Return the periods of cluster history that manual rollbacks discarded (`Cluster.abandoned`)."""
        async with self._database.read() as connection:
            return await read_abandoned_histories(connection, self.lease.cluster_id)

    async def load_upgrade_time(self, upgrade_id: str) -> datetime:
        async with self._database.read() as connection:
            return await load_upgrade_time(connection, upgrade_id)

    async def record_repositories(
        self, rollback_id: str, exposed: Mapping[str, Sequence[str]] | None, clean: frozenset[str]
    ) -> None:
        """Record which snapshot repository locations a rolled-back upgrade may have affected.

        See `AbandonedHistory` for the meaning of `exposed` and `clean`.
        """
        async with self._open_fenced_transaction() as connection:
            await record_repositories(connection, rollback_id, exposed, clean)

    async def record_unrotated(self, rollback_id: str, unrotated: Iterable[UnrotatedRepository]) -> None:
        async with self._open_fenced_transaction() as connection:
            await record_unrotated(connection, rollback_id, unrotated)

    async def list_task_changes(self, task_id: str) -> tuple[SettingChange, ...]:
        """Return all undo log entries of a task, oldest first, including reverted ones."""
        return tuple(change for change, _ in await load_undo_log(self._database, task_id))

    async def start_recovery(self, recovery: Task, message: str) -> None:
        """Mark the running task as permanently FAILED, and store the recovery task that undoes it.

        Both happen in one transaction, so no other task can start and no setting is reverted in between.
        """
        upgrade = recovery.plan.undoes
        assert upgrade is not None, "a recovery task undoes an upgrade"
        async with self._open_fenced_transaction() as connection:
            await record_task_end(connection, upgrade, TaskStatus.FAILED, message, recovery.created_at)
            await insert_recovery_task(connection, recovery)


async def add_recovery_task(database: Database, recovery: Task) -> None:
    """Store a task that undoes a finished upgrade. Raises BusyError if another task is running."""
    try:
        async with database.write() as connection:
            await insert_recovery_task(connection, recovery)
    except IntegrityError:
        raise make_task_conflict_error(recovery.cluster_id) from None


async def insert_recovery_task(connection: AsyncConnection, recovery: Task) -> None:
    """Insert a recovery task, prevent retries of the task that it undoes, and abort any active upgrade path."""
    failed = (task.c.id == recovery.plan.undoes, task.c.status == str(TaskStatus.FAILED))
    await connection.execute(update(task).where(*failed).values(aborting=True, revision=task.c.revision + 1))
    path = (job.c.cluster_id == recovery.cluster_id, job.c.kind == JobKind.UPGRADE, ACTIVE_JOB)
    for row in (await connection.execute(select(job.c.id).where(*path))).all():
        await abort_job(connection, row.id, recovery.created_at)
    await insert_task(connection, recovery)
