"""How many bytes a task has moved, and how many are left, also in the middle of an evacuation. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from shardlift.model import StepRow, StepStatus, SubStep, Task


def bytes_moved(task: Task) -> int:
    """Return the bytes so far. The task itself counts them only now and then."""
    return max(task.bytes_moved, sum(moved for _, moved, _ in evacuations(task)))


def bytes_left(task: Task) -> int:
    """Return the bytes that still have to leave nodes, as far as the dry run knows them."""
    return sum(left for _, _, left in evacuations(task))


def evacuations(task: Task) -> Iterator[tuple[StepRow, int, int]]:
    """Yield the first sub-step of each node, with the bytes that have left the node, and those that have to."""
    for node in task.plan.nodes:
        planned = 0 if node.leaving is None else node.leaving.size_bytes
        for row in task.steps_of(node.name)[SubStep.DATA_MIGRATION :][:1]:
            moved, left = row.evidence.get("bytes_moved"), row.progress.get("bytes_left")
            if row.status is StepStatus.SUCCESS:
                yield row, moved if isinstance(moved, int) else 0, 0
            elif row.status is StepStatus.RUNNING and isinstance(left, int):
                yield row, max(planned - left, 0), left
            else:
                yield row, 0, planned


def bytes_per_s(task: Task, now: datetime) -> float | None:
    """Return the speed of evacuations so far. Before the first copy has arrived, their limit. None without both."""
    moved, spent_s, limit = 0, 0.0, None
    for row, gone, _ in evacuations(task):
        if gone and row.begin is not None:
            moved, spent_s = moved + gone, spent_s + ((row.end or now) - row.begin).total_seconds()
        limit = row.progress.get("recovery_limit_bytes_per_s") or limit
    if moved and spent_s > 0:
        return moved / spent_s
    return float(limit) if isinstance(limit, int) and limit > 0 else None
