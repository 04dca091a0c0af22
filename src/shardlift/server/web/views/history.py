"""View models for a task's history and policy."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Image, Plan, Policy, Strategy, SubStep, Task, TaskKind, TaskStatus, Version, WaitKind
from shardlift.model.interruption import FAILURE, Interruption
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.store.journal import SettingChange
from shardlift.summary.activity import describe_audit_action
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import AuditRecord, SummaryState
from shardlift.summary.interruptions import describe_interruption
from shardlift.summary.policy_summary import describe_policy
from shardlift.summary.wording import NOUNS, as_node_name, as_quantity, format_count, format_timespan, join_text, text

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
class HistoryEntry:
    """An entry in a task's history."""

    at: datetime
    state: SummaryState
    text: str


def format_task_title(task: Task, target: Image | None) -> str:
    """Name a task in its cluster's history. After an earlier attempt, some nodes can be on the target already."""
    if task.kind is not TaskKind.UPGRADING or target is None:
        return NOUNS[task.kind].capitalize()
    oldest = min((Version.parse(node.from_version) for node in task.plan.nodes if node.from_version), default=None)
    return f"Upgrade to {target.version}" if oldest in {None, target.version} else f"{oldest} to {target.version}"


def build_timeline(
    state: ClusterState, task: Task, records: Iterable[AuditRecord], interruptions: Sequence[Interruption] = ()
) -> list[HistoryEntry]:
    """Return a task's history, newest first: the work on each node, failures, and operator actions."""
    noun = NOUNS[task.kind]
    entries = []
    for record in records:
        action = f"started the {noun}" if record.is_start_request else _ACTIONS.get(record.action)
        attempt = f"tried to {describe_audit_action(record.action)}"
        message = text(
            "{} {}", record.actor, (action or attempt) if record.accepted else f"{attempt}, but Shardlift refused"
        )
        entries.append(
            HistoryEntry(
                task.created_at if record.is_start_request else record.at,
                SummaryState.UNKNOWN if record.accepted else SummaryState.TROUBLE,
                message,
            )
        )
    if not any(entry.at == task.created_at for entry in entries):
        entries.append(HistoryEntry(task.created_at, SummaryState.RUNNING, f"The {noun} started"))
    new = f"is running {state.target.version}" if state.target and task.kind in IMAGE_CHANGING_KINDS else "is done"
    for row in (row for row in task.steps if row.begin is not None):
        begin = task.get_node_steps(row.node)[0].begin if row.order == SubStep.TASK_STATUS_UPDATE else None
        if row.order == SubStep.DATA_MIGRATION and row.begin is not None:
            entries.append(
                HistoryEntry(
                    row.begin, SummaryState.RUNNING, text("The {} of {} started", noun, as_node_name(row.node))
                )
            )
        elif begin is not None and (done_at := row.done_at) is not None:
            duration = format_timespan((done_at - begin).total_seconds())
            entries.append(
                HistoryEntry(done_at, SummaryState.OK, text("{} {}, after {}", as_node_name(row.node), new, duration))
            )
    for interruption in interruptions:
        started = HistoryEntry(
            interruption.begun_at or interruption.at,
            SummaryState.RUNNING,
            text("The {} of {} started", noun, as_node_name(interruption.node or "")),
        )
        entries += [started] if interruption.begun_at and started not in entries else []
        if task.rejected and interruption.kind == FAILURE and interruption.until is None:
            continue  # the rejection has ended this sub-step
        entries.append(
            HistoryEntry(
                interruption.at,
                SummaryState.TROUBLE if interruption.kind == FAILURE else SummaryState.WAITING,
                describe_interruption(interruption),
            )
        )
    if task.ended_at is not None:
        entries.append(HistoryEntry(task.ended_at, *_describe_end(task)))
    return sorted(entries, key=lambda entry: entry.at, reverse=True)


def _describe_end(task: Task) -> tuple[SummaryState, str]:
    noun = NOUNS[task.kind]
    if task.status is TaskStatus.SUCCESS:
        return SummaryState.OK, f"The {noun} finished"
    if task.rejected:
        return SummaryState.UNKNOWN, f"The {noun} ended, because its canary was rejected"
    return SummaryState.TROUBLE, f"The {noun} stopped"


