"""Resolution of task references: a task ID, an ID prefix, or a cluster name or ID."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from sqlalchemy import Row, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import NotFoundError, UsageError
from shardlift.model import TaskStatus
from shardlift.model.task import NEW_IMAGE
from shardlift.model.values.names import did_you_mean
from shardlift.store.database import Database, fetch_column
from shardlift.store.tables import cluster, filter_project, task
from shardlift.text.printed import named
from shardlift.text.remedy import advise

_START = re.compile(r"[0-9a-f-]{4,36}")  # As in Git, anything shorter is probably a typo.
_SHOWN_MAX, _LOOKED_AT_MAX = 5, 100


async def task_id_of(database: Database, ref: str, project_id: str | None, *, unfinished: bool = False) -> str:
    """Resolve a reference to a task ID. Raises NotFoundError, or UsageError if it is ambiguous.

    A cluster refers to its running task, or else to its latest one. Set `unfinished` to retry, abort or modify a task:
    a failed task then takes precedence over later ones that have ended without superseding it. Clusters and tasks of
    other projects are ignored.
    """
    start = ref.lower().replace("_", "-")
    async with database.read() as connection:
        is_named = (cluster.c.name == ref) | (cluster.c.id == start)
        query = select(cluster.c.id, cluster.c.name).where(is_named, *filter_project(cluster, project_id))
        clusters = (await connection.execute(query.order_by(cluster.c.id).limit(_SHOWN_MAX))).all()
        meanings = [(one.name, await _task_of(connection, one.id, unfinished=unfinished)) for one in clusters]
        if len(meanings) > 1:
            ids = ", ".join(one.id for one in clusters)
            raise UsageError(
                f"several projects have a cluster named {ref!r}",
                field="task",
                value=ref,
                remedy=f"specify the task ID, or the cluster ID: {ids}",
            )
        if _START.fullmatch(start):
            begun = select(cluster.c.name, task.c.id).join_from(task, cluster).where(task.c.id.startswith(start))
            begun = begun.where(*filter_project(task, project_id)).order_by(task.c.sequence.desc())
            meanings += [(row.name, row.id) for row in await connection.execute(begun.limit(_SHOWN_MAX))]
    found = {task_id: name for name, task_id in meanings if task_id is not None}
    if len(found) > 1:
        both = " or ".join(f"{task_id} of {named(name)}" for task_id, name in found.items())
        raise UsageError(
            f"{ref!r} could mean the task {both}", field="task", value=ref, remedy="specify more characters of the ID"
        )
    if found:
        return next(iter(found))
    if clusters:
        name = clusters[0].name
        remedy: str = advise("`shardlift status {}` shows its status", name)
        raise NotFoundError(f"cluster {named(name)} has no tasks yet", field="task", value=ref, remedy=remedy)
    remedy = await suggestion(database, ref, project_id) or advise("`shardlift task list CLUSTER` lists all tasks")
    raise NotFoundError(f"task or cluster {ref!r} not found", field="task", value=ref, remedy=remedy)


async def suggestion(database: Database, ref: str, project_id: str | None) -> str:
    """Return a "did you mean" hint with similar cluster names in the project, or an empty string."""
    query = select(cluster.c.name).distinct().where(*filter_project(cluster, project_id))
    return did_you_mean(ref, await fetch_column(database, query)).rstrip()


async def _task_of(connection: AsyncConnection, cluster_id: str, *, unfinished: bool) -> str | None:
    query = select(task.c.id, task.c.kind, task.c.status, task.c.aborting).where(task.c.cluster_id == cluster_id)
    running_first = query.order_by((task.c.status == str(TaskStatus.RUNNING)).desc(), task.c.sequence.desc())
    rows = (await connection.execute(running_first.limit(_LOOKED_AT_MAX if unfinished else 1))).all()
    return (_unfinished(rows) or rows[0].id) if rows else None


def _unfinished(rows: Sequence[Row[Any, Any, Any, Any]]) -> str | None:
    """Return the ID of the latest unfinished task that no later task supersedes, or None.

    An aborted task also ends the search, so that a repeated abort cannot affect the task before it.
    """
    later: set[str] = set()
    for row in rows:
        if row.status != TaskStatus.SUCCESS and not later & {row.kind, *NEW_IMAGE}:
            return str(row.id) if row is rows[0] or not row.aborting else None
        later.add(row.kind)
    return None
