"""Storage of jobs. A hop and its task are written in one transaction, so a crash cannot start a hop twice."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Row, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError
from shardlift.model import Rebuild, Task, TaskStatus, Wait
from shardlift.model.comparison import Comparison
from shardlift.model.job import Job, JobKind, JobStatus, LastHop
from shardlift.store.codec import (
    from_json,
    from_row,
    request_from,
    request_to_json,
    to_json,
    to_row,
    wait_from,
    wait_to_text,
)
from shardlift.store.database import Database, fetch_rows, fetch_value, write_rows
from shardlift.store.earlier_paths import move_routes
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.store import busy, find_running_task, insert_task, require_available_in
from shardlift.store.tables import job, route, task
from shardlift.store.turns import ACTIVE_JOB, DUE_JOBS, due_values
from shardlift.text.remedy import advise

_HOP = (task.c.status.label("hop_status"), task.c.aborting.label("hop_aborting"), task.c.fail_message)
_JOBS = select(job, *_HOP).outerjoin(task, task.c.id == job.c.task_id)
_NO_WAIT = {"waiting_for": None, "look_at": None}


class JobStore:
    """Job queries, and the job updates that do not require the cluster lease."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, *jobs: Job, first: Task | None = None) -> None:
        """Store the jobs and an optional first task atomically. Raises BusyError if conflicting work is running."""
        new = jobs[0]  # Errors refer to the first job. For a group, the operator has just seen that none is busy.
        try:
            async with self._database.write() as connection:
                if first is not None:
                    await insert_task(connection, first)
                for one in jobs:
                    await _insert(connection, one)
        except IntegrityError as error:
            if "job" not in str(error.orig).partition("\n")[0]:
                raise busy(new.cluster_id) from None
            raise occupied(new.kind, new.cluster_id, new.cluster_id) from None

    async def get(self, job_id: str) -> Job | None:
        return next(iter(await self._selected(job.c.id == job_id)), None)

    async def active(self, kind: JobKind, cluster_id: str | None = None) -> tuple[Job, ...]:
        """Return the running, non-aborted jobs of one kind. Each cluster has at most one."""
        of_cluster = () if cluster_id is None else (job.c.cluster_id == cluster_id,)
        return await self._selected(ACTIVE_JOB, job.c.kind == kind, *of_cluster)

    async def active_on(self, cluster_id: str) -> tuple[Job, ...]:
        """Return a cluster's running, non-aborted jobs of all kinds."""
        return await self._selected(ACTIVE_JOB, job.c.cluster_id == cluster_id)

    async def running(self, cluster_id: str) -> tuple[Job, ...]:
        """Return the cluster's jobs that have not ended."""
        return await self._selected(job.c.cluster_id == cluster_id, job.c.status == JobStatus.RUNNING)

    async def of_cluster(self, cluster_id: str, kind: JobKind, limit: int = 100) -> tuple[Job, ...]:
        """Return the cluster's latest jobs, newest first."""
        return await self._selected(job.c.cluster_id == cluster_id, job.c.kind == kind, limit=limit)

    async def of_group(self, group_id: str) -> tuple[Job, ...]:
        """Return the jobs of a group in execution order."""
        return (await self._selected(job.c.group_id == group_id))[::-1]

    async def due(self, lease: Lease, kinds: frozenset[JobKind], now: datetime) -> tuple[Job, ...]:
        """Return the jobs of the leased cluster that can advance now (`DUE_JOBS`), oldest first."""
        due = DUE_JOBS.with_only_columns(job.c.id).where(job.c.cluster_id == lease.cluster_id)
        query, values = _JOBS.where(job.c.id.in_(due)).order_by(job.c.sequence), due_values(now, kinds, lease.owner)
        return tuple(map(_job_from, await fetch_rows(self._database, query, values)))

    async def _selected(self, *where: ColumnElement[bool], limit: int | None = None) -> tuple[Job, ...]:
        query = _JOBS.where(*where).order_by(job.c.sequence.desc()).limit(limit)
        return tuple(map(_job_from, await fetch_rows(self._database, query)))

    async def resume(self, job_id: str, *, reindex: bool = False) -> None:
        """Make a waiting job retry immediately. With `reindex`, also allow it to rebuild indices."""
        values = {"look_at": None} | ({"reindex": True} if reindex else {})
        await write_rows(self._database, update(job).where(job.c.id == job_id).values(values))

    async def abort(self, job_id: str, at: datetime) -> None:
        """Abort a job. It ends immediately, unless the runner has to clean up first."""
        async with self._database.write() as connection:
            await abort_job(connection, job_id, at)

    async def take_over_routes(self) -> None:
        """Convert any upgrade paths that an older server has stored to jobs."""
        if await fetch_value(self._database, select(route.c.id).limit(1)) is not None:
            async with self._database.write() as connection:
                await connection.run_sync(move_routes)


