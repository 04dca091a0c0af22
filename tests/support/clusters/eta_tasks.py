"""Sample tasks with known sub-step durations, for ETA tests."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from shardlift.model import StepRow, StepStatus, SubStep, Task, TaskStatus
from shardlift.planning.estimates.eta import compute_eta
from tests.support.clusters.samples import START, make_cluster, make_image, make_task

NODES, ORDERS = 4, len(SubStep)
IMAGE = make_image("3.4.0")
TASK = make_task(make_cluster("p", IMAGE, nodes=NODES), IMAGE)
MINUTES = (60.0,) * NODES * ORDERS
NODE_S = 60.0 * ORDERS


def make_task_at_step(
    done: int, took_s: Sequence[float] = MINUTES, tries: Sequence[int] = (1,) * NODES * ORDERS
) -> Task:
    """Return a task that has completed its first `done` sub-steps and has just started the next one.

    `took_s` and `tries` give the duration in seconds and the number of attempts of each sub-step.
    """
    rows, at = [], START
    for position, row in enumerate(TASK.steps):
        if position > done:
            rows.append(replace(row, status=StepStatus.WAITING, begin=None, end=None))
            continue
        end = at + timedelta(seconds=took_s[position])
        ended = {"status": StepStatus.SUCCESS, "end": end} if position < done else {"status": StepStatus.RUNNING}
        rows.append(replace(row, begin=at, attempts=tries[position], **ended))
        at = end if position < done else at
    return replace(TASK, steps=tuple(rows))


def replace_step(task: Task, position: int, **changes: object) -> Task:
    """Return a copy of the task with the given changes applied to one sub-step."""
    rows = list(task.steps)
    rows[position] = replace(rows[position], **changes)  # type: ignore[arg-type]
    return replace(task, steps=tuple(rows))


def make_task_with_evacuations(done: int, evidence: dict[str, int], **plan: object) -> Task:
    """Return a task that has completed `done` one-minute sub-steps, with `evidence` on each finished evacuation."""
    task = make_task_at_step(done)
    for position in range(0, done, ORDERS):
        task = replace_step(task, position, evidence=evidence)
    return replace(task, plan=replace(task.plan, **plan))  # type: ignore[arg-type]


def get_last_update_time(task: Task) -> datetime:
    """Return the latest timestamp in the task's journal."""
    return max((row.end or row.begin for row in task.steps if row.begin), default=START)


def compute_eta_s(task: Task, spent_s: float = 0) -> float:
    """Return the ETA in seconds, as of `spent_s` seconds after the task's last journal entry."""
    estimate = compute_eta(task, get_last_update_time(task) + timedelta(seconds=spent_s))
    assert estimate is not None
    return estimate.left_s


def compute_eta_error(task: Task, at: datetime) -> float:
    """Return the error of a finished task's ETA at the given time, as a fraction of the actual time remaining."""
    assert task.ended_at is not None
    estimate = compute_eta(rewind_task(task, at), at)
    assert estimate is not None
    actual_s = (task.ended_at - at).total_seconds()
    return abs(estimate.left_s - actual_s) / actual_s


def rewind_task(task: Task, at: datetime) -> Task:
    """Return the state that a finished task had at the given time."""

    def rewind_step(row: StepRow) -> StepRow:
        if row.end is not None and row.end <= at:
            return row
        running = row.begin is not None and row.begin < at
        status = StepStatus.RUNNING if running else StepStatus.WAITING
        return replace(row, status=status, begin=row.begin if running else None, end=None)

    return replace(task, status=TaskStatus.RUNNING, ended_at=None, steps=tuple(rewind_step(row) for row in task.steps))


def get_quarter_time(task: Task) -> datetime:
    """Return the time at which a quarter of the task's duration had elapsed."""
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    assert task.ended_at is not None
    return task.created_at + (task.ended_at - task.created_at) / 4
