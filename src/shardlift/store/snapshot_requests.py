"""Storage of the snapshot requests of tasks and jobs. The holder of the cluster lease takes the snapshots."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from sqlalchemy import ColumnElement, Update, delete, insert, select, update

from shardlift.model import TaskStatus
from shardlift.model.snapshot_request import RequestState, SnapshotRequest
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.store.codec import from_row, to_row
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.journal import change_upgrade_periods
from shardlift.store.tables import snapshot_request as table
from shardlift.store.tables import task


@dataclass(frozen=True, slots=True)
class SnapshotRequests:
    """The snapshot requests of one cluster.

    Writes need no cluster lease. Each applies only to the state that its caller has read, so the first one wins.
    """

    database: Database
    cluster_id: str

    async def add(self, request: SnapshotRequest) -> None:
        """Store the request of a task or a job itself."""
        await write_rows(self.database, insert(table).values(to_row(table, request)))

    async def add_for_operator(self, request: SnapshotRequest) -> bool:
        """Store a request. Return False if an operator has decided on the canary, or its task has ended."""
        is_undecided = (
            task.c.id == request.task_id,
            task.c.status == str(TaskStatus.RUNNING),
            ~(task.c.approved | task.c.approval_pending | task.c.rejected | task.c.aborting),
        )
        async with self.database.write() as connection:
            if await connection.scalar(select(task.c.id).where(*is_undecided).with_for_update()) is None:
                return False
            await connection.execute(insert(table).values(to_row(table, request)))
        return True

    async def reload(self, request: SnapshotRequest) -> SnapshotRequest:
        return next(iter(await self._select(table.c.id == request.id)), request)

    async def list_open(self, owner_id: str) -> list[SnapshotRequest]:
        """Return the requests of a task or job that are not closed, oldest first."""
        return await self._select(_match_owners([owner_id]), table.c.state != RequestState.CLOSED)

    async def list_all(self, *owner_ids: str) -> list[SnapshotRequest]:
        """Return the requests of these tasks and jobs, oldest first."""
        return await self._select(_match_owners(owner_ids))

    async def withdraw(self, request: SnapshotRequest) -> bool:
        """Delete a request. Return False if it has already been sent."""
        is_queued = table.c.state == RequestState.QUEUED
        return await write_rows(self.database, delete(table).where(table.c.id == request.id, is_queued)) == 1

    async def advance(
        self,
        request: SnapshotRequest,
        changed: SnapshotRequest,
        change_periods: Callable[[UpgradePeriods], UpgradePeriods] | None = None,
    ) -> bool:
        """Replace a request, and update the cluster's upgrade periods in the same transaction.

        Returns False, and changes nothing, if the request has been withdrawn or its state has changed.
        """
        async with self.database.write() as connection:
            if (await connection.execute(_build_replacement(request, changed))).rowcount != 1:
                return False
            if change_periods is not None:
                await change_upgrade_periods(connection, self.cluster_id, change_periods)
        return True

    async def _select(self, *where: ColumnElement[bool]) -> list[SnapshotRequest]:
        rows = await fetch_rows(self.database, select(table).where(*where).order_by(table.c.created_at, table.c.id))
        return [from_row(SnapshotRequest, row) for row in rows]


def _match_owners(owner_ids: Collection[str]) -> ColumnElement[bool]:
    return table.c.task_id.in_(owner_ids) | table.c.job_id.in_(owner_ids)


def _build_replacement(request: SnapshotRequest, changed: SnapshotRequest) -> Update:
    values = {
        name: getattr(changed, name) for name in ("state", "repository", "skipped", "error", "duration_s", "uuid")
    }
    return update(table).where(table.c.id == request.id, table.c.state == request.state).values(values)
