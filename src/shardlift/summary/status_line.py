"""The one-line cluster status for the "Now" column of cluster lists."""

from datetime import timedelta

from shardlift.model import Health, UpgradePath, WaitKind
from shardlift.summary.breakages import describe_breakages
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.cluster_summary import describe_lost_shards, is_blocked_by_old_indices
from shardlift.summary.connection_summary import CONNECTION_LABELS
from shardlift.summary.failure import get_short_failure_cause
from shardlift.summary.modes import choose_task_wording
from shardlift.summary.phase import Phase
from shardlift.summary.rebuild_summary import describe_rebuild_progress
from shardlift.summary.restore_status import format_restore_line
from shardlift.summary.rollback_data import describe_rollback_data
from shardlift.summary.task_phases.active import describe_remaining_downtime, estimate_remaining_s
from shardlift.summary.task_phases.waiting import list_closed_gates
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
    to_sentence,
)


def format_status_line(cluster_state: ClusterState, *, may_act: bool) -> tuple[str, str]:
    """Return a cluster's one-line status as a tuple of (highlighted prefix, remaining text).

    The prefix is empty if no action is needed.
    """
    if cluster_state.is_interrupted:
        noun, down = describe_unattended_task(cluster_state)
        return f"No process is running its {noun}", down and text("and {}", down)
    if cluster_state.rebuild_pause and cluster_state.problem is None:
        return "Paused", "until its rebuild is resumed"
    if cluster_state.rebuild is not None and cluster_state.is_rebuilding and cluster_state.problem is None:
        return "", as_message(to_sentence(describe_rebuild_progress(cluster_state.rebuild)).removesuffix("."))
    if cluster_state.is_idle and cluster_state.problem is None and (leftover := _describe_leftover(cluster_state)):
        return leftover
    canary = cluster_state.waiting_canary or ""
    is_worst = cluster_state.problem not in {ClusterProblem.SILENT, ClusterProblem.RED} and {
        *cluster_state.down_nodes
    } <= {canary}
    if cluster_state.canary_problem is not None and is_worst:
        return text("The canary {}", as_node_name(canary)), cluster_state.canary_problem.phrase
    return (
        _describe_problem(cluster_state)
        if cluster_state.problem is not None and cluster_state.phase is not Phase.FAILED
        else _describe_progress(cluster_state, may_act)
    )


def _describe_leftover(cluster_state: ClusterState) -> tuple[str, str] | None:
    """Describe a restore, or what an ended task has left for an operator."""
    if held := cluster_state.held_canary:
        return "Waiting for a decision", text("on the canary {}", as_node_name(held.node))
    if restore := format_restore_line(cluster_state):
        return restore
    if cluster_state.unrotated_repositories:
        return "Backups need an operator:", "a repository was not rotated after the rollback"
    if cluster_state.breakages:
        return "Needs an operator:", describe_breakages(cluster_state.breakages)
    failing = cluster_state.policies.failing
    return ("Needs an operator:", f"a problem with its {failing}") if failing else None


def _describe_problem(cluster_state: ClusterState) -> tuple[str, str]:
    if cluster_state.problem is ClusterProblem.SILENT:
        return CONNECTION_LABELS.get(cluster_state.reading.connection_problem, "Unreachable"), text(
            "since {}", format_time(cluster_state.reading.since or cluster_state.reading.at, cluster_state.now)
        )
    if cluster_state.problem is ClusterProblem.UNRESPONSIVE:
        return text("{} not responding", format_nodes_with_verb(cluster_state.unresponsive_nodes)), ""
    if cluster_state.problem is ClusterProblem.FLOODED:
        return "Disk full:", text(
            "{} above the flood-stage watermark", format_nodes_with_verb(cluster_state.reading.flood_stage_nodes)
        )
    if cluster_state.problem is ClusterProblem.RED:
        return "Red:", f"{describe_lost_shards(cluster_state)}, so some searches fail"
    cause = (
        text("({})", as_message(get_short_failure_cause(cluster_state.failure)))
        if cluster_state.failure and cluster_state.failure.node in cluster_state.down_nodes
        else ""
    )
    return text("{} down", format_nodes_with_verb(cluster_state.down_nodes)), cause


