"""Projects, clusters and tasks: all reads, and the writes that need no cluster lease, such as a request to abort."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Row, ScalarSelect, Update, bindparam, delete, func, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError, NotFoundError, RefusedError, UsageError
from shardlift.model import Cluster, ClusterStatus, Node, Policy, StepStatus, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.task import NEW_IMAGE
from shardlift.store.abandoned_history import IS_ROLLBACK, read_histories
from shardlift.store.codec import (
    cluster_from,
    node_from,
    plan_to_json,
    policy_from,
    policy_to_json,
    spare_from,
    to_row,
    wait_to_text,
    with_text_of,
)
from shardlift.store.database import Database, fetch_column, fetch_rows, fetch_value, write_rows
from shardlift.store.history import give_space_back
from shardlift.store.tables import cluster, filter_project, job, node, project, setting_change, step, task
from shardlift.store.task_reader import TaskReader, whole
from shardlift.store.turns import ACTIVE_JOB, SPARE, TURNS, turn_time
from shardlift.text.remedy import advise

_TASKS, _NODES = with_text_of(task.c.plan), with_text_of(node.c.roles)
_KINDS = select(task.c.cluster_id, task.c.kind, task.c.status).where(
    task.c.cluster_id.in_(bindparam("clusters", expanding=True))
)
_RUNNING_AND_ROLLBACKS = _KINDS.where(task.c.status == str(TaskStatus.RUNNING)).union_all(_KINDS.where(IS_ROLLBACK))
# An upgrade changes the image, and a newer task of the same kind has done the same work.
_LATER = task.alias()
_NEWER = (
    select(_LATER.c.id)
    .join(task, task.c.cluster_id == _LATER.c.cluster_id)
    .where(
        task.c.id == bindparam("of_task"),
        _LATER.c.sequence > task.c.sequence,
        _LATER.c.kind.in_([task.c.kind, *map(str, NEW_IMAGE)]),
    )
    .limit(1)
)
# Nodes of the same batch as a failed node, if nobody has stopped them yet. Shardlift reverted their settings after the
# failure, so a retry begins again at their first sub-step.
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


# Each poll runs these, with SQLite in the thread of the event loop. So they must only look into indices.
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

    # projects

    async def add_project(self, project_id: str, name: str, at: datetime) -> None:
        async with self.database.write() as connection:
            await insert_project(connection, project_id, name, at)

    async def projects(self) -> tuple[tuple[str, str], ...]:
        """Return (id, name) of each project, oldest first."""
        rows = await fetch_rows(self.database, select(project.c.id, project.c.name).order_by(project.c.created_at))
        return tuple((row.id, row.name) for row in rows)

    # clusters

    async def add_cluster(self, new: Cluster, instead_of: Cluster | None = None) -> None:
        """Write a cluster and its nodes. Raises UsageError if the project already has a cluster of that name.

        `instead_of`: this one goes in the same step, with all that belongs to it. Raises BusyError as `require_idle`.
        """
        try:
            async with self.database.write() as connection:
                if instead_of is not None:
                    await _require_idle(connection, instead_of)
                    await connection.execute(delete(cluster).where(cluster.c.id == instead_of.id))
                await connection.execute(insert(cluster).values(to_row(cluster, new, version=str(new.version))))
                rows = [to_row(node, one, position=position) for position, one in enumerate(new.nodes)]
                await connection.execute(insert(node), rows)
        except IntegrityError as error:
            # SQLite names the columns, and PostgreSQL a constraint with their names.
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
        """Write a known cluster and its nodes anew. Raises BusyError while a task runs on it."""
        async with self.database.write() as connection:
            if await find_running_task(connection, new.id) is not None:
                raise busy(new.id)
            kept = {"traffic_hook", "snapshot_settings", "kept"}
            values = to_row(cluster, new, version=str(new.version))
            values = {name: value for name, value in values.items() if name not in kept}
            await connection.execute(update(cluster).where(cluster.c.id == new.id).values(values))
            await connection.execute(delete(node).where(node.c.cluster_id == new.id))
            rows = [to_row(node, one, position=position) for position, one in enumerate(new.nodes)]
            await connection.execute(insert(node), rows)

    async def is_leased(self, cluster_id: str, now: datetime) -> bool:
        """Return whether a process has the cluster lease, by the wall clock. Only a claim is sure."""
        query = select(cluster.c.lease_until).where(cluster.c.id == cluster_id)
        return (await fetch_value(self.database, query) or 0) > now.timestamp()

    async def clusters(
        self, project_id: str | None, start: int = 1, limit: int | None = None
    ) -> tuple[int, tuple[Cluster, ...]]:
        """Return the number of all, and those from the 1-based `start` on, newest first."""
        where = filter_project(cluster, project_id)
        async with self.database.read() as connection:
            total = await connection.scalar(select(func.count()).select_from(cluster).where(*where))
            query = select(cluster).where(*where).order_by(cluster.c.created_at.desc(), cluster.c.id)
            rows = (await connection.execute(query.offset(start - 1).limit(limit))).all()
            return total or 0, await _with_nodes(connection, rows)

    async def cluster(self, ref: str, project_id: str | None = None) -> Cluster:
        """Return the cluster by id, or by name if that is unique. Clusters of other projects count as missing."""
        where = [(cluster.c.id == ref.lower()) | (cluster.c.name == ref), *filter_project(cluster, project_id)]
        async with self.database.read() as connection:
            rows = (await connection.execute(select(cluster).where(*where).limit(2))).all()
            exact = [row for row in rows if row.id == ref.lower()]
            if len(exact or rows) != 1:
                why = f"cluster {ref!r} not found" if not rows else f"several clusters are named {ref!r}"
                remedy = advise("`shardlift cluster list` lists all clusters") if not rows else "use the cluster ID"
                raise NotFoundError(why, field="cluster", value=ref, remedy=remedy)
            return (await _with_nodes(connection, exact or rows))[0]

    async def remove_cluster(self, cluster_id: str) -> None:
        await write_rows(self.database, delete(cluster).where(cluster.c.id == cluster_id))
        await give_space_back(self.database)

    async def addresses(self) -> frozenset[str]:
        """Return the addresses of all nodes of all clusters."""
        return frozenset(await fetch_column(self.database, select(node.c.address)))

    async def zones(self, project_id: str) -> frozenset[str]:
        """Return the zones that nodes of the project's clusters are in."""
        query = select(node.c.zone).distinct().join(cluster).where(cluster.c.project_id == project_id)
        return frozenset(await fetch_column(self.database, query))

    async def spares(self, cluster_id: str) -> tuple[Node, ...]:
        """Return the spare nodes that exist, or may exist: a row is older than its node, and outlives it."""
        open_rows = (setting_change.c.cluster_id == cluster_id, setting_change.c.restored.is_(False))
        query = select(setting_change.c.ours).where(*open_rows, setting_change.c.kind == SPARE)
        return tuple(map(spare_from, await fetch_column(self.database, query.order_by(setting_change.c.id))))

    # tasks

    async def add_task(self, new: Task) -> None:
        """Write the task, its plan, and 13 WAITING sub-steps per node. Raises BusyError while another task runs."""
        try:
            async with self.database.write() as connection:
                await insert_task(connection, new)
        except IntegrityError:
            raise busy(new.cluster_id) from None

    async def tasks(
        self, cluster_id: str, kind: TaskKind | None = None, start: int = 1, limit: int = 10
    ) -> tuple[int, tuple[Task, ...]]:
        """Return the number of all, and those from the 1-based `start` on, newest first."""
        where = [task.c.cluster_id == cluster_id]
        if kind is not None:
            where.append(task.c.kind == str(kind))
        async with self.database.read() as connection:
            total = await connection.scalar(select(func.count()).select_from(task).where(*where))
            query = _TASKS.where(*where).order_by(task.c.sequence.desc()).offset(start - 1).limit(limit)
            rows = (await connection.execute(query)).all()
            return total or 0, await self._reader.of_rows(connection, rows)

    async def revisions(
        self, project_id: str, cluster_id: str, kind: TaskKind, start: int, limit: int
    ) -> tuple[int, dict[str, int]] | None:
        """Return the number of the cluster's tasks, and the revisions of one page of them by id, newest first.

        None if the project has no such cluster. The same revision is the same task, word for word.
        """
        values = {"project": project_id, "cluster": cluster_id, "kind": str(kind), "start": start, "limit": limit}
        tasks = await self.database.lookup(_PAGE, values)
        total = await self.database.lookup(_TOTAL, values)  # afterwards, so that it counts all of them
        return (total[0][0], dict(tasks)) if total else None

    async def known_tasks(self, ids: Sequence[str]) -> tuple[Task, ...]:
        """Return those of the tasks that exist, in no order, all as of one moment."""
        return await self._selected(task.c.id.in_(ids)) if ids else ()

    async def newest_tasks(self, cluster_ids: Sequence[str], *, brief: bool = False) -> dict[str, Task]:
        """Return the newest task of each cluster that has one, by the cluster's id, all as of one moment.

        `brief`: those that have succeeded come without their sub-steps, because thousands of clusters have many.
        """
        if not cluster_ids:
            return {}
        newest = select(func.max(task.c.sequence)).where(task.c.cluster_id.in_(cluster_ids)).group_by(task.c.cluster_id)
        found = await self._selected(task.c.sequence.in_(newest), brief=brief)
        return {one.cluster_id: one for one in found}

    async def recent_tasks(self, since: datetime) -> tuple[Task, ...]:
        """Return the tasks that run, or have ended since then."""
        return await self._selected((task.c.status == str(TaskStatus.RUNNING)) | (task.c.ended_at >= since))

    async def running_tasks(self, cluster_id: str) -> tuple[Task, ...]:
        """Return the running tasks. The schema allows at most one. An executor acts on it, so none is from memory."""
        query = _TASKS.where(task.c.cluster_id == cluster_id, task.c.status == str(TaskStatus.RUNNING))
        async with self.database.read() as connection:
            return await whole(connection, (await connection.execute(query)).all())

    async def _selected(self, *where: ColumnElement[bool], brief: bool = False) -> tuple[Task, ...]:
        async with self.database.read() as connection:
            rows = (await connection.execute(_TASKS.where(*where))).all()
            return await self._reader.of_rows(connection, rows, brief=brief)

    async def task(self, task_id: str, project_id: str | None = None) -> Task:
        """Return the task. Raises the same NotFoundError for a missing task and for one of another project."""
        for found in await self._selected(task.c.id == task_id, *filter_project(task, project_id)):
            return found
        raise NotFoundError(
            f"task {task_id!r} not found",
            field="task",
            value=task_id,
            remedy=advise("`shardlift task list CLUSTER` lists a cluster's tasks"),
        )

    async def request_retry(self, task_id: str) -> bool:
        """Set a FAILED task back to RUNNING, at its failed sub-step. Returns False if it is no longer FAILED.

        Raises RefusedError if a newer task has changed the cluster since: this one could bring back an old version.
        If a node failed before its shutdown, it begins again at sub-step 0. Shardlift removed its allocation filter
        after the failure, so shards may have returned to it.
        """
        try:
            async with self.database.write() as connection:
                await require_available_in(
                    connection, select(task.c.cluster_id).where(task.c.id == task_id).scalar_subquery()
                )
                done = await connection.execute(
                    update(task)
                    .where(task.c.id == task_id, task.c.status == str(TaskStatus.FAILED), task.c.aborting.is_(False))
                    .values(
                        status=str(TaskStatus.RUNNING),
                        ended_at=None,
                        fail_message=None,
                        # A retry also resumes a paused task.
                        paused=False,
                        at_rest=task.c.to_prepare.is_not(None),
                        hold_until=None,
                        waiting_for=None,
                        execute_times=task.c.execute_times + 1,
                        revision=task.c.revision + 1,
                    )
                )
                if done.rowcount != 1:
                    return False
                if (newer := await connection.scalar(_NEWER, {"of_task": task_id})) is not None:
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
            raise busy((await self.task(task_id)).cluster_id) from None

    async def request(self, task_id: str, *, paused: bool | None = None, approved: bool | None = None) -> None:
        """Pause or resume a RUNNING task, or approve its canary unless that is rejected. Does nothing after its end."""
        values: dict[str, object] = {} if approved is None else {"approved": approved}
        if paused is not None:
            # The old reason to wait may be wrong now. The executor checks the policy again when the task continues.
            values |= {"paused": paused, "hold_until": None, "waiting_for": None}
        await write_rows(
            self.database,
            update(task)
            .where(task.c.id == task_id, task.c.status == str(TaskStatus.RUNNING), task.c.aborting.is_(False))
            .where(*([task.c.rejected.is_(False)] if approved else []))
            .values(values | {"revision": task.c.revision + 1}),
        )

    async def places(self, project_ids: Iterable[str], now: datetime) -> dict[str, int]:
        """Return the place of each task that waits for its turn in these projects. 1 is the first of its project.

        Tasks that a process works on have places, too, but the result omits them.
        """
        query = select(TURNS.c.task_id, TURNS.c.place).where(TURNS.c.project_id.in_(project_ids), ~TURNS.c.begun)
        return {row.task_id: row.place for row in await fetch_rows(self.database, query, turn_time(now))}

    async def request_abort(self, task_id: str, status: TaskStatus, summary: str) -> bool:
        """Abort a task: a RUNNING one at the next safe point, a FAILED one at once, with this `status`.

        `summary` says how far the task got. It follows the reason of the failure. Returns False if the task has ended.
        It overtakes a rejection that has not begun.
        """
        async with self.database.write() as connection:
            done = await connection.execute(
                update(task)
                .where(
                    task.c.id == task_id,
                    task.c.status.in_((str(TaskStatus.RUNNING), str(TaskStatus.FAILED))),
                    task.c.aborting.is_(False),
                )
                .values(aborting=True, rejected=False, revision=task.c.revision + 1)
            )
            if done.rowcount != 1:
                return False
            await connection.execute(
                update(task)
                .where(task.c.id == task_id, task.c.status == str(TaskStatus.FAILED))
                .values(status=str(status), fail_message=func.coalesce(task.c.fail_message + "; ", "") + summary)
            )
            return True


