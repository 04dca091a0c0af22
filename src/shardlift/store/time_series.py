"""Storage of task time series."""

from collections.abc import Mapping

from sqlalchemy import delete, insert, select

from shardlift.model.time_series import TimeSeries
from shardlift.store.codec import from_json, to_json
from shardlift.store.database import Database, fetch_value
from shardlift.store.tables import course, task


async def load_series(database: Database, task_id: str) -> TimeSeries:
    """Return a task's time series, which is empty if no server has monitored the task."""
    text = await fetch_value(database, select(course.c.content).where(course.c.task_id == task_id))
    return TimeSeries() if text is None else from_json(TimeSeries, text)


async def write_series(database: Database, series: Mapping[str, TimeSeries]) -> None:
    """Replace the time series of the given tasks in one transaction, skipping deleted tasks."""
    async with database.write() as connection:
        existing = (await connection.scalars(select(task.c.id).where(task.c.id.in_(series)))).all()
        await connection.execute(delete(course).where(course.c.task_id.in_(existing)))
        if existing:
            await connection.execute(
                insert(course), [{"task_id": task_id, "content": to_json(series[task_id])} for task_id in existing]
            )
