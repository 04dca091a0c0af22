"""Task interruptions: failed attempts with their causes, and waits between nodes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from shardlift.model import StepStatus, SubStep, Task, WaitKind
from shardlift.model.interruption import FAILURE, Interruption
from shardlift.model.task import cause_from
from shardlift.service.service import Service
from shardlift.store.interruptions import stored_interruptions
from shardlift.summary.pace import Part
from shardlift.summary.wording import message, named, sentence, span, text


async def interruptions_of(service: Service, task: Task) -> list[Interruption]:
    """Return a task's interruptions, oldest first. Failures that older releases did not store come from the journal."""
    found = list(await stored_interruptions(service.store.database, task.id))
    known = {(one.node, one.at) for one in found}
    for row in task.steps:
        if row.status is StepStatus.FAILED and row.end is not None and (row.node, row.end) not in known:
            cause = cause_from(row.desc, row.evidence)
            found.append(Interruption(FAILURE, cause, row.end, node=row.node, order=row.order, begun_at=row.begin))
    return sorted((one if one.until else replace(one, until=_end(one, task)) for one in found), key=lambda one: one.at)


def _end(one: Interruption, task: Task) -> datetime | None:
    """Return when an interruption ended: at the start of the next sub-step, or for a wait, when the task ended."""
    if one.kind == FAILURE and any(row.status is StepStatus.FAILED and row.end == one.at for row in task.steps):
        return None
    later = (row.begin for row in task.steps if row.begin is not None and row.begin > one.at)
    return min(later, default=None if one.kind == FAILURE else task.ended_at)


def words_of(one: Interruption) -> str:
    """Return an interruption's line in the task history."""
    if one.kind == FAILURE:
        where = SubStep(one.order or 0).title.lower()
        return text("{} failed during {}: {}", named(one.node or ""), where, message(one.reason))
    if one.until is None:
        return message(sentence(f"waiting for {one.reason}"))
    lasted = span((one.until - one.at).total_seconds())
    if one.kind == WaitKind.WINDOW:
        return text("Waited {} for the maintenance window", lasted)
    said = "Paused, and waited" if one.kind == WaitKind.PAUSE else "Waited"
    return text("{} {} for {}", said, lasted, message(one.reason))


def parts_by_node(task: Task, found: Sequence[Interruption], now: datetime) -> dict[str, list[Part]]:
    """Convert interruptions to timeline segments by node. A wait is assigned to the node that follows it.

    Failures without a retry are omitted, because the journal has them. So is a wait before the first node, which would
    only stretch the time axis.
    """
    begins = [(row.begin, row.node) for row in task.steps if row.order == 0 and row.begin is not None]
    begins += [(one.begun_at, one.node) for one in found if one.begun_at is not None and one.node]
    parts: dict[str, list[Part]] = {}
    for one in found:
        at, until = one.at.timestamp(), (one.until or now).timestamp()
        if one.kind == FAILURE:
            if one.node and one.until is not None:
                own = parts.setdefault(one.node, [])
                begin = max((one.begun_at or one.at).timestamp(), own[-1].end if own else 0)
                own += [Part("fail", min(begin, at), at), Part("hold", at, until)]
        elif any(begin < one.at for begin, _ in begins):
            left = (name for name in task.total if name not in task.completed)
            if node := min((pair for pair in begins if pair[0] >= one.at), default=(now, next(left, "")))[1]:
                parts.setdefault(node, []).append(Part("hold" if one.kind == WaitKind.PAUSE else "held", at, until))
    return parts


def overlaid(parts: Sequence[Part], over: Sequence[Part]) -> tuple[Part, ...]:
    """Merge two lists of timeline segments in time order. Where they overlap, `over` takes precedence."""
    left = list(parts)
    for top in over:
        before = [replace(one, end=min(one.end, top.begin)) for one in left if one.begin < top.begin]
        left = before + [replace(one, begin=max(one.begin, top.end)) for one in left if one.end > top.end]
    return tuple(sorted((*left, *over), key=lambda one: one.begin))
