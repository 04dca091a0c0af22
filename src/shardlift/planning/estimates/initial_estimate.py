"""The initial estimate of a task's duration, before any node has been measured."""

from statistics import median

from shardlift.model import Plan, SubStep, Task

_NODE_LOW_S, _NODE_HIGH_S = 60, 240  # from a node's stop until its shards have recovered, excluding copy time
_COPY_LOW, _COPY_HIGH = 1.0, 2.5  # multiples of the copy time at the recovery limit
_LIMIT_BYTES = 40 * 2**20  # per second; the engines' default


def estimate_duration_range_s(batches: int, size_bytes: int, limit_bytes: int | None = None) -> tuple[float, float]:
    """Return low and high estimates, in seconds, for restarting the batches and copying data at the recovery limit."""
    copying_s = size_bytes / (limit_bytes or _LIMIT_BYTES)
    return batches * _NODE_LOW_S + copying_s * _COPY_LOW, batches * _NODE_HIGH_S + copying_s * _COPY_HIGH


def measure_node_restart_s(earlier: Task) -> float | None:
    """Return the median node restart time of an earlier task, in seconds.

    A restart lasts from the node's shutdown until it has rejoined and caught up. The canary is excluded.
    """
    spans = [
        (rows[SubStep.NODE_SHUTDOWN].begin, rows[SubStep.CLUSTER_REJOIN].end)
        for node in earlier.plan.nodes
        if not node.canary and len(rows := earlier.get_node_steps(node.name)) == len(SubStep)
    ]
    times = [(end - begin).total_seconds() for begin, end in spans if begin is not None and end is not None]
    return median(times) if times else None


def estimate_batch_durations_s(plan: Plan, node_downtime_s: float | None) -> tuple[float, ...]:
    """Estimate the seconds that each batch takes.

    `node_downtime_s` comes from `measure_node_restart_s`, if there is an earlier task.
    """
    each_s = (_NODE_LOW_S + _NODE_HIGH_S) / 2 if node_downtime_s is None else node_downtime_s
    sizes = (sum(node.leaving.size_bytes for node in batch if node.leaving) for batch in plan.batches)
    return tuple(each_s + estimate_duration_range_s(0, size)[0] for size in sizes)
