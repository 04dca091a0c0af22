"""View models for a task's history and policy."""

from collections.abc import Collection, Iterator, Sequence

from shardlift.model import Image, Plan, Policy, Strategy, SubStep, Task, TaskKind, TaskStatus, Version, WaitKind
from shardlift.store.journal import SettingChange
from shardlift.summary.policy_summary import describe_policy
from shardlift.summary.wording import NOUNS, as_node_name, as_quantity, format_count, join_text, text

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


def format_task_title(task: Task, target: Image | None) -> str:
    """Name a task in its cluster's history. After an earlier attempt, some nodes can be on the target already."""
    if task.kind is not TaskKind.UPGRADING or target is None:
        return NOUNS[task.kind].capitalize()
    oldest = min((Version.parse(node.from_version) for node in task.plan.nodes if node.from_version), default=None)
    return f"Upgrade to {target.version}" if oldest in {None, target.version} else f"{oldest} to {target.version}"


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
