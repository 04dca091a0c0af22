"""Checks and changes of a cluster's status, which keep conflicting requests apart."""

from datetime import datetime

from sqlalchemy import ScalarSelect, Update, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import BusyError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ClusterStatus
from shardlift.model.job import JobKind
from shardlift.model.running_task import RunningTask
from shardlift.store.database import Database, write_rows
from shardlift.store.running_tasks import find_running_task
from shardlift.store.scheduling import ACTIVE_JOB
from shardlift.store.tables import (
    cluster,
    job,
)

_REMOVING = "it is being deleted"


def advise_running_task(running: RunningTask | None, cluster_ref: str) -> str:
    """Return the remedy for a request that conflicts with a task. `running` is None if its state is unknown.

    A rejection depends on the state of the nodes, so only the status offers it.
    """
    if running is None:
        return advise("`shardlift status {}` shows its progress, and whether it is waiting for approval", cluster_ref)
    if running.is_ending:
        return advise("wait for the task to end; `shardlift task watch {}` follows it", running.id)
    if running.is_paused:
        then = ", and then approve or reject its canary" if running.has_waiting_canary else ""
        return advise("the task is paused: resume it with `shardlift task resume {}`{}", running.id, then)
    if running.has_waiting_canary:
        return advise(
            "the task's canary is waiting for approval: `shardlift status {}` shows its health and whether you can "
            "reject it, and `shardlift task approve {}` approves it",
            cluster_ref,
            running.id,
        )
    return advise("wait for the task or abort it; `shardlift task list {}` shows it", cluster_ref)


def make_task_conflict_error(cluster_id: str, running: RunningTask | None = None) -> BusyError:
    """Return the error for a cluster that already has a RUNNING task."""
    return BusyError(
        "another task is running on this cluster",
        field="cluster",
        value=cluster_id,
        remedy=advise_running_task(running, cluster_id),
    )


async def mark_cluster_available(database: Database, cluster_id: str, at: datetime) -> None:
    await write_rows(database, _build_status_update(cluster_id, ClusterStatus.AVAILABLE, None, at))


async def require_idle(database: Database, target: Cluster) -> None:
    """Raise BusyError while a task or an upgrade path runs on the cluster."""
    async with database.read() as connection:
        await require_idle_in_transaction(connection, target)


async def start_cluster_removal(database: Database, target: Cluster, at: datetime) -> None:
    """Mark a cluster as being deleted, so that no task can start. Raises BusyError if it is not idle.

    The caller must hold the cluster lease.
    """
    async with database.write() as connection:
        await require_idle_in_transaction(connection, target)
        await connection.execute(_build_status_update(target.id, ClusterStatus.UNAVAILABLE, _REMOVING, at))


def require_available(name: str, status: ClusterStatus) -> None:
    """Raise BusyError if the cluster is being created or deleted."""
    if status is ClusterStatus.AVAILABLE:
        return
    creating = status is ClusterStatus.CREATING
    raise BusyError(
        f"cluster {name} {'is still being created' if creating else 'is being deleted'}",
        field="cluster",
        value=name,
        remedy=advise("`shardlift cluster show {}` shows how to {} it", name, "complete" if creating else "delete"),
    )


def require_not_busy(cluster: Cluster) -> None:
    """Raise BusyError unless the cluster is available and no task runs on it."""
    require_available(cluster.name, cluster.status)
    if cluster.busy_with is not None:
        raise BusyError(
            f"cluster {cluster.name} is busy: {cluster.busy_with}",
            field="cluster",
            value=cluster.id,
            remedy=advise_running_task(cluster.running_task, cluster.name),
        )


async def require_available_in_transaction(connection: AsyncConnection, cluster_id: str | ScalarSelect[str]) -> None:
    """Raise BusyError if the cluster is being created or deleted. Call this in the transaction that adds a task."""
    row = (await connection.execute(select(cluster.c.name, cluster.c.status).where(cluster.c.id == cluster_id))).first()
    if row is not None:
        require_available(row.name, ClusterStatus(row.status))


async def require_idle_in_transaction(connection: AsyncConnection, target: Cluster) -> None:
    if (running := await find_running_task(connection, target.id)) is not None:
        raise BusyError(
            f"cluster {target.name} is busy: task {running.id} is running",
            field="cluster",
            value=target.name,
            remedy=advise_running_task(running, target.name),
        )
    kinds = set(await connection.scalars(select(job.c.kind).where(job.c.cluster_id == target.id, ACTIVE_JOB)))
    if JobKind.UPGRADE in kinds:
        raise BusyError(
            f"cluster {target.name} is busy: an upgrade is pending",
            field="cluster",
            value=target.name,
            remedy=advise("wait for it to finish, or run `shardlift task abort {}`", target.name),
        )


def _build_status_update(cluster_id: str, status: ClusterStatus, reason: str | None, at: datetime) -> Update:
    values = {"status": str(status), "failed_reason": reason, "updated_at": at}
    return update(cluster).where(cluster.c.id == cluster_id).values(values)
