"""Sample tasks with known sub-step durations, for ETA tests."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from shardlift.model import StepRow, StepStatus, SubStep, Task, TaskStatus
from shardlift.planning.estimates.eta import eta
from tests.support.clusters.samples import START, make_cluster, make_image, make_task

NODES, ORDERS = 4, len(SubStep)
IMAGE = make_image("3.4.0")
TASK = make_task(make_cluster("p", IMAGE, nodes=NODES), IMAGE)
MINUTES = (60.0,) * NODES * ORDERS
NODE_S = 60.0 * ORDERS


def task_after(done: int, took_s: Sequence[float] = MINUTES, tries: Sequence[int] = (1,) * NODES * ORDERS) -> Task:
    """Return a task that has completed its first `done` sub-steps and has just started the next one.

    `took_s` and `tries` give the duration in seconds and the number of attempts of each sub-step.
    """
    rows, at = [], START
    for place, row in enumerate(TASK.steps):
        if place > done:
            rows.append(replace(row, status=StepStatus.WAITING, begin=None, end=None))
            continue
        end = at + timedelta(seconds=took_s[place])
        ended = {"status": StepStatus.SUCCESS, "end": end} if place < done else {"status": StepStatus.RUNNING}
        rows.append(replace(row, begin=at, attempts=tries[place], **ended))
        at = end if place < done else at
    return replace(TASK, steps=tuple(rows))


def with_row(task: Task, place: int, **changes: object) -> Task:
    """Return a copy of the task with the given changes applied to one sub-step."""
    rows = list(task.steps)
    rows[place] = replace(rows[place], **changes)  # type: ignore[arg-type]
    return replace(task, steps=tuple(rows))


def evacuated(done: int, evidence: dict[str, int], **plan: object) -> Task:
    """Return a task that has completed `done` one-minute sub-steps, with `evidence` on each finished evacuation."""
    task = task_after(done)
    for place in range(0, done, ORDERS):
        task = with_row(task, place, evidence=evidence)
    return replace(task, plan=replace(task.plan, **plan))  # type: ignore[arg-type]


def now_of(task: Task) -> datetime:
    """Return the latest timestamp in the task's journal."""
    return max((row.end or row.begin for row in task.steps if row.begin), default=START)


def eta_s(task: Task, spent_s: float = 0) -> float:
    """Return the ETA in seconds, as of `spent_s` seconds after the task's last journal entry."""
    found = eta(task, now_of(task) + timedelta(seconds=spent_s))
    assert found is not None
    return found.left_s


def error_at(task: Task, at: datetime) -> float:
    """Return the error of a finished task's ETA at the given time, as a fraction of the actual time remaining."""
    assert task.ended_at is not None
    found = eta(task_at(task, at), at)
    assert found is not None
    truth_s = (task.ended_at - at).total_seconds()
    return abs(found.left_s - truth_s) / truth_s


def task_at(task: Task, at: datetime) -> Task:
    """Return the state that a finished task had at the given time."""

    def before(row: StepRow) -> StepRow:
        if row.end is not None and row.end <= at:
            return row
        running = row.begin is not None and row.begin < at
        status = StepStatus.RUNNING if running else StepStatus.WAITING
        return replace(row, status=status, begin=row.begin if running else None, end=None)

    return replace(task, status=TaskStatus.RUNNING, ended_at=None, steps=tuple(before(row) for row in task.steps))


def quarter(task: Task) -> datetime:
    """Return the time at which a quarter of the task's duration had elapsed."""
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    assert task.ended_at is not None
    return task.created_at + (task.ended_at - task.created_at) / 4
