"""The way back in the database: the files that hosts keep, and the task that turns another one round."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Self

from sqlalchemy import select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import Kept, Task, TaskStatus
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.job import JobKind
from shardlift.store.abandoned_history import read_histories, record_repositories, upgraded_at
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value
from shardlift.store.jobs import abort_job
from shardlift.store.journal import Journal, SettingChange, build_task_end, changes_of
from shardlift.store.store import busy, find_running_task, insert_task
from shardlift.store.tables import cluster, job, setting_change, task
from shardlift.store.turns import ACTIVE_JOB, KEPT


class WayBackJournal(Journal):
    """The writes of the executor for the way back. Like all others, they need the cluster lease."""

    @classmethod
    def of(cls, journal: Journal) -> Self:
        return cls(journal._database, journal.lease)  # noqa: SLF001  (its own base class)

    async def keeping(self, kept: Kept) -> None:
        """Record that the hosts keep files. Call this before the first one is there.

        The row in the undo log outlives `Cluster.kept`, until each host has freed them.
        """
        mine = (setting_change.c.task_id == kept.task_id, setting_change.c.kind == KEPT, ~setting_change.c.restored)
        async with self._fenced() as connection:
            if await connection.scalar(select(setting_change.c.id).where(*mine)) is None:
                await connection.execute(self._build_change(kept.task_id, KEPT))
            await self._set_kept(connection, to_json(kept))

    async def kept(self) -> Kept | None:
        """Return `Cluster.kept` as it is now."""
        text = await fetch_value(self._database, select(cluster.c.kept).where(cluster.c.id == self.lease.cluster_id))
        return None if text is None else from_json(Kept, text)

    async def give_up_kept(self, *, idle: bool = False) -> None:
        """End the way back. The runner then frees the files. `idle`: raise BusyError while a task runs."""
        async with self._fenced() as connection:
            await self._set_kept(connection, None)
            if idle and await find_running_task(connection, self.lease.cluster_id) is not None:
                raise busy(self.lease.cluster_id)

    async def _set_kept(self, connection: AsyncConnection, text: str | None) -> None:
        await connection.execute(update(cluster).where(cluster.c.id == self.lease.cluster_id).values(kept=text))

    async def abandoned(self) -> tuple[AbandonedHistory, ...]:
        """Return the current `Cluster.abandoned`."""
        async with self._database.read() as connection:
            return await read_histories(connection, self.lease.cluster_id)

    async def upgraded_at(self, upgrade_id: str) -> datetime:
        async with self._database.read() as connection:
            return await upgraded_at(connection, upgrade_id)

    async def record_repositories(
        self, rollback_id: str, exposed: Mapping[str, Sequence[str]] | None, clean: frozenset[str]
    ) -> None:
        """Store these fields of the rollback's `AbandonedHistory`."""
        async with self._fenced() as connection:
            await record_repositories(connection, rollback_id, exposed, clean)

    async def changes_of(self, task_id: str) -> tuple[SettingChange, ...]:
        """Return all that a task has changed, the oldest first, whether it is reverted or not."""
        return tuple(change for change, _ in await changes_of(self._database, task_id))

    async def turn_round(self, back: Task, message: str) -> None:
        """End the running task as FAILED for good, and store the one that undoes it.

        One transaction does both, so no other task comes between them, and nobody reverts a setting meanwhile.
        """
        async with self._fenced() as connection:
            await connection.execute(build_task_end(back.plan.undoes, TaskStatus.FAILED, message, back.created_at))
            await insert_way_back(connection, back)


async def add_way_back(database: Database, back: Task) -> None:
    """Store a task that undoes one that has ended. Raises BusyError while another task runs."""
    try:
        async with database.write() as connection:
            await insert_way_back(connection, back)
    except IntegrityError:
        raise busy(back.cluster_id) from None


async def insert_way_back(connection: AsyncConnection, back: Task) -> None:
    """Nobody can retry the undone task any more, and its upgrade path ends."""
    failed = (task.c.id == back.plan.undoes, task.c.status == str(TaskStatus.FAILED))
    await connection.execute(update(task).where(*failed).values(aborting=True, revision=task.c.revision + 1))
    path = (job.c.cluster_id == back.cluster_id, job.c.kind == JobKind.UPGRADE, ACTIVE_JOB)
    for row in (await connection.execute(select(job.c.id).where(*path))).all():
        await abort_job(connection, row.id, back.created_at)
    await insert_task(connection, back)
