"""Reads the state of running tasks, without their plans and most of their sub-steps."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Row, bindparam, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import StepStatus, SubStep, TaskStatus, WaitKind
from shardlift.model.running_task import RunningTask
from shardlift.store.tables import step, task

RUNNING_TASK_COLUMNS = (
    task.c.id,
    task.c.paused,
    task.c.aborting,
    task.c.approved,
    task.c.approval_pending,
    task.c.rejected,
    task.c.policy,
)
_REJOINS = select(step.c.task_id, step.c.progress).where(
    step.c.task_id.in_(bindparam("tasks", expanding=True)),
    step.c.order == SubStep.CLUSTER_REJOIN.value,
    step.c.status == str(StepStatus.RUNNING),
)


async def read_running_tasks(connection: AsyncConnection, rows: Sequence[Row[*tuple[Any, ...]]]) -> list[RunningTask]:
    """Return a `RunningTask` for each row, which must have the `RUNNING_TASK_COLUMNS`."""
    undecided = [row.id for row in rows if row.policy.get("canary") and not _is_decided(row)]
    rejoins = (await connection.execute(_REJOINS, {"tasks": undecided})).all() if undecided else ()
    waiting = {row.task_id for row in rejoins if row.progress.get("kind") == WaitKind.APPROVAL}
    return [RunningTask(row.id, row.paused, _is_ending(row), row.id in waiting) for row in rows]


async def find_running_task(connection: AsyncConnection, cluster_id: str) -> RunningTask | None:
    """Return the cluster's running task, if there is one."""
    is_running = (task.c.cluster_id == cluster_id, task.c.status == str(TaskStatus.RUNNING))
    rows = (await connection.execute(select(*RUNNING_TASK_COLUMNS).where(*is_running))).all()
    return next(iter(await read_running_tasks(connection, rows)), None)


def _is_decided(row: Row[*tuple[Any, ...]]) -> bool:
    return bool(row.approved or row.approval_pending) or _is_ending(row)


def _is_ending(row: Row[*tuple[Any, ...]]) -> bool:
    return bool(row.aborting or row.rejected)
