"""Tasks whose sub-steps took known times, for tests of the ETA."""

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
    """Return the task after its first `done` sub-steps. The next one has just begun.

    `took_s` and `tries`: the seconds and the attempts of each sub-step.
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
    """Return the task with a changed row of a sub-step."""
    rows = list(task.steps)
    rows[place] = replace(rows[place], **changes)  # type: ignore[arg-type]
    return replace(task, steps=tuple(rows))


def evacuated(done: int, evidence: dict[str, int], **plan: object) -> Task:
    """Return the task after `done` sub-steps of a minute each. Each finished evacuation has this evidence."""
    task = task_after(done)
    for place in range(0, done, ORDERS):
        task = with_row(task, place, evidence=evidence)
    return replace(task, plan=replace(task.plan, **plan))  # type: ignore[arg-type]


def now_of(task: Task) -> datetime:
    """Return the moment of the task's last entry."""
    return max((row.end or row.begin for row in task.steps if row.begin), default=START)


def eta_s(task: Task, spent_s: float = 0) -> float:
    """Return the ETA in seconds, `spent_s` after the task's last entry."""
    found = eta(task, now_of(task) + timedelta(seconds=spent_s))
    assert found is not None
    return found.left_s


def error_at(task: Task, at: datetime) -> float:
    """Return how wrong the ETA was at that moment of a finished task, as a share of the true time."""
    assert task.ended_at is not None
    found = eta(task_at(task, at), at)
    assert found is not None
    truth_s = (task.ended_at - at).total_seconds()
    return abs(found.left_s - truth_s) / truth_s


def task_at(task: Task, at: datetime) -> Task:
    """Return a finished task as a reader saw it at that moment."""

    def before(row: StepRow) -> StepRow:
        if row.end is not None and row.end <= at:
            return row
        running = row.begin is not None and row.begin < at
        status = StepStatus.RUNNING if running else StepStatus.WAITING
        return replace(row, status=status, begin=row.begin if running else None, end=None)

    return replace(task, status=TaskStatus.RUNNING, ended_at=None, steps=tuple(before(row) for row in task.steps))


def quarter(task: Task) -> datetime:
    """Return the moment at which a quarter of the task's time had passed."""
    assert task.status is TaskStatus.SUCCESS, task.fail_message
    assert task.ended_at is not None
    return task.created_at + (task.ended_at - task.created_at) / 4
