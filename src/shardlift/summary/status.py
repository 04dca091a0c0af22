"""The details behind a summary: one line each for health, clients and task, and the status of each node."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from shardlift.messages.formatting import format_main_roles
from shardlift.model import Health, ObservedNode, StepStatus, Task, TaskKind, TaskStatus
from shardlift.planning.estimates.transfer_progress import iter_evacuation_progress
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import AuditRecord, Fact, SummaryState
from shardlift.summary.facts import build_version_fact, describe_client_impact
from shardlift.summary.modes import choose_task_wording
from shardlift.summary.phase import Phase
from shardlift.summary.rollback_data import build_rollback_data_fact
from shardlift.summary.task_phases.active import describe_node_activity
from shardlift.summary.wording import (
    NOUNS,
    format_byte_progress,
    format_count,
    format_time_phrase,
    join_text,
    text,
)


@dataclass(frozen=True, slots=True)
class NodeLine:
    """One row of a cluster's node table.

    `now`: the node's current activity or problem, if it is not operating normally.
    `state`: None unless a task is working on the node or the node needs attention.
    """

    name: str
    zone: str
    roles: str
    version: str | None
    heap_percent: int | None
    disk_percent: int | None
    elected: bool
    state: SummaryState | None
    now: str


def iter_status_facts(cluster_state: ClusterState, records: Sequence[AuditRecord], *, of_task: bool) -> Iterator[Fact]:
    """Yield the known status facts of a cluster. With `of_task`, include the task even if it has ended."""
    reading = cluster_state.reading
    task = cluster_state.task
    if (health := reading.health) is not None:
        numbers = (
            (health.unassigned, "unassigned"),
            (health.initializing, "initializing"),
            (health.relocating, "relocating"),
        )
        copies = [f"{number:,} {label}" for number, label in numbers if number]
        disks = [disk.used_percent for node in reading.nodes if node.is_data_node for disk in node.disks]
        parts = (
            format_count(len(reading.nodes) + len(reading.unresponsive), "node"),
            format_count(health.active_shards, "shard copy", "shard copies"),
            *copies,
        )
        expected = (
            health.status is Health.YELLOW
            and cluster_state.expected_down_nodes
            and not (cluster_state.down_nodes or cluster_state.unattended)
        )
        is_restoring = cluster_state.restores.is_running and cluster_state.problem is None
        remark = " during the restore" if is_restoring and health.status is not Health.GREEN else ""
        yield Fact(
            "health",
            f"{health.status}{' as expected' if expected else remark}",
            join_text((*parts, f"data disks up to {max(disks):.0f}% full" if disks else ""), ", "),
        )
        clients = describe_client_impact(cluster_state)
        is_healthy = health.status is Health.GREEN and not reading.flood_stage_nodes and cluster_state.is_idle
        is_healthy &= not any(entry.closed for entry in cluster_state.restores.unfinished)
        if cluster_state.is_rebuilding and cluster_state.problem is None:
            yield Fact("clients", "an index rejects writes while it is being copied")
        elif not is_healthy or (reading.load is not None and (reading.load.searches or reading.load.refused)):
            yield Fact("clients", f"{clients.why[:1].lower()}{clients.why[1:]}")
        for fact in cluster_state.policies.facts:
            yield replace(fact, label=fact.label.lower(), answer=fact.answer.lower())
    elif cluster_state.is_serving_without_data:
        yield from (
            Fact("health", "a node is running without its data"),
            Fact("clients", describe_client_impact(cluster_state).why),
        )
    elif cluster_state.is_in_downtime:
        yield from (
            Fact("health", "down" if cluster_state.unattended else "down as planned"),
            Fact("clients", "get no response until the cluster is back"),
        )
    if task is not None and (of_task or not cluster_state.is_idle) and cluster_state.phase not in _NO_TASK:
        first = next((record for record in reversed(records) if record.accepted), None)
        by = f" by {first.actor}" if first is not None and first.is_start_request else ""
        changes = task.kind in {TaskKind.UPGRADING, TaskKind.ROLLING_BACK} and cluster_state.target is not None
        description = (
            f"{NOUNS[task.kind]} from {build_version_fact(cluster_state).answer}" if changes else NOUNS[task.kind]
        )
        yield Fact(
            "task", description, text("started {}{}", format_time_phrase(task.created_at, cluster_state.now), by)
        )
    if (path := cluster_state.path) is not None and len(path.hops) > 1:
        step = (path.find_hop_number(task.id) if task else None) or path.begun
        yield Fact("path", f"hop {step} of {len(path.hops)}" if step else format_count(len(path.hops), "hop"))
    in_summary = cluster_state.is_idle and cluster_state.problem is None and not of_task
    if not in_summary and (rollback_fact := build_rollback_data_fact(cluster_state)) is not None:
        yield rollback_fact


_NO_TASK = frozenset({Phase.INCOMPLETE, Phase.PATH_WAITS, Phase.PATH_BLOCKED})


def build_node_lines(cluster_state: ClusterState, elected: str | None) -> list[NodeLine]:
    """Return a row for each registered node in order, followed by other members such as a spare node."""
    members = {observed.name: observed for observed in cluster_state.reading.nodes}
    known = {stored.name: stored for stored in cluster_state.cluster.nodes}
    task = None if cluster_state.is_idle or cluster_state.phase in _NO_TASK else cluster_state.task
    work = {} if task is None else _describe_node_progress(cluster_state, task)
    lines = []
    for name in known | members:
        member = members.get(name)
        node = known.get(name)
        state, now = work.get(name, (None, ""))
        if name in cluster_state.down_nodes or name in cluster_state.stranded_nodes:
            state, now = SummaryState.TROUBLE, join_text(("down", now if state is SummaryState.TROUBLE else ""), ", ")
        elif name in cluster_state.unresponsive_nodes:
            state, now = SummaryState.TROUBLE, "not responding"
        elif name in cluster_state.reading.flood_stage_nodes:
            state, now = SummaryState.TROUBLE, join_text(("above the flood stage", now), ", ")
        elif node is None:
            now = (
                "spare node"
                if task and any(node_plan.spare == name for node_plan in task.plan.nodes)
                else "not adopted"
            )
        roles = sorted(member.roles) if member else node.roles if node else ()
        lines.append(
            NodeLine(
                name=name,
                zone=node.zone if node else "",
                roles=format_main_roles(roles) if member or roles else "",
                version=None if member is None else str(member.version),
                heap_percent=None if member is None else member.heap_used_percent,
                disk_percent=_get_disk_usage_percent(member),
                elected=name == elected,
                state=state,
                now=join_text(("elected master" if name == elected else "", now), ", "),
            )
        )
    return lines


def _describe_node_progress(cluster_state: ClusterState, task: Task) -> dict[str, tuple[SummaryState | None, str]]:
    """Return the state and activity of each finished, current and next node of a task."""
    progress: dict[str, tuple[SummaryState | None, str]] = dict.fromkeys(cluster_state.finished_nodes, (None, "done"))
    leaving = {
        row.node: (gone, pending)
        for row, gone, pending in iter_evacuation_progress(task)
        if row.status is StepStatus.RUNNING
    }
    canaries = {node.name for node in task.plan.nodes if node.canary and not task.approved}
    for name in (node for node in task.current if node not in progress):
        rows = task.get_node_steps(name)
        row = next((candidate for candidate in rows if candidate.status is not StepStatus.SUCCESS), rows[-1])
        gone, remaining = leaving.get(name, (0, 0))
        if row.status is StepStatus.FAILED:
            progress[name] = SummaryState.TROUBLE, f"{row.name.lower()} failed"
        elif task.status is not TaskStatus.RUNNING:
            progress[name] = None, "not finished"
        elif name in canaries and cluster_state.phase in {Phase.APPROVAL, Phase.PAUSED}:
            progress[name] = SummaryState.NEEDS_OPERATOR, "canary, gets no shards"
        elif cluster_state.is_interrupted:
            progress[name] = SummaryState.NEEDS_OPERATOR, f"interrupted at {row.name.lower()}"
        elif cluster_state.phase is Phase.BY_HAND:
            progress[name] = SummaryState.NEEDS_OPERATOR, "waiting for work on its host"
        else:
            progress[name] = (
                SummaryState.RUNNING,
                text("evacuating, {}", format_byte_progress(gone, gone + remaining))
                if remaining
                else describe_node_activity(row),
            )
    following = next((name for name in task.total if name not in progress), None)
    if following and task.status is TaskStatus.RUNNING and choose_task_wording(cluster_state, task).is_node_by_node:
        progress[following] = None, "next"
    return progress


def _get_disk_usage_percent(member: ObservedNode | None) -> int | None:
    disk = member.fullest_disk if member else None
    return round(disk.used_percent) if disk else None
