"""Scheduling queries that find runnable tasks, due jobs, unfinished restores, and changes to revert."""

from collections.abc import Collection
from datetime import datetime
from typing import Any

from sqlalchemy import Boolean, Float, Integer, Select, Subquery, bindparam, case, func, or_, select

from shardlift.model import EXCLUDE_NAME
from shardlift.store.tables import UtcTime, cluster, job, restore_record, setting_change, step, task

# The undo log entry kind for a spare node. The entry holds the node's name, and the whole node as JSON.
SPARE = "spare"
HOSTS = "hosts"
KEPT_FOR_RETRY = (SPARE, HOSTS)
"""The kinds of changes that are retained while a failed task can be retried: spare nodes and files on hosts."""
ROLLBACK_DATA = "kept"
"""The undo log entry kind for rollback data on hosts, which is retained while `Cluster.kept` is set."""

_HOLDER = cluster.alias()
_IS_EXCLUSION = (setting_change.c.kind == "traffic") | (setting_change.c.key == EXCLUDE_NAME)
IS_KEPT_FOR_CANARY = (
    task.c.kind.in_(("UPGRADING", "REJECTING"))
    & select(_HOLDER.c.id)
    .where(
        _HOLDER.c.id == task.c.cluster_id,
        (_IS_EXCLUSION & (setting_change.c.ours == _HOLDER.c.canary_node))
        | ((setting_change.c.kind == HOSTS) & _HOLDER.c.canary_old_image_id.is_not(None)),
    )
    .correlate(task, setting_change)
    .exists()
)
"""Matches the undo log entries that keep shards and clients off a `HeldCanary`, and the files for its rejection."""

LEASE_COLUMNS = (cluster.c.id, cluster.c.lease_owner, cluster.c.lease_until, cluster.c.epoch)


_NOW = bindparam("now", type_=UtcTime)
_NOW_S = bindparam("now_s", type_=Float)

HAS_DUE_RESTORE = (
    select(restore_record.c.id)
    .where(restore_record.c.cluster_id == cluster.c.id, restore_record.c.due_at <= _NOW)
    .exists()
)
"""Matches the clusters with a restore that the next holder of the lease must complete."""


def build_queue_params(now: datetime) -> dict[str, object]:
    """Return the bind parameters for statements that use `TASK_QUEUE`."""
    return {"now": now, "now_s": now.timestamp()}


def _build_task_queue() -> Subquery[Any]:
    """Build the subquery that ranks runnable tasks.

    Its columns are `task_id`, `cluster_id`, `project_id`, `begun` and `place`. `place` is the queue position, which
    starts at 1 for each project and site. Tasks in progress come first, so that no node is left half upgraded, followed
    by the oldest tasks. Tasks that are paused or waiting for a maintenance window are excluded.
    """
    started = or_(task.c.aborting, task.c.at_rest.is_(False), cluster.c.lease_until >= _NOW_S)
    order = (case((started, 0), else_=1), task.c.sequence)
    return (
        select(
            task.c.id.label("task_id"),
            task.c.cluster_id,
            task.c.project_id,
            started.label("begun"),
            func.row_number().over(partition_by=(task.c.project_id, cluster.c.site), order_by=order).label("place"),
        )
        .join(cluster, cluster.c.id == task.c.cluster_id)
        .where(
            task.c.status == "RUNNING",
            or_(
                task.c.aborting,
                task.c.at_rest.is_(False),
                task.c.paused.is_(False) & or_(task.c.hold_until.is_(None), task.c.hold_until <= _NOW),
            ),
        )
    ).subquery()


# Built once, because runners and readers of tasks use it often.
TASK_QUEUE = _build_task_queue()


ACTIVE_JOB = (job.c.status == "RUNNING") & ~job.c.aborting


def build_due_job_params(now: datetime, kinds: Collection[str] | None, worker: str) -> dict[str, object]:
    """Return the bind parameters for statements that use `DUE_JOBS`. If `kinds` is None, no job is due."""
    return {"now": now, "kinds": list(kinds or ()), "any_job": kinds is not None, "worker": worker}