class JobJournal(Journal):
    """The runner's job updates. Like task updates, they require the cluster lease."""

    async def job_waits(self, job_id: str, waits: Wait | None) -> None:
        """Record why a job is waiting. It is due again at `waits.until`, or immediately if that is not set."""
        await self._change(job_id, waiting_for=wait_to_text(waits), look_at=waits.until if waits else None)

    async def job_progress(self, job_id: str, progress: Mapping[str, object]) -> None:
        await self._change(job_id, progress=dict(progress))

    async def job_follows(self, job_id: str, after: str | None) -> None:
        """Set the job that this one is queued behind, or None if it can start."""
        await self._change(job_id, after=after, **_NO_WAIT)

    async def job_rebuilds(self, job_id: str, rebuilds: Sequence[Rebuild]) -> bool:
        """Record the indices that a job is rebuilding. Return False if the job was aborted.

        Call this before the first index changes, and with an empty list afterwards.
        """
        return await self._change(job_id, rebuilds=[asdict(one) for one in rebuilds])

    async def job_compared(self, job_id: str, comparison: Comparison) -> None:
        await self._change(job_id, comparison=to_json(comparison))

    async def begin_hop(self, of: Job, new: Task) -> None:
        """Store the task for a job's next hop.

        Raises BusyError if the hop has already started, the job has ended, or another task is running.
        """
        same = (job.c.id == of.id, ACTIVE_JOB, job.c.task_id.is_not_distinct_from(of.task_id))
        values = {"task_id": new.id, "task_ids": [*of.task_ids, new.id], **_NO_WAIT}
        try:
            async with self._fenced() as connection:
                if (await connection.execute(update(job).where(*same).values(values))).rowcount != 1:
                    raise BusyError("this upgrade has already started, or the upgrade path is no longer active")
                await insert_task(connection, new)
        except IntegrityError:
            raise busy(new.cluster_id) from None

    async def job_failed(self, job_id: str, error: Mapping[str, object]) -> None:
        """Record a job's failure. Like an aborted job, it keeps running only until its cleanup is done."""
        await self._change(job_id, aborting=True, error=dict(error), ended_at=self.lease.clock.now())

    async def end_job(self, job_id: str, status: JobStatus) -> None:
        values: dict[str, object] = {"status": status, "ended_at": self.lease.clock.now(), "rebuilds": [], **_NO_WAIT}
        await self._write_rows(update(job).where(job.c.id == job_id, job.c.status == JobStatus.RUNNING).values(values))

    async def _change(self, job_id: str, **values: object) -> bool:
        return await self._write_rows(update(job).where(job.c.id == job_id, ACTIVE_JOB).values(values)) == 1


async def abort_job(connection: AsyncConnection, job_id: str, at: datetime) -> None:
    """Abort a job within an existing transaction. See `JobStore.abort`."""
    mine = (job.c.id == job_id, ACTIVE_JOB)
    row = (await connection.execute(select(job.c.rebuilds, job.c.comparison).where(*mine).with_for_update())).first()
    status = JobStatus.RUNNING if row and (row.rebuilds or row.comparison) else JobStatus.ABORTED
    await connection.execute(update(job).where(*mine).values(status=status, aborting=True, ended_at=at, **_NO_WAIT))


def occupied(kind: JobKind, cluster_id: str, name: str) -> BusyError:
    """Return the error for a cluster that already has a job of this kind."""
    if kind is JobKind.COMPARE:
        return BusyError(
            f"another comparison is running on cluster {name}",
            field="cluster",
            value=cluster_id,
            remedy="wait for it to finish; to stop it, use the web UI, or repeat its command and press Ctrl-C",
        )
    if kind is JobKind.REINDEX:
        return BusyError(
            f"Shardlift is already rebuilding other indices of cluster {name}",
            field="cluster",
            value=cluster_id,
            remedy="wait for it to finish; if no server is running, repeat the original command to resume it",
        )
    return BusyError(
        f"a multi-hop upgrade of cluster {name} is already in progress",
        field="cluster",
        value=cluster_id,
        remedy=advise("wait for it to finish, or abort it; `shardlift route show {}` shows it", name),
    )


async def _insert(connection: AsyncConnection, new: Job) -> None:
    await require_available_in(connection, new.cluster_id)
    if new.kind is not JobKind.UPGRADE and await find_running_task(connection, new.cluster_id) is not None:
        raise busy(new.cluster_id)
    rebuilds = [asdict(one) for one in new.rebuilds]
    values = to_row(job, new, request=request_to_json(new.request), rebuilds=rebuilds)
    values |= {"snapshot": new.request.snapshot, "reindex": new.request.reindex}
    values |= {"comparison": new.comparison and to_json(new.comparison), "waiting_for": wait_to_text(new.waits)}
    await connection.execute(insert(job).values(values | {"look_at": new.waits and new.waits.until}))


def _job_from(row: Row[Any]) -> Job:
    hop = None if row.hop_status is None else LastHop(TaskStatus(row.hop_status), row.hop_aborting, row.fail_message)
    waits = wait_from(row.waiting_for, row.look_at)
    comparison = row.comparison and from_json(Comparison, row.comparison)
    request = request_from({**row.request, "snapshot": row.snapshot, "reindex": row.reindex})
    return from_row(Job, row, request=request, last_hop=hop, waits=waits, comparison=comparison)
