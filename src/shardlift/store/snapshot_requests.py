"""The snapshots that operators request while a canary waits. The holder of the cluster lease takes them."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import ColumnElement, Update, delete, insert, select, update

from shardlift.model import TaskStatus
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.store.codec import from_row, to_row
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.journal import change_upgrade_periods
from shardlift.store.tables import snapshot_request as table
from shardlift.store.tables import task


class RequestState(StrEnum):
    """The progress of a request.

    SENT: the cluster may have received it.
    STARTED: the cluster has listed the snapshot.
    CLOSED: nothing is left to do, whether it has succeeded or not.
    """

    QUEUED = "queued"
    SENT = "sent"
    STARTED = "started"
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class SnapshotRequest:
    """A request for a snapshot during a task's wait for approval.

    `repository`: empty until the request is sent.
    `skipped`: the objects that could not be saved with the snapshot.
    `error`: the serialized error that prevented the snapshot, if any.
    """

    task_id: str
    id: str
    created_at: datetime
    name: str
    description: str
    indices: str
    state: RequestState = RequestState.QUEUED
    repository: str = ""
    skipped: tuple[str, ...] = ()
    error: Mapping[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class SnapshotRequests:
    """The snapshot requests of one cluster.

    Writes need no cluster lease. Each applies only to the state that its caller has read, so the first one wins.
    """

    database: Database
    cluster_id: str

    async def add(self, request: SnapshotRequest) -> bool:
        """Store a request. Return False if an operator has decided on the canary, or its task has ended."""
        is_undecided = (
            task.c.id == request.task_id,
            task.c.status == str(TaskStatus.RUNNING),
            ~(task.c.approved | task.c.rejected | task.c.aborting),
        )
        async with self.database.write() as connection:
            if await connection.scalar(select(task.c.id).where(*is_undecided).with_for_update()) is None:
                return False
            await connection.execute(insert(table).values(to_row(table, request)))
        return True

    async def reload(self, request: SnapshotRequest) -> SnapshotRequest:
        return next(iter(await self._select(*_match(request))), request)

    async def list_open(self, task_id: str) -> list[SnapshotRequest]:
        """Return the task's requests that are not closed, oldest first."""
        return await self._select(table.c.task_id == task_id, table.c.state != RequestState.CLOSED)

    async def withdraw(self, request: SnapshotRequest) -> bool:
        """Delete a request. Return False if it has already been sent."""
        is_queued = table.c.state == RequestState.QUEUED
        return await write_rows(self.database, delete(table).where(*_match(request), is_queued)) == 1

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


def _match(request: SnapshotRequest) -> tuple[ColumnElement[bool], ...]:
    return table.c.task_id == request.task_id, table.c.id == request.id


def _build_replacement(request: SnapshotRequest, changed: SnapshotRequest) -> Update:
    values = {name: getattr(changed, name) for name in ("state", "repository", "skipped", "error")}
    return update(table).where(*_match(request), table.c.state == request.state).values(values)