def _select_due_jobs() -> Select[*tuple[Any, ...]]:
    """Build the query for the cluster ID of each job that can make progress now.

    - Index rebuilds and their cleanup take priority over a task that has not started.
    - An upgrade path is not due while a task is running, while its own failed task awaits a retry, while the preceding
      job is running, or before its `look_at` time.
    - A job that has come to rest has no index in progress. It has no priority, and is not due while it is paused.
    - A comparison is offered first to the process named in `worker`, because that process has the queries in memory.
    """
    other = task.alias()
    hop = task.alias()
    before = job.alias()
    runs = select(other.c.id).where(other.c.cluster_id == job.c.cluster_id, other.c.status == "RUNNING")
    failed = select(hop.c.id).where(hop.c.id == job.c.task_id, hop.c.status == "FAILED", ~hop.c.aborting)
    queued = select(before.c.id).where(before.c.id == job.c.after, before.c.status == "RUNNING", ~before.c.aborting)
    of_kind = job.c.kind.in_(bindparam("kinds", expanding=True))
    is_rebuilding = of_kind & (job.c.kind == "REINDEX") & ~job.c.at_rest
    for_indices = (job.c.aborting & bindparam("any_job", type_=Boolean)) | is_rebuilding
    in_time = job.c.look_at.is_(None) | (job.c.look_at <= _NOW) | (job.c.worker == bindparam("worker"))
    free = in_time & ~runs.exists() & ~failed.exists() & ~queued.exists() & ~(job.c.paused & job.c.at_rest)
    first = for_indices & ~runs.where(~other.c.at_rest).exists()
    return select(job.c.cluster_id).where(job.c.status == "RUNNING", first | (of_kind & free))


DUE_JOBS = _select_due_jobs()


def _select_clusters_with_work() -> Select[*tuple[Any, ...]]:
    unfinished = select(task.c.id).where(task.c.cluster_id == cluster.c.id, task.c.status == "RUNNING").exists()
    unrestored = (
        select(setting_change.c.id)
        .join(task, task.c.id == setting_change.c.task_id)
        .where(setting_change.c.cluster_id == cluster.c.id, setting_change.c.restored.is_(False))
        # Changes retained for a retry must also be reverted once the failed task is aborted.
        .where(or_(setting_change.c.kind.not_in(KEPT_FOR_RETRY), task.c.status != "FAILED", task.c.aborting))
        .where(or_(setting_change.c.kind != ROLLBACK_DATA, cluster.c.kept.is_(None)))
        .where(~IS_KEPT_FOR_CANARY)
        .exists()
    )
    started = select(step.c.task_id).where(step.c.task_id == task.c.id, step.c.begin.is_not(None))
    # A rollback or a rejection belongs to its upgrade, which has started.
    is_new = task.c.kind.not_in(("ROLLING_BACK", "REJECTING")) & ~started.correlate(task).exists()
    unstarted = select(task.c.id).where(task.c.id == TASK_QUEUE.c.task_id, is_new).exists()
    within_limit = TASK_QUEUE.c.place <= bindparam("project_max", type_=Integer)
    due = cluster.c.id.in_(DUE_JOBS)
    return (
        select(*LEASE_COLUMNS, TASK_QUEUE.c.begun, due.label("job_due"), unstarted.label("unstarted"))
        .join(TASK_QUEUE, TASK_QUEUE.c.cluster_id == cluster.c.id, isouter=True)
        .where(or_(within_limit, TASK_QUEUE.c.begun, ~unfinished & unrestored, due, HAS_DUE_RESTORE))
        .order_by(TASK_QUEUE.c.place.nulls_first(), cluster.c.id)
        .limit(1000)
    )


# Built once, because runners use it after every change.
CLUSTERS_WITH_WORK = _select_clusters_with_work()