async def insert_project(connection: AsyncConnection, project_id: str, name: str, at: datetime) -> None:
    """Write a project. Raises UsageError if there already is one of that name."""
    existing = await connection.scalar(select(project.c.id).where(project.c.name == name))
    if existing is not None:
        raise UsageError(
            f"a project named {name!r} already exists", field="name", value=name, remedy="choose a different name"
        )
    await connection.execute(insert(project).values(id=project_id, name=name, created_at=at))


async def insert_task(connection: AsyncConnection, new: Task) -> None:
    """Write the task, its plan and its WAITING sub-steps. Raises IntegrityError while another task runs.

    Raises BusyError while someone creates or deletes the cluster.
    """
    await require_available_in(connection, new.cluster_id)
    rows = [
        {
            "task_id": new.id,
            "position": at * len(SubStep) + sub,
            "node": name,
            "order": sub.value,
            "name": sub.title,
            "status": str(StepStatus.WAITING),
            "desc": sub.desc,
            "attempts": 0,
            "evidence": {},
            "progress": {},
        }
        for at, name in enumerate(new.total)
        for sub in SubStep
    ]
    values = to_row(task, new, plan=plan_to_json(new.plan), policy=policy_to_json(new.policy))
    await connection.execute(insert(task).values(values | {"waiting_for": wait_to_text(new.between_nodes)}))
    await connection.execute(insert(step), rows)