def _describe_waiting_path(cluster_state: ClusterState, path: UpgradePath, may_act: bool) -> tuple[str, str]:
    step = f"hop {path.begun} of {len(path.hops)} is done" if path.begun else "no node has been changed"
    if path.paused:
        return (
            ("Paused", f"until it is resumed; {step}") if cluster_state.phase is Phase.PATH_BLOCKED else ("", "Pausing")
        )
    if cluster_state.phase is Phase.PATH_BLOCKED:
        reason = "indices are too old" if is_blocked_by_old_indices(cluster_state) else "an issue must be fixed"
        reason = "must be finalized" if path.begun and cluster_state.cluster.kept is not None else reason
        return f"Waiting for {'you' if may_act else 'an operator'}:", f"{step}, and {reason}"
    queued = path.waits is not None and path.waits.kind is WaitKind.QUEUE and path.waits.evidence.get("before")
    if queued:
        return "", f"Starts after {queued}"
    return "", f"Continues automatically; {step}" if path.begun else "Starts automatically"


def _describe_progress(cluster_state: ClusterState, may_act: bool) -> tuple[str, str]:
    task = cluster_state.task
    path = cluster_state.path
    if cluster_state.is_idle:
        return "", _describe_idle_cluster(cluster_state)
    if path is not None and cluster_state.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        return _describe_waiting_path(cluster_state, path, may_act)
    if task is None or cluster_state.phase is Phase.INCOMPLETE:
        return "Incomplete:", "its creation or deletion is in progress, or was interrupted"
    node = as_node_name(cluster_state.failure.node if cluster_state.failure else task.displayed_node or "")
    left_s = estimate_remaining_s(cluster_state)
    activity = choose_task_wording(cluster_state, task).activity.capitalize()
    verb = "Continues" if task.begun_at else "Starts"
    if left_s is not None:
        activity = text(
            "{}, {} remaining ({})",
            activity,
            format_time_estimate(left_s),
            format_time(cluster_state.now + timedelta(seconds=left_s), cluster_state.now),
        )
    if cluster_state.is_in_downtime:
        activity = text("Down as planned for the {}{}", NOUNS[task.kind], describe_remaining_downtime(cluster_state))
    opens = (
        format_time_phrase(at, cluster_state.now)
        if cluster_state.phase is Phase.WINDOW and (at := cluster_state.window_opens_at)
        else ""
    )
    cause = as_message(get_short_failure_cause(cluster_state.failure)) if cluster_state.failure else ""
    gates = ", ".join(list_closed_gates(task.waits))
    return {
        Phase.FAILED: (text("Failed at {}:", node), cause),
        Phase.APPROVAL: ("Waiting for approval", text("of the canary {}", node)),
        Phase.BY_HAND: ("Waiting for work", text("on {}", node)),
        Phase.PAUSED: ("Paused", "until it is resumed"),
        Phase.PREPARES: ("", "Preparing the hosts"),
        Phase.SNAPSHOT: ("", "Waiting for a snapshot"),
        Phase.PAUSES: ("", text("Pausing after {}", node)),
        Phase.ENDS: ("", "Aborting at the next safe point"),
        Phase.WINDOW: ("", text("{} automatically {} (maintenance window)", verb, opens)),
        Phase.LIMITS: ("", f"{verb} automatically when its gates open{gates and f' ({gates})'}"),
        Phase.QUEUE: ("", "Queued"),
        Phase.UNREACHED: ("", "Waiting: the cluster or a host is unreachable"),
    }.get(cluster_state.phase, ("", activity))


def _describe_idle_cluster(cluster_state: ClusterState) -> str:
    health = cluster_state.reading.health
    if health is None:
        return "No response yet"
    if cluster_state.has_mixed_versions:
        return "Running two versions"
    rollback_note = (
        ""
        if cluster_state.cluster.kept is None
        else describe_rollback_data(cluster_state.cluster.kept, cluster_state.now)
    )
    if health.status is not Health.GREEN:
        missing = format_count(health.unassigned + health.initializing, "copy is", "copies are")
        return text(
            "{}: {} missing{}", health.status.capitalize(), missing, rollback_note and text("; has {}", rollback_note)
        )
    if rollback_note:
        return text("Has {}", rollback_note)
    if cluster_state.has_recent_auto_rollback:
        return f"The upgrade failed, and was rolled back to {cluster_state.cluster.version}"
    newer = cluster_state.newer_image
    doubt = "; the status of its policies is unknown" if cluster_state.policies.is_unknown else ""
    return ("Up to date" if newer is None else f"{newer.version} is available") + doubt
