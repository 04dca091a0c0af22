"""Calculation of a full-cluster restart's downtime from the task's journal."""

from datetime import datetime

from shardlift.model.sub_step import SERVING, STOPPING, SubStep
from shardlift.model.task import StepRow, StepStatus, Task, TaskStatus


def find_downtime_start(task: Task) -> datetime | None:
    """Return the time at which a full-cluster restart began stopping nodes.

    Returns None if it has not begun to stop them, or if the task is not a full-cluster restart.
    """
    rows = task.steps if task.plan.downtime else ()
    return min(
        (_get_shutdown_start(task, row, row.begin) for row in rows if row.begin and _has_started_shutdown(task, row)),
        default=None,
    )


def find_downtime_end(task: Task) -> datetime | None:
    """Return the time at which the cluster became available again, or None if the downtime has not ended."""
    rows = (row for row in task.steps if row.order == SubStep.CLUSTER_REJOIN) if task.plan.downtime else ()
    return min((row.end for row in rows if row.status is StepStatus.SUCCESS and row.end is not None), default=None)


def measure_downtime_s(task: Task, undone: Task | None = None) -> float | None:
    """Return the duration of the downtime in seconds, or None if it has not ended.

    If the task is an automatic rollback, `undone` is the failed upgrade, and its downtime is included.
    """
    start = find_downtime_start(task)
    end = find_downtime_end(task)
    if task.plan.automatic:
        start = (find_downtime_start(undone) if undone else None) or task.created_at
    return None if start is None or end is None else (end - start).total_seconds()


def is_in_downtime(task: Task | None) -> bool:
    """Return whether a running task has intentionally stopped the cluster.

    Callers use this to avoid wasting time on requests to a stopped cluster. During an automatic rollback, the cluster
    is considered stopped from the beginning, because the failed upgrade has already stopped all nodes.
    """
    if task is None or task.status is not TaskStatus.RUNNING or not task.plan.downtime:
        return False
    if any(row.status is StepStatus.RUNNING and SERVING in row.progress for row in task.steps):
        return False
    return (task.plan.automatic or find_downtime_start(task) is not None) and find_downtime_end(task) is None


def has_left_cluster_down(task: Task) -> bool:
    """Return whether the task ended during its downtime without restarting the nodes."""
    rows = task.steps if task.plan.downtime and task.status is not TaskStatus.RUNNING else ()
    stopped = any(row.order == SubStep.NODE_SHUTDOWN and row.status is StepStatus.SUCCESS for row in rows)
    return stopped and find_downtime_end(task) is None


def _get_shutdown_start(task: Task, stop: StepRow, begin: datetime) -> datetime:
    """Return the start time of the latest attempt to shut down a node.

    The journal keeps only the start time of a sub-step's first attempt. However, a retry also repeats the configuration
    backup that precedes the shutdown, so the end time of that backup is used if it is later.
    """
    return max(begin, task.get_node_steps(stop.node)[SubStep.CONFIGURATION_BACKUP].end or begin)


def _has_started_shutdown(task: Task, row: StepRow) -> bool:
    if row.order != SubStep.NODE_SHUTDOWN or row.status is StepStatus.WAITING:
        return False
    return row.status is StepStatus.SUCCESS or STOPPING in row.progress or not task.policy.by_hand
