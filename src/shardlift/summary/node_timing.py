"""Node durations within a task, broken down into timeline segments."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from statistics import median

from shardlift.model import NodePlan, StepRow, StepStatus, SubStep, Task
from shardlift.planning.estimates.eta import compute_eta

_DOWN_STEPS = range(SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)
_SAMPLE_SIZE = 9


@dataclass(frozen=True, slots=True)
class TimelineSegment:
    """One segment of a node's timeline, with Unix timestamps in seconds.

    `phase` is "ready" (preparing), "away" (down), "back" (rejoining), "hold" (waiting for an operator), "held" (any
    other wait between nodes) or "fail".
    """

    phase: str
    begin: float
    end: float


def estimate_node_duration_s(task: Task, done: Sequence[str], now: datetime) -> float | None:
    """Return the typical seconds per node, excluding waits for an operator.

    While some nodes have not started, this is their average estimated duration, so that it agrees with the task's ETA.
    Measured durations could mislead, because an evacuated canary is a poor predictor for nodes that keep their data.
    Once all nodes have started, this is the median duration of the most recently finished nodes.
    """
    estimate = compute_eta(task, now) if done else None
    started = {*done, *task.current}
    batches = zip(task.plan.batches, estimate.batches_s if estimate else (), strict=False)
    coming = [(len(batch), left_s) for batch, left_s in batches if started.isdisjoint(node.name for node in batch)]
    if coming:
        return sum(left_s for _, left_s in coming) / sum(nodes for nodes, _ in coming)
    last = set(done[-_SAMPLE_SIZE:])
    times = [sum_active_time_s(build_node_timeline(task, node, now)) for node in task.plan.nodes if node.name in last]
    return median(times) if times else None


def sum_active_time_s(parts: Iterable[TimelineSegment]) -> float:
    return sum(part.end - part.begin for part in parts if part.phase != "hold")


def list_started_steps(task: Task, node: NodePlan) -> list[StepRow]:
    return [
        row for row in task.get_node_steps(node.name) if row.begin is not None and row.status is not StepStatus.WAITING
    ]


def build_node_timeline(task: Task, node: NodePlan, now: datetime) -> tuple[TimelineSegment, ...]:
    """Merge a node's sub-steps into timeline segments.

    A retried sub-step keeps its original start time, so each segment starts where the previous one ended.
    """
    parts: list[TimelineSegment] = []
    for row in list_started_steps(task, node):
        assert row.begin is not None, "a started sub-step has a start time"
        end = (row.done_at or task.ended_at or now).timestamp()
        for phase, to in _iter_step_phases(row, task, node, end):
            begin = parts[-1].end if parts else row.begin.timestamp()
            if parts and parts[-1].phase == phase:
                begin = parts.pop().begin
            parts.append(TimelineSegment(phase, begin, max(to, begin)))
    return tuple(parts)


def _iter_step_phases(row: StepRow, task: Task, node: NodePlan, end: float) -> Iterator[tuple[str, float]]:
    if row.status is StepStatus.FAILED:
        yield "fail", end
    elif row.order == SubStep.NODE_SHUTDOWN and task.policy.by_hand:  # the node runs until an operator stops it
        yield "hold", end
    elif row.order == SubStep.CLUSTER_REJOIN and node.canary and row.approved_at is not None:
        yield from (("hold", row.approved_at.timestamp()), ("back", end))
    elif row.order == SubStep.CLUSTER_REJOIN and node.canary and not task.approved:
        yield "hold", end
    else:
        yield "away" if row.order in _DOWN_STEPS else "ready" if row.order < _DOWN_STEPS.start else "back", end
