"""Cached loading of tasks.

Tasks are polled frequently and are expensive to load: a task for 1,000 nodes has 13,000 sub-steps.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from sqlalchemy import Row, bindparam, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.cache import Cache
from shardlift.model import StepRow, Task, TaskStatus
from shardlift.store.codec import decode_task, from_row
from shardlift.store.tables import step

_CACHED_STEPS_MAX = 50_000
_STEPS = select(step).where(step.c.task_id.in_(bindparam("tasks", expanding=True))).order_by(step.c.position)
_CHANGED = select(step).where(step.c.task_id == bindparam("of_task"), step.c.revision > bindparam("after"))


class TaskReader:
    """A cache of recently read tasks that reloads only the sub-steps that have changed.

    Every write stamps the sub-step with its task's new revision. A plan never changes once the hosts are prepared.
    """

    def __init__(self) -> None:
        self._cache: Cache[str, Task] = Cache(_CACHED_STEPS_MAX)

    async def load_tasks(
        self, connection: AsyncConnection, rows: Sequence[Row[Any]], *, brief: bool = False
    ) -> tuple[Task, ...]:
        """Build tasks from database rows, reusing cached sub-steps where possible.

        The result is consistent with the transaction on `connection`. If `brief` is set, the sub-steps of successful
        tasks are omitted.
        """
        tasks = {row.id: decode_task(row, ()) for row in rows if brief and row.status == str(TaskStatus.SUCCESS)}
        wanted = [(row, self._cache.get(row.id)) for row in rows if row.id not in tasks]
        new = [row for row, cached in wanted if cached is None or cached.revision > row.revision]
        tasks |= {task.id: task for task in await load_tasks_uncached(connection, new)}
        for row, cached in wanted:
            if cached is not None and row.id not in tasks:
                tasks[row.id] = await _refresh_task(connection, row, cached)
            self._cache.put(row.id, tasks[row.id], 1 + len(tasks[row.id].steps))
        return tuple(tasks[row.id] for row in rows)


async def load_tasks_uncached(connection: AsyncConnection, rows: Sequence[Row[Any]]) -> tuple[Task, ...]:
    """Build tasks from rows, loading all of their sub-steps from the database."""
    steps: dict[str, list[StepRow]] = defaultdict(list)
    for row in await connection.execute(_STEPS, {"tasks": [row.id for row in rows]}) if rows else ():
        steps[row.task_id].append(from_row(StepRow, row))
    return tuple(decode_task(row, tuple(steps[row.id])) for row in rows)


async def _refresh_task(connection: AsyncConnection, row: Row[Any], cached: Task) -> Task:
    if row.revision == cached.revision:
        return decode_task(row, cached.steps, cached.plan)
    steps = list(cached.steps)
    for step_row in await connection.execute(_CHANGED, {"of_task": row.id, "after": cached.revision}):
        steps[step_row.position] = from_row(StepRow, step_row)
    return decode_task(row, tuple(steps), cached.plan if cached.to_prepare is None else None)
