"""The one-line cluster status for the "Now" column of cluster lists."""

from __future__ import annotations

from datetime import timedelta

from shardlift.model import Health, WaitKind
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.cluster_summary import describe_lost_shards, is_blocked_by_old_indices
from shardlift.summary.failure import get_short_failure_cause
from shardlift.summary.modes import choose_wording
from shardlift.summary.phase import Phase
from shardlift.summary.rollback_data import describe_rollback_data
from shardlift.summary.task_summary import describe_remaining_downtime, estimate_remaining_s, list_closed_gates
from shardlift.summary.unattended import describe_unattended_task
from shardlift.summary.wording import (
    NOUNS,
    as_message,
    as_node_name,
    format_count,
    format_nodes_with_verb,
    format_time,
    format_time_estimate,
    format_time_phrase,
    text,
)


def format_status_line(standing: ClusterState, *, may_act: bool) -> tuple[str, str]:
    """Return a cluster's one-line status as a highlight and the rest. The highlight is empty if no action is needed."""
    if standing.is_interrupted:
        noun, down = describe_unattended_task(standing)
        return f"No process is running its {noun}", down and text("and {}", down)
    return (
        _describe_problem(standing)
        if standing.problem is not None and standing.phase is not Phase.FAILED
        else _describe_progress(standing, may_act)
    )


def _describe_problem(standing: ClusterState) -> tuple[str, str]:
    if standing.problem is ClusterProblem.SILENT:
        return "Unreachable", text("since {}", format_time(standing.seen.since or standing.seen.at, standing.now))
    if standing.problem is ClusterProblem.FLOODED:
        return "Disk full:", text("{} above the flood-stage watermark", format_nodes_with_verb(standing.seen.flooded))
    if standing.problem is ClusterProblem.RED:
        return "Red:", f"{describe_lost_shards(standing)}, so some searches fail"
    cause = (
        text("({})", as_message(get_short_failure_cause(standing.failure)))
        if standing.failure and standing.failure.node in standing.down_nodes
        else ""
    )
    return text("{} down", format_nodes_with_verb(standing.down_nodes)), cause


def _describe_progress(standing: ClusterState, may_act: bool) -> tuple[str, str]:
    task = standing.task
    path = standing.path
    if standing.is_idle:
        return "", _describe_idle_cluster(standing)
    if path is not None and standing.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        step = f"hop {path.begun} of {len(path.hops)} is done" if path.begun else "no node has been changed"
        if standing.phase is Phase.PATH_BLOCKED:
            reason = "indices are too old" if is_blocked_by_old_indices(standing) else "an issue must be fixed"
            reason = "must be finalized" if path.begun and standing.cluster.kept is not None else reason
            return f"Waiting for {'you' if may_act else 'an operator'}:", f"{step}, and {reason}"
        queued = path.waits is not None and path.waits.kind is WaitKind.QUEUE and path.waits.evidence.get("before")
        if queued:
            return "", f"Starts after {queued}"
        return "", f"Continues automatically; {step}" if path.begun else "Starts automatically"
    if task is None or standing.phase is Phase.INCOMPLETE:
        return "Incomplete:", "its creation or deletion is in progress, or was interrupted"
    node = as_node_name(standing.failure.node if standing.failure else task.displayed_node or "")
    left_s = estimate_remaining_s(standing)
    activity = choose_wording(standing, task).activity.capitalize()
    verb = "Continues" if task.begun_at else "Starts"
    if left_s is not None:
        activity = text(
            "{}, {} remaining ({})",
            activity,
            format_time_estimate(left_s),
            format_time(standing.now + timedelta(seconds=left_s), standing.now),
        )
    if standing.is_in_downtime:
        activity = text("Down as planned for the {}{}", NOUNS[task.kind], describe_remaining_downtime(standing))
    opens = (
        format_time_phrase(at, standing.now)
        if standing.phase is Phase.WINDOW and (at := standing.window_opens_at)
        else ""
    )
    cause = as_message(get_short_failure_cause(standing.failure)) if standing.failure else ""
    gates = ", ".join(list_closed_gates(task.waits))
    return {
        Phase.FAILED: (text("Failed at {}:", node), cause),
        Phase.APPROVAL: ("Waiting for approval", text("of the canary {}", node)),
        Phase.BY_HAND: ("Waiting for work", text("on {}", node)),
        Phase.PAUSED: ("Paused", "until it is resumed"),
        Phase.PREPARES: ("", "Preparing the hosts"),
        Phase.PAUSES: ("", text("Pausing after {}", node)),
        Phase.ENDS: ("", "Aborting at the next safe point"),
        Phase.WINDOW: ("", text("{} automatically {} (maintenance window)", verb, opens)),
        Phase.LIMITS: ("", f"{verb} automatically when its gates open{gates and f' ({gates})'}"),
        Phase.QUEUE: ("", "Queued"),
        Phase.UNREACHED: ("", "Waiting: the cluster or a host is unreachable"),
    }.get(standing.phase, ("", activity))


def _describe_idle_cluster(standing: ClusterState) -> str:
    health = standing.seen.health
    if health is None:
        return "No response yet"
    if standing.has_mixed_versions:
        return "Running two versions"
    kept = "" if standing.cluster.kept is None else describe_rollback_data(standing.cluster.kept, standing.now)
    if health.status is not Health.GREEN:
        missing = format_count(health.unassigned + health.initializing, "copy is", "copies are")
        return text("{}: {} missing{}", health.status.capitalize(), missing, kept and text("; has {}", kept))
    if kept:
        return text("Has {}", kept)
    if standing.has_recent_auto_rollback:
        return f"The upgrade failed, and was rolled back to {standing.cluster.version}"
    return "Up to date" if standing.newer is None else f"{standing.newer.version} is available"
