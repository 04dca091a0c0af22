"""Queries for projects, clusters and tasks, and the writes that need no cluster lease, such as retries."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Row, bindparam, delete, func, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError, NotFoundError, RefusedError, UsageError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Node, StepStatus, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.store.abandoned_history import IS_ROLLBACK, read_abandoned_histories
from shardlift.store.cluster_status import (
    make_task_conflict_error,
    require_available_in_transaction,
    require_idle_in_transaction,
)
from shardlift.store.codec import (
    decode_cluster,
    decode_node,
    decode_spare_node,
    encode_breakages,
    encode_held_canary,
    encode_plan,
    encode_policy,
    encode_wait,
    select_with_raw_json,
    to_row,
)
from shardlift.store.database import Database, fetch_column, fetch_rows, fetch_value, write_rows
from shardlift.store.history import reclaim_space
from shardlift.store.running_tasks import RUNNING_TASK_COLUMNS, find_running_task, read_running_tasks
from shardlift.store.scheduling import IS_KEPT_FOR_CANARY, SPARE, TASK_QUEUE, build_queue_params
from shardlift.store.tables import (
    build_project_filter,
    cluster,
    node,
    project,
    saved_index,
    setting_change,
    step,
    task,
)
from shardlift.store.task_reader import TaskReader, load_tasks_uncached

_TASKS = select_with_raw_json(task.c.plan)
_NODES = (
    select_with_raw_json(node.c.roles)
    .where(node.c.cluster_id.in_(bindparam("clusters", expanding=True)))
    .order_by(node.c.position)
)
_CLUSTER = select(cluster).where((cluster.c.id == bindparam("id")) | (cluster.c.name == bindparam("name"))).limit(2)
_CLUSTER_IN_PROJECT = _CLUSTER.where(cluster.c.project_id == bindparam("project"))
_KINDS = select(task.c.cluster_id, task.c.kind, task.c.status, *RUNNING_TASK_COLUMNS).where(
    task.c.cluster_id.in_(bindparam("clusters", expanding=True))
)
_RUNNING_AND_ROLLBACKS = _KINDS.where(task.c.status == str(TaskStatus.RUNNING)).union_all(_KINDS.where(IS_ROLLBACK))
# A task is superseded by a later one that changes the image, or that is of the same kind and so repeats its work.
_LATER = task.alias()
_SUPERSEDING_TASK = (
    select(_LATER.c.id)
    .join(task, task.c.cluster_id == _LATER.c.cluster_id)
    .where(
        task.c.id == bindparam("of_task"),
        _LATER.c.sequence > task.c.sequence,
        _LATER.c.kind.in_([task.c.kind, *map(str, IMAGE_CHANGING_KINDS)]),
    )
    .limit(1)
)
# Resets the nodes in a failed node's batch that were not stopped yet. Their settings were reverted after the failure,
# so a retry starts again from their first sub-step.
_SHUTDOWN_STEP = step.alias()
_RESET_BATCH = (
    update(step)
    .where(
        step.c.task_id == bindparam("of_task"),
        step.c.order < SubStep.NODE_SHUTDOWN,
        step.c.status == str(StepStatus.SUCCESS),
        step.c.node.in_(
            select(_SHUTDOWN_STEP.c.node).where(
                _SHUTDOWN_STEP.c.task_id == bindparam("of_task"),
                _SHUTDOWN_STEP.c.order == SubStep.NODE_SHUTDOWN,
                _SHUTDOWN_STEP.c.status == str(StepStatus.WAITING),
            )
        ),
    )
    .values(
        status=str(StepStatus.WAITING),
        end=None,
        revision=select(task.c.revision).where(task.c.id == bindparam("of_task")).scalar_subquery(),
    )
)


# These run on every poll, and with SQLite on the event loop thread, so they must use only index lookups.
_PAGE = """
SELECT id, revision FROM task
WHERE cluster_id = :cluster AND kind = :kind ORDER BY sequence DESC LIMIT :limit OFFSET :start - 1
"""
_TOTAL = """
SELECT (SELECT count(*) FROM task WHERE cluster_id = cluster.id AND kind = :kind)
FROM cluster WHERE id = :cluster AND project_id = :project
"""


class Store:
    """Projects, clusters and tasks in the database. `store.journal` writes the progress of running tasks."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self._reader = TaskReader()

    # Projects

    async def add_project(self, project_id: str, name: str, at: datetime) -> None:
        async with self.database.write() as connection:
            await insert_project(connection, project_id, name, at)

    async def list_projects(self) -> tuple[tuple[str, str], ...]:
        """Return (id, name) of each project, oldest first."""
        rows = await fetch_rows(self.database, select(project.c.id, project.c.name).order_by(project.c.created_at))
        return tuple((row.id, row.name) for row in rows)

    # Clusters

    async def add_cluster(self, new: Cluster, instead_of: Cluster | None = None) -> None:
        """Store a cluster and its nodes.

        If `instead_of` is given, that cluster and all its data are deleted in the same transaction. Raises BusyError if
        that cluster is not idle, and UsageError if the new name is already used in the project.
        """
        try:
            async with self.database.write() as connection:
                if instead_of is not None:
                    await require_idle_in_transaction(connection, instead_of)
                    await connection.execute(delete(cluster).where(cluster.c.id == instead_of.id))
                await connection.execute(insert(cluster).values(to_row(cluster, new, version=str(new.version))))
                rows = [to_row(node, new_node, position=position) for position, new_node in enumerate(new.nodes)]
                await connection.execute(insert(node), rows)
        except IntegrityError as error:
            # SQLite reports the column names, and PostgreSQL a constraint name that contains them.
            if "project_id" not in str(error.orig).partition("\n")[0]:
                raise BusyError(
                    "another new cluster has just taken an address that Shardlift chose for a node",
                    remedy="run the command again",
                ) from None
            raise UsageError(
                f"this project already has a cluster named {new.name!r}",
                field="name",
                value=new.name,
                remedy="choose a different name, or delete that cluster first",
            ) from None

    async def replace_cluster(self, new: Cluster) -> None:
        """Update an existing cluster and replace its nodes. Raises BusyError while a task is running on it."""
        async with self.database.write() as connection:
            if (running := await find_running_task(connection, new.id)) is not None:
                raise make_task_conflict_error(new.id, running)
            preserved = {"traffic_hook", "snapshot_settings", "kept"}
            values = to_row(cluster, new, version=str(new.version))
            values = {name: value for name, value in values.items() if name not in preserved}
            values["broken"] = encode_breakages(new.breakages)
            await connection.execute(update(cluster).where(cluster.c.id == new.id).values(values))
            await connection.execute(delete(node).where(node.c.cluster_id == new.id))
            rows = [to_row(node, new_node, position=position) for position, new_node in enumerate(new.nodes)]
            await connection.execute(insert(node), rows)

    async def is_leased(self, cluster_id: str, now: datetime) -> bool:
        """Return whether the cluster lease appears to be held.

        The result is only a hint, based on the wall clock. The only reliable test is to try to acquire the lease.
        """
        query = select(cluster.c.lease_until).where(cluster.c.id == cluster_id)
        return (await fetch_value(self.database, query) or 0) > now.timestamp()

    async def list_clusters(
        self, project_id: str | None, start: int = 1, limit: int | None = None
    ) -> tuple[int, tuple[Cluster, ...]]:
        """Return the total number of clusters and one page of them, newest first. `start` is 1-based."""
        where = build_project_filter(cluster, project_id)
        async with self.database.read() as connection:
            total = await connection.scalar(select(func.count()).select_from(cluster).where(*where))
            query = select(cluster).where(*where).order_by(cluster.c.created_at.desc(), cluster.c.id)
            rows = (await connection.execute(query.offset(start - 1).limit(limit))).all()
            return total or 0, await _load_cluster_details(connection, rows)

    async def load_cluster(self, ref: str, project_id: str | None = None) -> Cluster:
        """Load a cluster by ID or unique name. Raises NotFoundError, also for a cluster in another project."""
        query = _CLUSTER if project_id is None else _CLUSTER_IN_PROJECT
        async with self.database.read() as connection:
            rows = (await connection.execute(query, {"id": ref.lower(), "name": ref, "project": project_id})).all()
            exact = [row for row in rows if row.id == ref.lower()]
            if len(exact or rows) != 1:
                reason = f"cluster {ref!r} not found" if not rows else f"several clusters are named {ref!r}"
                remedy = advise("`shardlift cluster list` lists all clusters") if not rows else "use the cluster ID"
                raise NotFoundError(reason, field="cluster", value=ref, remedy=remedy)
            return (await _load_cluster_details(connection, exact or rows))[0]

    async def remove_cluster(self, cluster_id: str) -> None:
        await write_rows(self.database, delete(cluster).where(cluster.c.id == cluster_id))
        await reclaim_space(self.database)

    async def load_node_addresses(self) -> frozenset[str]:
        """Return the addresses of all nodes of all clusters."""
        return frozenset(await fetch_column(self.database, select(node.c.address)))

    async def list_zones(self, project_id: str) -> frozenset[str]:
        """Return the zones of all nodes in the project."""
        query = select(node.c.zone).distinct().join(cluster).where(cluster.c.project_id == project_id)
        return frozenset(await fetch_column(self.database, query))

    async def list_spare_nodes(self, cluster_id: str) -> tuple[Node, ...]:
        """Return the cluster's spare nodes according to the undo log.

        A listed node does not necessarily exist. Its entry is written before the node is created, and is closed only
        after the node has been deleted.
        """
        open_rows = (setting_change.c.cluster_id == cluster_id, setting_change.c.restored.is_(False))
        query = select(setting_change.c.ours).where(*open_rows, setting_change.c.kind == SPARE)
        return tuple(map(decode_spare_node, await fetch_column(self.database, query.order_by(setting_change.c.id))))

    async def list_leftover_settings(self, task_id: str) -> tuple[str, ...]:
        """Return the cluster settings that a task has not restored. Voting exclusions have an empty name."""
        query = select(setting_change.c.key).join(task, task.c.id == setting_change.c.task_id)
        query = query.where(
            setting_change.c.cluster_id == task.c.cluster_id,
            task.c.id == task_id,
            setting_change.c.restored.is_(False),
            setting_change.c.kind.in_(("value", "token", "limit", "voting")),
            ~IS_KEPT_FOR_CANARY,
        )
        return tuple(dict.fromkeys(await fetch_column(self.database, query.order_by(setting_change.c.id))))

    # Tasks

    async def add_task(self, new: Task) -> None:
        """Write the task, its plan, and 13 WAITING sub-steps per node. Raises BusyError while another task runs."""
        try:
            async with self.database.write() as connection:
                await insert_task(connection, new)
        except IntegrityError:
            raise make_task_conflict_error(new.cluster_id) from None

    async def list_tasks(
        self, cluster_id: str, kind: TaskKind | None = None, start: int = 1, limit: int = 10
    ) -> tuple[int, tuple[Task, ...]]:
        """Return the total number of matching tasks and one page of them, newest first. `start` is 1-based."""
        where = [task.c.cluster_id == cluster_id]
        if kind is not None:
            where.append(task.c.kind == str(kind))
        async with self.database.read() as connection:
            total = await connection.scalar(select(func.count()).select_from(task).where(*where))
            query = _TASKS.where(*where).order_by(task.c.sequence.desc()).offset(start - 1).limit(limit)
            rows = (await connection.execute(query)).all()
            return total or 0, await self._reader.load_tasks(connection, rows)

    async def load_task_revisions(
        self, project_id: str, cluster_id: str, kind: TaskKind, start: int, limit: int
    ) -> tuple[int, dict[str, int]] | None:
        """Return the cluster's task count and a mapping of task ID to revision for one page of tasks.

        The newest task comes first. A task has not changed as long as its revision stays the same. Returns None if the
        project has no such cluster.
        """
        values = {"project": project_id, "cluster": cluster_id, "kind": str(kind), "start": start, "limit": limit}
        tasks = await self.database.lookup(_PAGE, values)
        total = await self.database.lookup(_TOTAL, values)  # Count last, to include every listed task.
        return (total[0][0], dict(tasks)) if total else None

    async def load_tasks_by_id(self, ids: Sequence[str]) -> tuple[Task, ...]:
        """Load tasks in one transaction, in arbitrary order. Unknown IDs are ignored."""
        return await self._select_tasks(task.c.id.in_(ids)) if ids else ()

    async def load_latest_tasks(self, cluster_ids: Sequence[str], *, brief: bool = False) -> dict[str, Task]:
        """Load each cluster's latest task in one transaction, keyed by cluster ID.

        If `brief` is set, the sub-steps of successful tasks are omitted, because there would be too many to load for
        thousands of clusters.
        """
        if not cluster_ids:
            return {}
        newest = select(func.max(task.c.sequence)).where(task.c.cluster_id.in_(cluster_ids)).group_by(task.c.cluster_id)
        tasks = await self._select_tasks(task.c.sequence.in_(newest), brief=brief)
        return {loaded.cluster_id: loaded for loaded in tasks}

    async def list_recent_tasks(self, since: datetime) -> tuple[Task, ...]:
        """Return the tasks that are running or have ended since the given time."""
        return await self._select_tasks((task.c.status == str(TaskStatus.RUNNING)) | (task.c.ended_at >= since))

    async def list_running_tasks(self, cluster_id: str) -> tuple[Task, ...]:
        """Return the cluster's running tasks, of which there is at most one.

        The tasks are read from the database instead of the cache, because an executor acts on the result.
        """
        query = _TASKS.where(task.c.cluster_id == cluster_id, task.c.status == str(TaskStatus.RUNNING))
        async with self.database.read() as connection:
            return await load_tasks_uncached(connection, (await connection.execute(query)).all())

    async def _select_tasks(self, *where: ColumnElement[bool], brief: bool = False) -> tuple[Task, ...]:
        async with self.database.read() as connection:
            rows = (await connection.execute(_TASKS.where(*where))).all()
            return await self._reader.load_tasks(connection, rows, brief=brief)

    async def load_task(self, task_id: str, project_id: str | None = None) -> Task:
        """Load a task by ID. Raises the same NotFoundError whether it is missing or belongs to another project."""
        for loaded in await self._select_tasks(task.c.id == task_id, *build_project_filter(task, project_id)):
            return loaded
        raise NotFoundError(
            f"task {task_id!r} not found",
            field="task",
            value=task_id,
            remedy=advise("`shardlift task list CLUSTER` lists a cluster's tasks"),
        )

    async def request_retry(self, task_id: str, at: datetime | None = None, *, keeps_pause: bool = False) -> bool:
        """Set a FAILED task back to RUNNING at its failed sub-step. Return False if it is no longer FAILED.

        Raises RefusedError if a newer task has changed the cluster, because the retry could reinstall an old version.

        A node that failed before its shutdown restarts from sub-step 0. Its allocation filter was removed after the
        failure, so shards may have moved back to it.
        """
        try:
            async with self.database.write() as connection:
                await require_available_in_transaction(
                    connection, select(task.c.cluster_id).where(task.c.id == task_id).scalar_subquery()
                )
                result = await connection.execute(
                    update(task)
                    .where(task.c.id == task_id, task.c.status == str(TaskStatus.FAILED), task.c.aborting.is_(False))
                    .values(
                        status=str(TaskStatus.RUNNING),
                        ended_at=None,
                        fail_message=None,
                        paused=task.c.paused if keeps_pause else False,
                        at_rest=task.c.to_prepare.is_not(None),
                        hold_until=None,
                        waiting_for=None,
                        resumed_at=at,
                        execute_times=task.c.execute_times + 1,
                        revision=task.c.revision + 1,
                    )
                )
                if result.rowcount != 1:
                    return False
                if (newer := await connection.scalar(_SUPERSEDING_TASK, {"of_task": task_id})) is not None:
                    raise RefusedError(
                        f"task {task_id} cannot be retried: the newer task {newer} has changed the cluster since",
                        remedy="retry the newer task if it failed; otherwise start a new task",
                    )
                failed = select(step.c.node, step.c.order).where(
                    step.c.task_id == task_id, step.c.status == str(StepStatus.FAILED)
                )
                revision = select(task.c.revision).where(task.c.id == task_id).scalar_subquery()
                for row in (await connection.execute(failed)).all():
                    first = 0 if row.order <= SubStep.NODE_SHUTDOWN else row.order
                    await connection.execute(
                        update(step)
                        .where(
                            step.c.task_id == task_id, step.c.node == row.node, step.c.order.between(first, row.order)
                        )
                        .values(status=str(StepStatus.WAITING), end=None, progress={}, revision=revision)
                    )
                await connection.execute(_RESET_BATCH, {"of_task": task_id})
                return True
        except IntegrityError:
            busy = await self.load_cluster((await self.load_task(task_id)).cluster_id)
            raise make_task_conflict_error(busy.id, busy.running_task) from None

    async def find_superseding_task(self, task_id: str) -> str | None:
        """Return the ID of a newer task that prevents a retry of this one."""
        async with self.database.read() as connection:
            newer: str | None = await connection.scalar(_SUPERSEDING_TASK, {"of_task": task_id})
            return newer

    async def load_queue_positions(self, project_ids: Iterable[str], now: datetime) -> dict[str, int]:
        """Return each queued task's 1-based position within its project, by task ID.

        Tasks in progress occupy positions too, but are omitted from the result.
        """
        query = select(TASK_QUEUE.c.task_id, TASK_QUEUE.c.place).where(
            TASK_QUEUE.c.project_id.in_(project_ids), ~TASK_QUEUE.c.begun
        )
        return {row.task_id: row.place for row in await fetch_rows(self.database, query, build_queue_params(now))}


