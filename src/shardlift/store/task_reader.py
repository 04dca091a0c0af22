"""Cached loading of tasks. They are polled frequently, and a task for 1,000 nodes has 13,000 sub-steps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from sqlalchemy import Row, bindparam, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import StepRow, Task, TaskStatus
from shardlift.store.codec import from_row, task_from
from shardlift.store.tables import step
from shardlift.system.cache import Cache

_STEPS_KEPT = 50_000
_CHANGED = select(step).where(step.c.task_id == bindparam("of_task"), step.c.revision > bindparam("after"))


class TaskReader:
    """A cache of recently read tasks that reloads only the sub-steps that have changed.

    Every write stamps the sub-step with its task's new revision. Plans never change.
    """

    def __init__(self) -> None:
        self._known: Cache[str, Task] = Cache(_STEPS_KEPT)

    async def of_rows(
        self, connection: AsyncConnection, rows: Sequence[Row[Any]], *, brief: bool = False
    ) -> tuple[Task, ...]:
        """Build tasks from rows, as this transaction sees them. With `brief`, successful tasks have no sub-steps."""
        found = {row.id: task_from(row, ()) for row in rows if brief and row.status == str(TaskStatus.SUCCESS)}
        wanted = [(row, self._known.get(row.id)) for row in rows if row.id not in found]
        new = [row for row, known in wanted if known is None or known.revision > row.revision]
        found |= {one.id: one for one in await whole(connection, new)}
        for row, known in wanted:
            if known is not None and row.id not in found:
                found[row.id] = await _changed(connection, row, known)
            self._known.put(row.id, found[row.id], 1 + len(found[row.id].steps))
        return tuple(found[row.id] for row in rows)


async def whole(connection: AsyncConnection, rows: Sequence[Row[Any]]) -> tuple[Task, ...]:
    """Build tasks from rows, loading all of their sub-steps from the database."""
    steps: dict[str, list[StepRow]] = defaultdict(list)
    query = select(step).where(step.c.task_id.in_([row.id for row in rows])).order_by(step.c.position)
    for row in await connection.execute(query) if rows else ():
        steps[row.task_id].append(from_row(StepRow, row))
    return tuple(task_from(row, tuple(steps[row.id])) for row in rows)


async def _changed(connection: AsyncConnection, row: Row[Any], known: Task) -> Task:
    if row.revision == known.revision:
        return task_from(row, known.steps, known.plan)
    steps = list(known.steps)
    for one in await connection.execute(_CHANGED, {"of_task": row.id, "after": known.revision}):
        steps[one.position] = from_row(StepRow, one)
    return task_from(row, tuple(steps), known.plan)
