"""The number of bytes that a task has moved and has left to move, including evacuations in progress."""

from collections.abc import Iterator
from datetime import datetime

from shardlift.model import StepRow, StepStatus, SubStep, Task


def count_bytes_moved(task: Task) -> int:
    """Return the number of bytes that the task has moved so far.

    This also reads the progress of each evacuation, because `task.bytes_moved` is updated only periodically.
    """
    return max(task.bytes_moved, sum(moved for _, moved, _ in iter_evacuation_progress(task)))


def count_bytes_remaining(task: Task) -> int:
    """Return the bytes that remain to be evacuated, as estimated by the dry run."""
    return sum(bytes_left for _, _, bytes_left in iter_evacuation_progress(task))


def iter_evacuation_progress(task: Task) -> Iterator[tuple[StepRow, int, int]]:
    """Yield each node's data migration sub-step, with the bytes moved and the bytes remaining."""
    for node in task.plan.nodes:
        planned = 0 if node.leaving is None else node.leaving.size_bytes
        for row in task.get_node_steps(node.name)[SubStep.DATA_MIGRATION :][:1]:
            moved = row.evidence.get("bytes_moved")
            bytes_left = row.progress.get("bytes_left")
            if row.status is StepStatus.SUCCESS:
                yield row, moved if isinstance(moved, int) else 0, 0
            elif row.status is StepStatus.RUNNING and isinstance(bytes_left, int):
                yield row, max(planned - bytes_left, 0), bytes_left
            else:
                yield row, 0, planned


def estimate_transfer_rate(task: Task, now: datetime) -> float | None:
    """Return the average evacuation speed in bytes per second.

    Until the first copy has moved, return the recovery rate limit, or None if that is unknown too.
    """
    moved = 0
    spent_s = 0.0
    limit = None
    for row, gone, _ in iter_evacuation_progress(task):
        if gone and row.begin is not None:
            moved, spent_s = moved + gone, spent_s + ((row.end or now) - row.begin).total_seconds()
        limit = row.progress.get("recovery_limit_bytes_per_s") or limit
    if moved and spent_s > 0:
        return moved / spent_s
    return float(limit) if isinstance(limit, int) and limit > 0 else None
