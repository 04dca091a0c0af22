"""Task interruptions: failed attempts with their causes, and waits between nodes."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.model import StepStatus, SubStep, Task, WaitKind
from shardlift.model.interruption import FAILURE, Interruption
from shardlift.service.service import Service
from shardlift.store.interruptions import load_interruptions
from shardlift.summary.node_timing import TimelineSegment


async def list_task_interruptions(service: Service, task: Task) -> list[Interruption]:
    """Return a task's interruptions, oldest first."""
    interruptions = await load_interruptions(service.store.database, task.id)
    return sorted(
        (
            interruption if interruption.until else replace(interruption, until=_find_end_time(interruption, task))
            for interruption in interruptions
        ),
        key=lambda interruption: interruption.at,
    )


def _find_end_time(interruption: Interruption, task: Task) -> datetime | None:
    """Return the end time of an interruption, or None if it has not ended.

    An interruption ends when the next sub-step starts. A wait that no sub-step follows ends with the task.
    """
    if interruption.kind == FAILURE and any(
        row.status is StepStatus.FAILED and row.end == interruption.at for row in task.steps
    ):
        return None
    later = (row.begin for row in task.steps if row.begin is not None and row.begin > interruption.at)
    return min(later, default=None if interruption.kind == FAILURE else task.ended_at)


def build_interruption_segments(
    task: Task, interruptions: Sequence[Interruption], now: datetime
) -> dict[str, list[TimelineSegment]]:
    """Convert interruptions to timeline segments, keyed by node name.

    A wait is assigned to the node that follows it. A wait before the first node is omitted, because it would only
    stretch the time axis. Failures that were not retried are also omitted, because the journal's sub-steps still show
    them.
    """
    begins = [(row.begin, row.node) for row in task.steps if row.order == 0 and row.begin is not None]
    begins += [(entry.begun_at, entry.node) for entry in interruptions if entry.begun_at is not None and entry.node]
    parts: dict[str, list[TimelineSegment]] = {}
    for interruption in interruptions:
        at = interruption.at.timestamp()
        until = (interruption.until or now).timestamp()
        if interruption.kind == FAILURE:
            if interruption.node and interruption.until is not None:
                node_segments = parts.setdefault(interruption.node, [])
                begin = max(
                    (interruption.begun_at or interruption.at).timestamp(),
                    node_segments[-1].end if node_segments else 0,
                )
                is_down = SubStep.NODE_SHUTDOWN < (interruption.order or 0) < SubStep.CLUSTER_REJOIN
                is_down &= not _was_started_again(task, interruption)
                wait = TimelineSegment("away" if is_down else "hold", at, until)
                node_segments += [TimelineSegment("fail", min(begin, at), at), wait]
        elif any(begin < interruption.at for begin, _ in begins):
            remaining = (name for name in task.total if name not in task.completed)
            later_begins = (pair for pair in begins if pair[0] >= interruption.at)
            _, node = min(later_begins, default=(now, next(remaining, "")))
            if node:
                parts.setdefault(node, []).append(
                    TimelineSegment("hold" if interruption.kind == WaitKind.PAUSE else "held", at, until)
                )
    return parts


def _was_started_again(task: Task, failure: Interruption) -> bool:
    """Return whether the retry had to stop the node again, for example because it had been reverted."""
    rows = task.get_node_steps(failure.node or "")
    return any(row.order == SubStep.NODE_SHUTDOWN and (row.begin is None or row.begin > failure.at) for row in rows)


def overlay_segments(parts: Sequence[TimelineSegment], over: Sequence[TimelineSegment]) -> tuple[TimelineSegment, ...]:
    """Merge two lists of timeline segments in time order. Where they overlap, `over` takes precedence."""
    remaining = list(parts)
    for top in over:
        before = [
            replace(segment, end=min(segment.end, top.begin)) for segment in remaining if segment.begin < top.begin
        ]
        remaining = before + [
            replace(segment, begin=max(segment.begin, top.end)) for segment in remaining if segment.end > top.end
        ]
    return tuple(sorted((*remaining, *over), key=lambda segment: segment.begin))