def describe_task_options(task: Task) -> Iterator[tuple[str, str]]:
    """Yield (label, value) pairs that describe a task's plan and policy."""
    plan_rows = dict(_describe_plan(task.plan))
    yield from plan_rows.items()
    if task.plan.rule_options.snapshot is False:
        yield "Snapshot", "Waived"
    yield from ((stage.name, stage.text) for stage in task.snapshot_stages)
    if task.policy.canary:
        yield "Canary", _describe_canary_state(task)
    yield from _describe_policy(task.policy, plan_rows)


def _describe_canary_state(task: Task) -> str:
    if task.approved or task.rejected:
        return "Approved" if task.approved else "Rejected"
    if not task.can_continue:
        return "Not approved"
    if task.approval_pending:
        return "Approved, after a new snapshot"
    is_waiting = task.status is TaskStatus.RUNNING and any(
        row.waits and row.waits.kind is WaitKind.APPROVAL for row in task.steps
    )
    return "Waiting for approval" if is_waiting else "Will wait for approval after it has rejoined"


def describe_planned_options(plan: Plan | None, policy: Policy) -> Iterator[tuple[str, str]]:
    """Yield (label, value) pairs for a proposed plan and policy.

    `plan` is None if a blocking finding prevented planning.
    """
    plan_rows = {} if plan is None else dict(_describe_plan(plan))
    yield from plan_rows.items()
    first = next((node.name for node in plan.nodes if node.canary), "") if plan else ""
    wait_text = text("{} goes first, and waits for approval", as_node_name(first) if first else "One node")
    yield "Canary", wait_text if policy.canary else "None"
    yield from _describe_policy(policy, plan_rows)


def _describe_plan(plan: Plan) -> Iterator[tuple[str, str]]:
    batch_size = max(map(len, plan.batches), default=1)
    rolling = "One node at a time" if batch_size == 1 else f"Up to {batch_size} nodes at a time"
    yield "Order", "All nodes together (full-cluster restart)" if plan.downtime else rolling
    emptied = plan.strategy.keeps_data and any(node.fresh_data for node in plan.nodes)
    yield "Node data", "Rebuilt from the other copies" if emptied else STRATEGIES[plan.strategy][0]
    if plan.rule_options.ignore_rules:
        yield "Ignored rules", ", ".join(plan.rule_options.ignore_rules)
    if zones := sorted({node.to_zone for node in plan.nodes if node.to_zone}):
        yield "New zone" if len(zones) == 1 else "New zones", ", ".join(zones)


def _describe_policy(policy: Policy, plan_rows: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the rows that neither the plan nor the canary's state has supplied."""
    rows = describe_policy(policy.as_options()) | {"Gates": _describe_gates(policy) or "None"}
    yield from ((label, value) for label, value in rows.items() if label not in {*plan_rows, "Canary"})


def _describe_gates(policy: Policy) -> str:
    limits = {} if policy.gates is None else policy.gates.limits
    phrases = (
        text("{} {}", LIMITS[name][0], as_quantity(f"{limit:g} {LIMITS[name][1]}")) for name, limit in limits.items()
    )
    return text("The next node waits while {}", join_text(phrases, ", or ")) if limits else ""


def describe_setting_changes(task: Task, changes: Sequence[tuple[SettingChange, bool]]) -> str:
    """Describe how many of the cluster settings that Shardlift changed have not been restored."""
    unrestored = sum(not restored and bool(change.key) for change, restored in changes)
    if not unrestored:
        return "All restored" if any(change.key for change, _ in changes) else "None"
    return (
        f"{unrestored}, restored at the end"
        if task.status is TaskStatus.RUNNING
        else f"{format_count(unrestored, 'is', 'are')} not restored yet"
    )


def group_config_diffs(task: Task) -> dict[str, list[str]]:
    """Map each configuration file diff to the nodes that it was applied to."""
    nodes_by_diff: dict[str, list[str]] = {}
    for row in task.steps:
        if row.order == SubStep.CONFIGURATION_RESTORATION:
            changed = row.evidence.get("diffs") or row.evidence.get("translated")
            for diff in changed if isinstance(changed, list) else ():
                nodes_by_diff.setdefault(str(diff), []).append(row.node)
    return nodes_by_diff
