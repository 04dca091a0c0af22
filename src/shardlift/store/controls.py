"""The writes of an operator's controls. Each is one transaction, which needs no cluster lease.

A running hop has a copy of its path's pause, gates and windows. `JobJournal.start_hop` makes that copy under the lock
of the job's row, so every function here locks the jobs first, and only then looks up their tasks.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, case, func, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import Policy, TaskStatus
from shardlift.store.codec import decode_policy, encode_policy
from shardlift.store.database import Database
from shardlift.store.jobs import abort_job, abort_later_jobs
from shardlift.store.rejection import release_held_canary
from shardlift.store.scheduling import ACTIVE_JOB
from shardlift.store.tables import job, task

_IS_RUNNING = (task.c.status == str(TaskStatus.RUNNING)) & ~task.c.aborting
_CAN_CONTINUE = task.c.status.in_((str(TaskStatus.RUNNING), str(TaskStatus.FAILED))) & ~task.c.aborting
_REVISED = {"revision": task.c.revision + 1}
_NO_WAIT = {"hold_until": None, "waiting_for": None}  # the executor checks the controls again


class OutdatedControlError(Exception):
    """The task has changed since the control was decided on, and nothing was written."""


@dataclass(frozen=True, slots=True)
class Approval:
    """An accepted approval of a task's canary.

    `is_pending`: the runner must take a snapshot first.
    `is_forced`: the operator accepts that no fresh snapshot is possible, or that the repository fails.
    `is_waiting`: the canary is waiting for it, so that even a paused task must run to let it take effect.
    `is_held`: the task has ended, and only the canary's exclusion is left to lift.
    """

    task_id: str
    is_pending: bool = False
    is_forced: bool = False
    is_waiting: bool = False
    is_held: bool = False


@dataclass(frozen=True)
class ControlStore:
    """The writes of an operator's controls. `job_ids` include the current hops of those jobs."""

    _database: Database

    async def pause(self, task_id: str | None, job_ids: Collection[str] = ()) -> None:
        async with self._database.write() as connection:
            await _update_jobs(connection, job_ids, ~job.c.paused, paused=True, look_at=None)
            is_new = ~task.c.paused | (task.c.approval_pending & ~task.c.approval_held)
            paused = update(task).where(_match_tasks(task_id, job_ids), _CAN_CONTINUE, ~task.c.rejected, is_new)
            await connection.execute(
                paused.values(paused=True, approval_held=task.c.approval_pending, **_NO_WAIT, **_REVISED)
            )

    async def resume(self, task_id: str | None, job_ids: Collection[str], at: datetime) -> None:
        async with self._database.write() as connection:
            wait = case((job.c.at_rest, None), else_=job.c.waiting_for)
            await _update_jobs(connection, job_ids, job.c.paused, paused=False, look_at=None, waiting_for=wait)
            resumed = update(task).where(_match_tasks(task_id, job_ids), _CAN_CONTINUE, task.c.paused)
            await connection.execute(
                resumed.values(paused=False, approval_held=False, resumed_at=at, **_NO_WAIT, **_REVISED)
            )

    async def change_policy(
        self,
        task_id: str | None,
        job_ids: Collection[str],
        change: Callable[[Policy], Policy],
        at: datetime,
        approval: Approval | None = None,
    ) -> None:
        """Apply `change` to each policy, together with the approval. Raises OutdatedControlError."""
        async with self._database.write() as connection:
            jobs = select(job.c.id, job.c.request).where(job.c.id.in_(job_ids), ACTIVE_JOB).order_by(job.c.sequence)
            job_rows = (await connection.execute(jobs.with_for_update())).all()
            for row in job_rows:
                request = row.request | {"policy": _change_limits(row.request["policy"], change)}
                await _update_jobs(connection, [row.id], request=request, look_at=None)
            if approval is not None:
                await _approve(connection, approval, at)
            tasks = select(task.c.id, task.c.policy, task.c.paused).where(_match_tasks(task_id, job_ids))
            task_rows = (await connection.execute(tasks.where(_CAN_CONTINUE, ~task.c.rejected).with_for_update())).all()
            for task_row in task_rows:
                is_named = task_row.id == task_id
                stored = task_row.policy
                policy = encode_policy(change(decode_policy(stored))) if is_named else _change_limits(stored, change)
                changed = update(task).where(task.c.id == task_row.id).values({} if task_row.paused else _NO_WAIT)
                await connection.execute(changed.values(policy=policy, resumed_at=at, **_REVISED))
            if not (job_rows or task_rows):
                raise OutdatedControlError

    async def approve(self, approval: Approval, at: datetime) -> None:
        """Raises OutdatedControlError if the canary was rejected, or its task has ended, in the meantime."""
        async with self._database.write() as connection:
            await _approve(connection, approval, at)

    async def abort(
        self, task_id: str, status: TaskStatus, summary: str, at: datetime, job_id: str | None = None
    ) -> None:
        """Abort a RUNNING task at the next safe point, or end a FAILED task immediately with `status`.

        This also aborts the given job, and the later jobs in the task's group. `summary` is appended to the failure
        message. Raises OutdatedControlError if the task has ended, or an approval is pending.
        """
        async with self._database.write() as connection:
            await abort_later_jobs(connection, job.c.task_id == task_id, at)
            if job_id is not None:
                await abort_job(connection, job_id, at)
            aborted = update(task).where(
                task.c.id == task_id, _CAN_CONTINUE, ~task.c.approval_pending | task.c.rejected
            )
            if (await connection.execute(aborted.values(aborting=True, **_REVISED))).rowcount != 1:
                raise OutdatedControlError
            await connection.execute(
                update(task)
                .where(task.c.id == task_id, task.c.status == str(TaskStatus.FAILED))
                .values(status=str(status), fail_message=func.coalesce(task.c.fail_message + "; ", "") + summary)
            )