async def insert_project(connection: AsyncConnection, project_id: str, name: str, at: datetime) -> None:
    """Insert a project. Raises UsageError if the name is already in use."""
    existing = await connection.scalar(select(project.c.id).where(project.c.name == name))
    if existing is not None:
        raise UsageError(
            f"a project named {name!r} already exists", field="name", value=name, remedy="choose a different name"
        )
    await connection.execute(insert(project).values(id=project_id, name=name, created_at=at))


async def insert_task(connection: AsyncConnection, new: Task) -> None:
    """Insert a task with its plan and WAITING sub-steps. Raises IntegrityError if another task is running.

    Raises BusyError if the cluster is being created or deleted, or if the rebuild of a system index is unfinished.
    """
    await require_available_in_transaction(connection, new.cluster_id)
    if new.plan.undoes is None:
        await _require_no_pending_system_index_rebuild(connection, new.cluster_id)
    rows = [
        {
            "task_id": new.id,
            "position": index * len(SubStep) + sub,
            "node": name,
            "order": sub.value,
            "name": sub.title,
            "status": str(StepStatus.WAITING),
            "desc": sub.desc,
            "attempts": 0,
            "evidence": {},
            "progress": {},
        }
        for index, name in enumerate(new.total)
        for sub in SubStep
    ]
    values = to_row(task, new, plan=encode_plan(new.plan), policy=encode_policy(new.policy))
    await connection.execute(insert(task).values(values | {"waiting_for": encode_wait(new.between_nodes)}))
    await connection.execute(insert(step), rows)
    if new.kind is TaskKind.UPGRADING:  # the rule `canary_decided` has allowed it to repair a held canary
        await connection.execute(update(cluster).where(cluster.c.id == new.cluster_id).values(encode_held_canary(None)))