def busy(cluster_id: str) -> BusyError:
    """Return the error for a cluster that already has a RUNNING task."""
    return BusyError(
        "another task is running on this cluster",
        field="cluster",
        value=cluster_id,
        remedy=advise("wait for the task or abort it; `shardlift task list {}` shows it", cluster_id),
    )


async def _with_nodes(connection: AsyncConnection, rows: Sequence[Row[Any]]) -> tuple[Cluster, ...]:
    ids = [row.id for row in rows]
    members: dict[str, list[Node]] = defaultdict(list)
    for row in await connection.execute(_NODES.where(node.c.cluster_id.in_(ids)).order_by(node.c.position)):
        members[row.cluster_id].append(node_from(row))
    tasks = (await connection.execute(_RUNNING_AND_ROLLBACKS, {"clusters": ids})).all()
    busy = {row.cluster_id: row.kind for row in tasks if row.status == TaskStatus.RUNNING}
    found = {row.id: cluster_from(row, members[row.id], busy.get(row.id)) for row in rows}
    for one in sorted({row.cluster_id for row in tasks if row.kind == TaskKind.ROLLING_BACK}):
        found[one] = replace(found[one], abandoned=await read_histories(connection, one))
    return tuple(found.values())


_REMOVING = "it is being deleted"


async def set_access(database: Database, cluster_id: str, access: str) -> None:
    """Store how to reach an adopted cluster."""
    await write_rows(database, update(cluster).where(cluster.c.id == cluster_id).values(access=access))