def _change_limits(stored: Mapping[str, Any], change: Callable[[Policy], Policy]) -> dict[str, object]:
    """Change only the gates and the windows. Each hop's canary needs its own approval."""
    before = decode_policy(stored)
    return encode_policy(replace(change(before), canary=before.canary))


def _match_tasks(task_id: str | None, job_ids: Collection[str]) -> ColumnElement[bool]:
    return (task.c.id == task_id) | task.c.id.in_(select(job.c.task_id).where(job.c.id.in_(job_ids)))


async def _update_jobs(
    connection: AsyncConnection, job_ids: Collection[str], *where: ColumnElement[bool], **values: object
) -> None:
    if job_ids:  # in the order of an abort's locks
        await connection.execute(
            select(job.c.id).where(job.c.id.in_(job_ids)).order_by(job.c.sequence).with_for_update()
        )
        await connection.execute(update(job).where(job.c.id.in_(job_ids), ACTIVE_JOB, *where).values(values))


async def _approve(connection: AsyncConnection, approval: Approval, at: datetime) -> None:
    if approval.is_held:
        if not await release_held_canary(connection, approval.task_id):
            raise OutdatedControlError
        return
    is_decided = task.c.approved | task.c.approval_pending
    values: dict[str, object] = {"resumed_at": at, "approval_held": False}
    values["approval_forced"] = approval.is_forced or task.c.approval_forced & is_decided
    if approval.is_pending:
        values["approval_pending"] = ~task.c.approved
    else:
        values |= {"approved": True, "approval_pending": False}
    if approval.is_waiting:
        values |= {"at_rest": False, **_NO_WAIT}
    is_open = _IS_RUNNING if approval.is_waiting else _CAN_CONTINUE
    approved = update(task).where(task.c.id == approval.task_id, is_open, ~task.c.rejected)
    if (await connection.execute(approved.values(values | _REVISED))).rowcount != 1:
        raise OutdatedControlError