async def _load_cluster_details(connection: AsyncConnection, rows: Sequence[Row[Any]]) -> tuple[Cluster, ...]:
    ids = [row.id for row in rows]
    members: dict[str, list[Node]] = defaultdict(list)
    for row in await connection.execute(_NODES, {"clusters": ids}):
        members[row.cluster_id].append(decode_node(row))
    tasks = (await connection.execute(_RUNNING_AND_ROLLBACKS, {"clusters": ids})).all()
    busy = {row.cluster_id: row.kind for row in tasks if row.status == TaskStatus.RUNNING}
    clusters = {row.id: decode_cluster(row, members[row.id], busy.get(row.id)) for row in rows}
    running = [row for row in tasks if row.status == TaskStatus.RUNNING]
    for task_row, running_task in zip(running, await read_running_tasks(connection, running), strict=True):
        clusters[task_row.cluster_id] = replace(clusters[task_row.cluster_id], running_task=running_task)
    for cluster_id in sorted({row.cluster_id for row in tasks if row.kind == TaskKind.ROLLING_BACK}):
        clusters[cluster_id] = replace(
            clusters[cluster_id], abandoned=await read_abandoned_histories(connection, cluster_id)
        )
    return tuple(clusters.values())


async def save_connection_settings(database: Database, cluster_id: str, access: str) -> None:
    """Store the encrypted connection settings of an adopted cluster."""
    await write_rows(database, update(cluster).where(cluster.c.id == cluster_id).values(access=access))


async def _require_no_pending_system_index_rebuild(connection: AsyncConnection, cluster_id: str) -> None:
    name = await connection.scalar(select(saved_index.c.name).where(saved_index.c.cluster_id == cluster_id).limit(1))
    if name is not None:
        raise BusyError(
            f"the rebuild of the system index {name} is unfinished",
            field="cluster",
            value=cluster_id,
            remedy="wait for it to finish; if no process is running it, repeat the rebuild with --system-indices",
        )
