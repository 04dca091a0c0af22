"""Storage of jobs. A hop and its task are written in one transaction, so a crash cannot start a hop twice."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Row, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError
from shardlift.model import Rebuild, Task, TaskStatus, Wait, WaitKind
from shardlift.model.comparison import Comparison
from shardlift.model.job import Job, JobKind, JobStatus, LastHop
from shardlift.model.reindexing import RebuildResult
from shardlift.model.requests import UpgradeRequest
from shardlift.model.running_task import RunningTask
from shardlift.store.cluster_status import (
    advise_running_task,
    make_task_conflict_error,
    require_available_in_transaction,
)
from shardlift.store.codec import (
    decode_request,
    decode_wait,
    encode_request,
    encode_wait,
    from_json,
    from_row,
    to_json,
    to_row,
)
from shardlift.store.database import Database, fetch_rows, write_rows
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease
from shardlift.store.running_tasks import find_running_task
from shardlift.store.scheduling import ACTIVE_JOB, DUE_JOBS, build_due_job_params
from shardlift.store.store import insert_task
from shardlift.store.tables import job, task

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
                for new_job in jobs:
                    await _insert_job(connection, new_job)
        except IntegrityError as error:
            if "job" not in str(error.orig).partition("\n")[0]:
                raise make_task_conflict_error(new.cluster_id) from None
            raise make_job_conflict_error(new.kind, new.cluster_id, new.cluster_id) from None

    async def get(self, job_id: str) -> Job | None:
        return next(iter(await self._select_jobs(job.c.id == job_id)), None)

    async def list_active(self, kind: JobKind, cluster_id: str | None = None) -> tuple[Job, ...]:
        """Return the running, non-aborted jobs of one kind. Each cluster has at most one."""
        of_cluster = () if cluster_id is None else (job.c.cluster_id == cluster_id,)
        return await self._select_jobs(ACTIVE_JOB, job.c.kind == kind, *of_cluster)

    async def list_active_for_cluster(self, cluster_id: str) -> tuple[Job, ...]:
        """Return a cluster's running, non-aborted jobs of all kinds."""
        return await self._select_jobs(ACTIVE_JOB, job.c.cluster_id == cluster_id)

    async def list_running(self, cluster_id: str) -> tuple[Job, ...]:
        """Return the cluster's jobs that have not ended."""
        return await self._select_jobs(job.c.cluster_id == cluster_id, job.c.status == JobStatus.RUNNING)

    async def list_running_rebuilds(self) -> tuple[Job, ...]:
        """Return the REINDEX jobs of all clusters that have not ended, newest first."""
        return await self._select_jobs(job.c.kind == JobKind.REINDEX, job.c.status == JobStatus.RUNNING)

    async def list_for_cluster(self, cluster_id: str, kind: JobKind, limit: int = 100) -> tuple[Job, ...]:
        """Return the cluster's latest jobs, newest first."""
        return await self._select_jobs(job.c.cluster_id == cluster_id, job.c.kind == kind, limit=limit)

    async def list_for_group(self, group_id: str) -> tuple[Job, ...]:
        """Return the jobs of a group in execution order."""
        return (await self._select_jobs(job.c.group_id == group_id))[::-1]

    async def list_due(self, lease: Lease, kinds: frozenset[JobKind], now: datetime) -> tuple[Job, ...]:
        """Return the jobs of the leased cluster that can advance now (`DUE_JOBS`), oldest first."""
        due = DUE_JOBS.with_only_columns(job.c.id).where(job.c.cluster_id == lease.cluster_id)
        query = _JOBS.where(job.c.id.in_(due)).order_by(job.c.sequence)
        values = build_due_job_params(now, kinds, lease.owner)
        return tuple(map(_decode_job, await fetch_rows(self._database, query, values)))

    async def _select_jobs(self, *where: ColumnElement[bool], limit: int | None = None) -> tuple[Job, ...]:
        query = _JOBS.where(*where).order_by(job.c.sequence.desc()).limit(limit)
        return tuple(map(_decode_job, await fetch_rows(self._database, query)))

    async def recheck(self, job_id: str) -> None:
        """Make a waiting job retry immediately."""
        await write_rows(self._database, update(job).where(job.c.id == job_id).values(look_at=None))

    async def change_request(self, job_id: str, change: Callable[[UpgradeRequest], UpgradeRequest]) -> None:
        """Apply `change` to the job's request atomically, and make the job retry immediately."""
        async with self._database.write() as connection:
            request = change((await _lock_job(connection, job_id)).request)
            values = {"request": encode_request(request), "reindex": request.reindex, "look_at": None}
            await connection.execute(update(job).where(job.c.id == job_id).values(values))

    async def abort(self, job_id: str, at: datetime) -> None:
        """Abort a job and the later ones in its group. Each ends immediately, unless the runner has to clean up."""
        async with self._database.write() as connection:
            await abort_job(connection, job_id, at)

    async def end_finished_upgrade(self, cluster_id: str, at: datetime) -> None:
        """End the cluster's upgrade path if its last hop has succeeded, and no runner has noticed that yet."""
        for active in await self.list_active(JobKind.UPGRADE, cluster_id):
            if active.has_finished_all_hops:
                ended = update(job).where(job.c.id == active.id, ACTIVE_JOB)
                await write_rows(self._database, ended.values(status=JobStatus.SUCCESS, ended_at=at, **_NO_WAIT))


