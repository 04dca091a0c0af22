"""How long the nodes of a task take, and with what."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from statistics import median

from shardlift.model import NodePlan, StepRow, StepStatus, SubStep, Task
from shardlift.planning.estimates.eta import eta

_AWAY = range(SubStep.NODE_SHUTDOWN, SubStep.CLUSTER_REJOIN)
_USUAL_OF = 9


@dataclass(frozen=True, slots=True)
class Part:
    """A phase of a node: ready, away, back, hold (it waits for a person) or fail. Times are seconds since 1970."""

    phase: str
    begin: float
    end: float


def usual_s(task: Task, done: Sequence[str], now: datetime) -> float | None:
    """Return the time of a node. Waits for people do not count.

    It is what the ETA expects of the nodes that have not begun, so that pace and end agree: a canary that was evacuated
    says little about nodes that keep their data. Without such nodes, it is that of the last ones that are done.
    """
    estimate, begun = eta(task, now) if done else None, {*done, *task.current}
    batches = zip(task.plan.batches, estimate.batches_s if estimate else (), strict=False)
    coming = [(len(batch), left_s) for batch, left_s in batches if begun.isdisjoint(node.name for node in batch)]
    if coming:
        return sum(left_s for _, left_s in coming) / sum(nodes for nodes, _ in coming)
    last = set(done[-_USUAL_OF:])
    times = [work_s(parts_of(task, node, now)) for node in task.plan.nodes if node.name in last]
    return median(times) if times else None


def work_s(parts: Iterable[Part]) -> float:
    return sum(part.end - part.begin for part in parts if part.phase != "hold")


def begun_rows(task: Task, node: NodePlan) -> list[StepRow]:
    return [row for row in task.steps_of(node.name) if row.begin is not None and row.status is not StepStatus.WAITING]


def parts_of(task: Task, node: NodePlan, now: datetime) -> tuple[Part, ...]:
    """Join sub-steps to phases. A retried sub-step keeps its first begin, so each begins where the last ended."""
    parts: list[Part] = []
    for row in begun_rows(task, node):
        assert row.begin is not None, "only such rows"
        end = (row.done_at or task.ended_at or now).timestamp()
        for phase, to in _phases(row, task, node, end):
            begin = parts[-1].end if parts else row.begin.timestamp()
            if parts and parts[-1].phase == phase:
                begin = parts.pop().begin
            parts.append(Part(phase, begin, max(to, begin)))
    return tuple(parts)


def _phases(row: StepRow, task: Task, node: NodePlan, end: float) -> Iterator[tuple[str, float]]:
    if row.status is StepStatus.FAILED:
        yield "fail", end
    elif row.order == SubStep.NODE_SHUTDOWN and task.policy.by_hand:  # the node runs until a person stops it
        yield "hold", end
    elif row.order == SubStep.CLUSTER_REJOIN and node.canary and row.approved_at is not None:
        yield from (("hold", row.approved_at.timestamp()), ("back", end))
    elif row.order == SubStep.CLUSTER_REJOIN and node.canary and not task.approved:
        yield "hold", end
    else:
        yield "away" if row.order in _AWAY else "ready" if row.order < _AWAY.start else "back", end