async def set_created(database: Database, cluster_id: str, at: datetime) -> None:
    """Make the cluster available."""
    await write_rows(database, _build_status_update(cluster_id, ClusterStatus.AVAILABLE, None, at))


async def require_idle(database: Database, found: Cluster) -> None:
    """Raise BusyError while a task or an upgrade path runs on the cluster."""
    async with database.read() as connection:
        await _require_idle(connection, found)


async def begin_removal(database: Database, found: Cluster, at: datetime) -> None:
    """Mark the cluster, so that no task can begin on it any more. Raises BusyError as `require_idle`.

    The caller holds the cluster's lease.
    """
    async with database.write() as connection:
        await _require_idle(connection, found)
        await connection.execute(_build_status_update(found.id, ClusterStatus.UNAVAILABLE, _REMOVING, at))


def require_available(name: str, status: ClusterStatus) -> None:
    """Raise BusyError for a cluster that someone creates or deletes."""
    if status is ClusterStatus.AVAILABLE:
        return
    creating = status is ClusterStatus.CREATING
    raise BusyError(
        f"cluster {name} {'is still being created' if creating else 'is being deleted'}",
        field="cluster",
        value=name,
        remedy=advise("`shardlift cluster show {}` shows how to {} it", name, "complete" if creating else "delete"),
    )