class JobJournal(Journal):
    """The runner's job updates. Like task updates, they require the cluster lease."""

    async def record_job_wait(self, job_id: str, wait: Wait | None) -> None:
        """Record the reason that a job is waiting.

        The job can run again at `wait.until`, or immediately if no time is set.
        """
        await self._update_active_job(job_id, waiting_for=encode_wait(wait), look_at=wait.until if wait else None)

    async def hold_job(self, seen: Job, wait: Wait) -> None:
        """Record that the job has no index in progress, and waits for an operator, a window or its gates.

        If its controls are no longer those of `seen`, it checks them again immediately.
        """
        async with self._open_fenced_transaction() as connection:
            current = await _lock_job(connection, seen.id)
            values: dict[str, object] = {"at_rest": True, **_NO_WAIT}
            if (current.paused, current.request.policy) == (seen.paused, seen.request.policy):
                values |= {"waiting_for": encode_wait(wait), "look_at": wait.until}
                if wait.kind is WaitKind.PAUSE and not seen.paused:  # by a gate, like a task
                    values["paused"] = True
            await connection.execute(update(job).where(job.c.id == seen.id, ACTIVE_JOB).values(values))

    async def mark_job_active(self, job_id: str) -> None:
        """End a hold. Any index that the job starts then needs a fresh snapshot, also after a crash."""
        wait = encode_wait(Wait(WaitKind.SNAPSHOT, "its snapshot"))
        await self._update_active_job(job_id, at_rest=False, waiting_for=wait, look_at=None)

    async def record_job_progress(self, job_id: str, progress: Mapping[str, object]) -> None:
        await self._update_active_job(job_id, progress=dict(progress))

    async def leave_queue(self, job_id: str) -> None:
        """Record that the previous job in the group has succeeded."""
        await self._update_active_job(job_id, after=None, **_NO_WAIT)

    async def record_job_rebuilds(self, job_id: str, rebuilds: Sequence[Rebuild]) -> bool:
        """Record the indices that a job is rebuilding. Return False if the job was aborted.

        Call this before the first index changes, and with an empty list afterwards.
        """
        return await self._update_active_job(job_id, rebuilds=[asdict(rebuild) for rebuild in rebuilds])

    async def record_job_results(self, job_id: str, results: Iterable[RebuildResult]) -> None:
        """Record the finished rebuilds, also of a job that is being aborted."""
        await self._write_rows(
            update(job).where(job.c.id == job_id).values(results=[asdict(result) for result in results])
        )

    async def record_job_comparison(self, job_id: str, comparison: Comparison) -> None:
        await self._update_active_job(job_id, comparison=to_json(comparison))

    async def start_hop(self, parent_job: Job, new: Task) -> None:
        """Store the task for a job's next hop, with the controls that the job has by now.

        Raises BusyError if the hop has already started, the job has ended, or another task is running.
        """
        same = (job.c.id == parent_job.id, ACTIVE_JOB, job.c.task_id.is_not_distinct_from(parent_job.task_id))
        values = {"task_id": new.id, "task_ids": [*parent_job.task_ids, new.id], "at_rest": False, **_NO_WAIT}
        try:
            async with self._open_fenced_transaction() as connection:
                if (await connection.execute(update(job).where(*same).values(values))).rowcount != 1:
                    raise BusyError("this upgrade has already started, or the upgrade path is no longer active")
                current = await _lock_job(connection, parent_job.id)
                policy = replace(new.policy, gates=current.request.policy.gates, windows=current.request.policy.windows)
                await insert_task(connection, replace(new, paused=current.paused, policy=policy))
        except IntegrityError:
            raise make_task_conflict_error(new.cluster_id) from None

    async def record_job_failure(self, job_id: str, error: Mapping[str, object]) -> None:
        """Record a job's failure.

        As with an abort, the job remains RUNNING until its cleanup has finished.
        """
        await self._update_active_job(job_id, aborting=True, error=dict(error), ended_at=self.lease.clock.now())

    async def end_job(self, job_id: str, status: JobStatus) -> None:
        values: dict[str, object] = {"status": status, "ended_at": self.lease.clock.now(), "rebuilds": [], **_NO_WAIT}
        await self._write_rows(update(job).where(job.c.id == job_id, job.c.status == JobStatus.RUNNING).values(values))

    async def _update_active_job(self, job_id: str, **values: object) -> bool:
        return await self._write_rows(update(job).where(job.c.id == job_id, ACTIVE_JOB).values(values)) == 1


