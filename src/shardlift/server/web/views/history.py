"""View models for a task's history and policy."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Plan, Policy, Strategy, SubStep, Task, TaskStatus
from shardlift.model.interruption import FAILURE, Interruption
from shardlift.model.task import NEW_IMAGE
from shardlift.store.journal import SettingChange
from shardlift.summary.activity import request_of
from shardlift.summary.data import AuditRecord, State
from shardlift.summary.interruptions import words_of
from shardlift.summary.standing import Standing
from shardlift.summary.wording import NOUNS, count, joined, named, quantity, span, text

_ACTIONS = {
    "approve": "approved the canary",
    "reject": "rejected the canary",
    "pause": "requested a pause",
    "resume": "resumed the task",
    "retry": "retried the task",
    "abort": "aborted the task",
    "policy": "changed maintenance windows or gates",
    "finalize": "deleted the rollback data",
    "fault.add": "injected a failure into the next node",
}
STRATEGIES = {
    Strategy.AUTO: ("Stays in place where that is safe", "Shardlift decides for each node"),
    Strategy.IN_PLACE: ("Stays on the node", "Fastest"),
    Strategy.DRAIN: ("Moves to the other nodes first", "Takes longer, and needs free disk space on them"),
    Strategy.SURGE: ("Moves to a spare node first", "The cluster never runs with fewer nodes"),
}
LIMITS = {
    "search_latency_ms": ("searches take longer than", "ms"),
    "write_latency_ms": ("writes take longer than", "ms"),
    "rejections": ("nodes reject more than", "requests"),
    "heap_percent": ("a node's heap usage exceeds", "%"),
    "disk_percent": ("a node's disk usage exceeds", "%"),
}


@dataclass(frozen=True, slots=True)
class Moment:
    """An entry in a task's history."""

    at: datetime
    state: State
    text: str


def moments(
    standing: Standing, task: Task, records: Iterable[AuditRecord], interruptions: Sequence[Interruption] = ()
) -> list[Moment]:
    """Return a task's history, newest first: node starts and completions, failures, and operator actions."""
    noun, found = NOUNS[task.kind], []
    for record in records:
        did = f"started the {noun}" if record.begins else _ACTIONS.get(record.action)
        asked = f"tried to {request_of(record.action)}"
        said = text("{} {}", record.who, (did or asked) if record.accepted else f"{asked}, but Shardlift refused")
        found.append(
            Moment(
                task.created_at if record.begins else record.at,
                State.UNKNOWN if record.accepted else State.TROUBLE,
                said,
            )
        )
    if not any(one.at == task.created_at for one in found):
        found.append(Moment(task.created_at, State.RUNNING, f"The {noun} started"))
    new = f"is running {standing.target.version}" if standing.target and task.kind in NEW_IMAGE else "is done"
    for row in (row for row in task.steps if row.begin is not None):
        begin = task.steps_of(row.node)[0].begin if row.order == SubStep.TASK_STATUS_UPDATE else None
        if row.order == SubStep.DATA_MIGRATION and row.begin is not None:
            found.append(Moment(row.begin, State.RUNNING, text("{} started", named(row.node))))
        elif begin is not None and (done_at := row.done_at) is not None:
            took = span((done_at - begin).total_seconds())
            found.append(Moment(done_at, State.OK, text("{} {}, after {}", named(row.node), new, took)))
    for one in interruptions:
        began = Moment(one.begun_at or one.at, State.RUNNING, text("{} started", named(one.node or "")))
        found += [began] if one.begun_at and began not in found else []
        found.append(Moment(one.at, State.TROUBLE if one.kind == FAILURE else State.WAITING, words_of(one)))
    if task.ended_at is not None:
        good = task.status is TaskStatus.SUCCESS
        found.append(
            Moment(
                task.ended_at, State.OK if good else State.TROUBLE, f"The {noun} {'finished' if good else 'stopped'}"
            )
        )
    return sorted(found, key=lambda one: one.at, reverse=True)


def rules(task: Task) -> Iterator[tuple[str, str]]:
    """Yield (label, value) pairs that describe a task's plan and policy."""
    yield from _of_plan(task.plan)
    if task.policy.canary:
        yield "Canary", "Approved" if task.approved else "Rejected" if task.rejected else "Waiting for approval"
    yield from _of_policy(task.policy)


def planned_rules(plan: Plan | None, policy: Policy) -> Iterator[tuple[str, str]]:
    """Yield (label, value) pairs for a proposed plan and policy. `plan` is None if a finding blocks."""
    if plan is not None:
        yield from _of_plan(plan)
    first = next((node.name for node in plan.nodes if node.canary), "") if plan else ""
    waits = text("{} goes first, and waits for approval", named(first) if first else "One node")
    yield "Canary", waits if policy.canary else "None"
    yield from _of_policy(policy)


def _of_plan(plan: Plan) -> Iterator[tuple[str, str]]:
    most = max(map(len, plan.batches), default=1)
    rolling = "One node at a time" if most == 1 else f"Up to {most} nodes at a time"
    yield "Order", "All nodes together (full-cluster restart)" if plan.downtime else rolling
    emptied = plan.strategy.keeps_data and any(node.fresh_data for node in plan.nodes)
    yield "Node data", "Rebuilt from the other copies" if emptied else STRATEGIES[plan.strategy][0]
    if zones := sorted({node.to_zone for node in plan.nodes if node.to_zone}):
        yield "New zone" if len(zones) == 1 else "New zones", ", ".join(zones)


def _of_policy(policy: Policy) -> Iterator[tuple[str, str]]:
    if policy.operated:
        yield "Host operations", "An operator runs the commands" if policy.by_hand else "Your host command runs them"
    yield "Maintenance window", " or ".join(map(str, policy.windows)) or "None (any time)"
    yield "Gates", _limits(policy) or "None"


def _limits(policy: Policy) -> str:
    limits = {} if policy.gates is None else policy.gates.limits
    words = (text("{} {}", LIMITS[name][0], quantity(f"{limit:g} {LIMITS[name][1]}")) for name, limit in limits.items())
    return text("The next node waits while {}", joined(words, ", or ")) if limits else ""


def settings_now(task: Task, changes: Sequence[tuple[SettingChange, bool]]) -> str:
    """Describe how many of the cluster settings that Shardlift changed have not been restored."""
    left = sum(not restored and bool(change.key) for change, restored in changes)
    if not left:
        return "None" if task.status is TaskStatus.RUNNING else "All unchanged"
    return (
        f"{left}, restored at the end"
        if task.status is TaskStatus.RUNNING
        else f"{count(left, 'is', 'are')} not restored yet"
    )


def diffs(task: Task) -> dict[str, list[str]]:
    """Map each configuration file diff to the nodes that it was applied to."""
    found: dict[str, list[str]] = {}
    for row in task.steps:
        if row.order == SubStep.CONFIGURATION_RESTORATION:
            changed = row.evidence.get("diffs") or row.evidence.get("translated")
            for diff in changed if isinstance(changed, list) else ():
                found.setdefault(str(diff), []).append(row.node)
    return found
