"""The first estimate of the duration of a task, before it has measured any node. Pure."""

from __future__ import annotations

from statistics import median

from shardlift.model import Plan, SubStep, Task

_NODE_LOW_S, _NODE_HIGH_S = 60, 240  # from the stop of a node until its shards are back, without what it must copy
_COPY_LOW, _COPY_HIGH = 1.0, 2.5  # times the time that the recovery limit allows
_LIMIT_BYTES = 40 * 2**20  # a second, the engines' default


def guess_s(batches: int, size_bytes: int, limit_bytes: int | None = None) -> tuple[float, float]:
    """Return a range for the restarts of so many batches, and for copies at this recovery limit."""
    copying_s = size_bytes / (limit_bytes or _LIMIT_BYTES)
    return batches * _NODE_LOW_S + copying_s * _COPY_LOW, batches * _NODE_HIGH_S + copying_s * _COPY_HIGH


def restart_s(earlier: Task) -> float | None:
    """Return the usual time of a node in this task, from its stop until it had caught up. Without a canary."""
    spans = [
        (rows[SubStep.NODE_SHUTDOWN].begin, rows[SubStep.CLUSTER_REJOIN].end)
        for node in earlier.plan.nodes
        if not node.canary and len(rows := earlier.steps_of(node.name)) == len(SubStep)
    ]
    times = [(end - begin).total_seconds() for begin, end in spans if begin is not None and end is not None]
    return median(times) if times else None


def batches_s(plan: Plan, node_s: float | None) -> tuple[float, ...]:
    """Return a guess for each batch. `node_s`: of `restart_s`, if the cluster has had such a task."""
    each_s = (_NODE_LOW_S + _NODE_HIGH_S) / 2 if node_s is None else node_s
    sizes = (sum(node.leaving.size_bytes for node in batch if node.leaving) for batch in plan.batches)
    return tuple(each_s + guess_s(0, size)[0] for size in sizes)
