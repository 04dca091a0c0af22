"""Resolution of task references: a task ID, an ID prefix, or a cluster name or ID."""

import re
from collections.abc import Sequence
from typing import Any

from sqlalchemy import Row, select
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import NotFoundError, UsageError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import TaskStatus
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.model.values.names import format_name_suggestion
from shardlift.store.database import Database, fetch_column
from shardlift.store.tables import build_project_filter, cluster, task

_ID_PREFIX = re.compile(r"[0-9a-f-]{4,36}")  # As in Git, anything shorter is probably a typo.
_SHOWN_MAX = 5
_RECENT_TASKS_MAX = 100


async def resolve_task_id(database: Database, ref: str, project_id: str | None, *, unfinished: bool = False) -> str:
    """Resolve a task ID, an ID prefix, or a cluster name or ID to a task ID.

    A cluster resolves to its running task, or to its latest task if none is running. Clusters and tasks of other
    projects are ignored.

    Callers that retry, abort or modify a task should set `unfinished`. A failed task is then preferred to later tasks
    that have ended, unless one of them supersedes it.

    Raises NotFoundError if nothing matches, and UsageError if the reference is ambiguous.
    """
    prefix = _normalize_id(ref)
    async with database.read() as connection:
        is_named = (cluster.c.name == ref) | (cluster.c.id == prefix)
        query = select(cluster.c.id, cluster.c.name).where(is_named, *build_project_filter(cluster, project_id))
        clusters = (await connection.execute(query.order_by(cluster.c.id).limit(_SHOWN_MAX))).all()
        matches = [
            (candidate.name, await _find_cluster_task(connection, candidate.id, unfinished=unfinished))
            for candidate in clusters
        ]
        if len(matches) > 1:
            ids = ", ".join(candidate.id for candidate in clusters)
            raise UsageError(
                f"several projects have a cluster named {ref!r}",
                field="task",
                value=ref,
                remedy=f"specify the task ID, or the cluster ID: {ids}",
            )
        if _ID_PREFIX.fullmatch(prefix):
            by_prefix = select(cluster.c.name, task.c.id).join_from(task, cluster).where(task.c.id.startswith(prefix))
            by_prefix = by_prefix.where(*build_project_filter(task, project_id)).order_by(task.c.sequence.desc())
            matches += [(row.name, row.id) for row in await connection.execute(by_prefix.limit(_SHOWN_MAX))]
    cluster_names = {task_id: name for name, task_id in matches if task_id is not None}
    if len(cluster_names) > 1:
        choices = " or ".join(f"{task_id} of {quote_name(name)}" for task_id, name in cluster_names.items())
        raise UsageError(
            f"{ref!r} could mean the task {choices}",
            field="task",
            value=ref,
            remedy="specify more characters of the ID",
        )
    if cluster_names:
        return next(iter(cluster_names))
    if clusters:
        name = clusters[0].name
        remedy: str = advise("`shardlift status {}` shows its status", name)
        raise NotFoundError(f"cluster {quote_name(name)} has no tasks yet", field="task", value=ref, remedy=remedy)
    remedy = await suggest_cluster_names(database, ref, project_id) or advise(
        "`shardlift task list CLUSTER` lists all tasks"
    )
    raise NotFoundError(f"task or cluster {ref!r} not found", field="task", value=ref, remedy=remedy)


def is_id_prefix(ref: str, task_id: str) -> bool:
    """Return whether a reference names the task itself, instead of its cluster."""
    prefix = _normalize_id(ref)
    return _ID_PREFIX.fullmatch(prefix) is not None and task_id.startswith(prefix)


def _normalize_id(ref: str) -> str:
    return ref.lower().replace("_", "-")


async def suggest_cluster_names(database: Database, ref: str, project_id: str | None) -> str:
    """Return a "did you mean" hint with similar cluster names in the project, or an empty string."""
    query = select(cluster.c.name).distinct().where(*build_project_filter(cluster, project_id))
    return format_name_suggestion(ref, await fetch_column(database, query)).rstrip()


async def _find_cluster_task(connection: AsyncConnection, cluster_id: str, *, unfinished: bool) -> str | None:
    query = select(task.c.id, task.c.kind, task.c.status, task.c.aborting).where(task.c.cluster_id == cluster_id)
    running_first = query.order_by((task.c.status == str(TaskStatus.RUNNING)).desc(), task.c.sequence.desc())
    rows = (await connection.execute(running_first.limit(_RECENT_TASKS_MAX if unfinished else 1))).all()
    return (_find_unfinished_task(rows) or rows[0].id) if rows else None


def _find_unfinished_task(rows: Sequence[Row[Any, Any, Any, Any]]) -> str | None:
    """Return the ID of the latest unfinished task that no later task supersedes, or None.

    The search stops at an aborted task. Otherwise, running the abort command twice could also abort an older task.
    """
    later: set[str] = set()
    for row in rows:
        if row.status != TaskStatus.SUCCESS and not later & {row.kind, *IMAGE_CHANGING_KINDS}:
            return str(row.id) if row is rows[0] or not row.aborting else None
        later.add(row.kind)
    return None