async def abort_job(connection: AsyncConnection, job_id: str, at: datetime) -> None:
    """Abort a job within an existing transaction. See `JobStore.abort`."""
    await abort_later_jobs(connection, job.c.id == job_id, at)
    await _mark_aborted(connection, job_id, at)


async def abort_later_jobs(connection: AsyncConnection, is_first: ColumnElement[bool], at: datetime) -> None:
    locked = select(job.c.group_id, job.c.sequence).where(is_first, ACTIVE_JOB).with_for_update()
    first = (await connection.execute(locked)).first()
    if first is not None and first.group_id is not None:
        later = select(job.c.id).where(job.c.group_id == first.group_id, job.c.sequence > first.sequence)
        for job_id in (await connection.scalars(later.order_by(job.c.sequence))).all():
            await _mark_aborted(connection, job_id, at)


async def _mark_aborted(connection: AsyncConnection, job_id: str, at: datetime) -> None:
    match = (job.c.id == job_id, ACTIVE_JOB)
    row = (await connection.execute(select(job.c.rebuilds, job.c.comparison).where(*match).with_for_update())).first()
    status = JobStatus.RUNNING if row and (row.rebuilds or row.comparison) else JobStatus.ABORTED
    await connection.execute(update(job).where(*match).values(status=status, aborting=True, ended_at=at, **_NO_WAIT))


def make_job_conflict_error(kind: JobKind, cluster_id: str, name: str, running: RunningTask | None = None) -> BusyError:
    """Return the error for a cluster that already has a job of this kind. `running` is its task, if known."""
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
        f"an upgrade of cluster {name} is already in progress",
        field="cluster",
        value=cluster_id,
        remedy=advise_running_task(running, name),
    )


async def _lock_job(connection: AsyncConnection, job_id: str) -> Job:
    return _decode_job((await connection.execute(_JOBS.where(job.c.id == job_id).with_for_update(of=job))).one())


async def _insert_job(connection: AsyncConnection, new: Job) -> None:
    await require_available_in_transaction(connection, new.cluster_id)
    if new.kind is not JobKind.UPGRADE and (running := await find_running_task(connection, new.cluster_id)):
        raise make_task_conflict_error(new.cluster_id, running)
    rebuilds = [asdict(rebuild) for rebuild in new.rebuilds]
    values = to_row(job, new, request=encode_request(new.request), rebuilds=rebuilds, results=None)
    values |= {"snapshot": new.request.snapshot is not False, "reindex": new.request.reindex}
    values |= {"comparison": new.comparison and to_json(new.comparison), "waiting_for": encode_wait(new.waits)}
    await connection.execute(insert(job).values(values | {"look_at": new.waits and new.waits.until}))


def _decode_job(row: Row[Any]) -> Job:
    hop = None if row.hop_status is None else LastHop(TaskStatus(row.hop_status), row.hop_aborting, row.fail_message)
    wait = decode_wait(row.waiting_for, row.look_at)
    comparison = row.comparison and from_json(Comparison, row.comparison)
    request = decode_request({**row.request, "snapshot": row.snapshot, "reindex": row.reindex})
    decoded = {"last_hop": hop, "waits": wait, "comparison": comparison}
    return from_row(Job, row, request=request, results=row.results or (), **decoded)
