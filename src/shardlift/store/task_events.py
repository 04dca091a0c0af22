"""The append-only history of tasks. Each event is written in the journal transaction that it describes."""

from collections import deque
from datetime import datetime

from sqlalchemy import bindparam, func, insert, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import Task
from shardlift.model.interruption import Interruption
from shardlift.model.task_event import EventKind, TaskEvent
from shardlift.store.audit import COLUMNS, AuditRow
from shardlift.store.codec import from_row
from shardlift.store.database import Database
from shardlift.store.tables import audit, interruption, task_event

_ADD = insert(task_event).values(audit_id=select(func.coalesce(func.max(audit.c.id), 0)).scalar_subquery())
_EVENTS = select(task_event).where(task_event.c.task_id == bindparam("task")).order_by(task_event.c.id)
_INTERRUPTIONS = select(interruption).where(interruption.c.task_id == bindparam("task"))
_REQUESTS = (
    select(*COLUMNS)
    .where(audit.c.project_id == bindparam("project"), audit.c.task_id == bindparam("task"))
    .order_by(audit.c.id)
)


async def add_event(
    connection: AsyncConnection,
    task_id: str,
    kind: EventKind,
    at: datetime,
    *,
    node: str | None = None,
    interruption_id: int | None = None,
) -> None:
    values = {"task_id": task_id, "kind": str(kind), "at": at, "node": node, "interruption_id": interruption_id}
    await connection.execute(_ADD, values)


async def load_history(database: Database, task: Task) -> list[TaskEvent | AuditRow]:
    """Return a task's events and audit records, in the order in which they were written.

    Their times cannot give that order, because they can be equal, and come from the clocks of several machines.
    """
    of_task = {"task": task.id, "project": task.project_id}
    async with database.read() as connection:
        events = (await connection.execute(_EVENTS, of_task)).all()
        interruptions = {
            row.id: from_row(Interruption, row) for row in await connection.execute(_INTERRUPTIONS, of_task)
        }
        requests = deque(from_row(AuditRow, row) for row in await connection.execute(_REQUESTS, of_task))
    history: list[TaskEvent | AuditRow] = []
    for event in events:
        while requests and requests[0].id <= event.audit_id:
            history.append(requests.popleft())
        history.append(TaskEvent(EventKind(event.kind), event.at, event.node, interruptions.get(event.interruption_id)))
    return [*history, *requests]