def require_free(cluster: Cluster) -> None:
    """Raise BusyError unless the cluster is available and no task runs on it."""
    require_available(cluster.name, cluster.status)
    if cluster.busy_with is not None:
        raise BusyError(
            f"cluster {cluster.name} is busy: {cluster.busy_with}",
            field="cluster",
            value=cluster.id,
            remedy=advise("wait for its task or abort it; `shardlift task list {}` shows it", cluster.name),
        )


async def require_available_in(connection: AsyncConnection, cluster_id: str | ScalarSelect[str]) -> None:
    """Raise BusyError unless a task may start. Call this in the transaction that writes the task."""
    row = (await connection.execute(select(cluster.c.name, cluster.c.status).where(cluster.c.id == cluster_id))).first()
    if row is not None:
        require_available(row.name, ClusterStatus(row.status))


async def find_running_task(connection: AsyncConnection, cluster_id: str) -> str | None:
    """Return the ID of the cluster's running task, if there is one."""
    running = select(task.c.id).where(task.c.cluster_id == cluster_id, task.c.status == str(TaskStatus.RUNNING))
    return await connection.scalar(running)


async def _require_idle(connection: AsyncConnection, found: Cluster) -> None:
    task_id = await find_running_task(connection, found.id)
    if task_id is not None:
        raise BusyError(
            f"cluster {found.name} is busy: task {task_id} is running",
            field="cluster",
            value=found.name,
            remedy=advise("wait for the task to finish, or run `shardlift task abort {} --watch`", task_id),
        )
    kinds = set(await connection.scalars(select(job.c.kind).where(job.c.cluster_id == found.id, ACTIVE_JOB)))
    if JobKind.UPGRADE in kinds:
        raise BusyError(
            f"cluster {found.name} is busy: an upgrade path is running",
            field="cluster",
            value=found.name,
            remedy=advise("wait for it to finish, or run `shardlift route abort {}`", found.name),
        )


def _build_status_update(cluster_id: str, status: ClusterStatus, reason: str | None, at: datetime) -> Update:
    values = {"status": str(status), "failed_reason": reason, "updated_at": at}
    return update(cluster).where(cluster.c.id == cluster_id).values(values)


async def set_policy(database: Database, task_id: str, change: Callable[[Policy], Policy], *, approved: bool) -> bool:
    """Replace the task's policy by the result of `change`. `approved`: also approve its canary.

    Two changes at once do not overwrite each other. Returns False if the task has ended (except as FAILED), or if
    someone has aborted it or rejected its canary.
    """
    unfinished = (
        task.c.id == task_id,
        task.c.status.in_((str(TaskStatus.RUNNING), str(TaskStatus.FAILED))),
        task.c.aborting.is_(False),
        task.c.rejected.is_(False),
    )
    async with database.write() as connection:
        row = (
            await connection.execute(select(task.c.policy, task.c.paused).where(*unfinished).with_for_update())
        ).one_or_none()
        if row is None:
            return False
        values: dict[str, object] = {"policy": policy_to_json(change(policy_from(row.policy)))}
        if approved:
            values["approved"] = True
        if not row.paused:
            # The old reason to wait may be wrong now. The executor checks the new policy.
            values |= {"hold_until": None, "waiting_for": None}
        await connection.execute(update(task).where(*unfinished).values(values | {"revision": task.c.revision + 1}))
        return True
