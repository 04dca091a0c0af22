"""The summary of an upgrade that a rollback or a rejection is undoing, or has undone."""

from dataclasses import replace

from shardlift.messages.quoting import command
from shardlift.model import TaskStatus
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.cluster_summary import make_check_upgrade_action
from shardlift.summary.data import AuditRecord, Step, Summary, SummaryState
from shardlift.summary.facts import build_version_fact
from shardlift.summary.failure import (
    describe_failed_step,
    get_full_failure_cause,
    get_log_excerpt,
    get_short_failure_cause,
)
from shardlift.summary.modes import RejectionWording, RollbackWording, choose_task_wording
from shardlift.summary.wording import NOUNS, as_message, as_node_name, format_time_phrase, join_text, text, to_sentence


def summarize_undone_upgrade(
    cluster_state: ClusterState, target: str, rejected: AuditRecord | None, remedies: tuple[Step, ...]
) -> Summary:
    """Summarize a rolled-back or rejected upgrade to `target`. `remedies` are the steps that address its failure."""
    task = cluster_state.task
    undo_task = cluster_state.undone_by
    row = cluster_state.failure
    assert task is not None, "checked by the caller"
    assert undo_task is not None, "checked by the caller"
    old = next((node.from_version for node in task.plan.nodes if node.from_version), "the old version")
    wording = choose_task_wording(cluster_state, undo_task)
    started = format_time_phrase(undo_task.created_at, cluster_state.now)
    assert isinstance(wording, RollbackWording | RejectionWording), "only rollbacks and rejections undo an upgrade"
    headline, detail = wording.describe_undone_upgrade(
        target, old, started, rejected.actor if rejected else "An operator"
    )
    state = SummaryState.TROUBLE if undo_task.plan.automatic else SummaryState.UNKNOWN
    steps = tuple[Step, ...]()
    if undo_task.plan.automatic and undo_task.status is TaskStatus.SUCCESS:
        upgrade_action = make_check_upgrade_action(
            cluster_state.cluster, "Plan a new upgrade", cluster_state.reference or task.image_id
        )
        steps = (*remedies, Step("Then upgrade again", "This task cannot be retried.", actions=(upgrade_action,)))
    if undo_task.status not in {TaskStatus.RUNNING, TaskStatus.SUCCESS}:
        see = command("shardlift task show {}", undo_task.id)
        state, steps = (
            SummaryState.TROUBLE,
            (Step(f"See why the {NOUNS[undo_task.kind]} did not succeed", command=see),),
        )
    summary = Summary(
        state,
        text("{}: {}", cluster_state.cluster.name, headline),
        detail,
        (),
        (build_version_fact(cluster_state),),
        steps,
    )
    if row is None or task.rejected:  # a rejection only marks the waiting sub-step as failed
        return summary
    cause = text(
        "{} {}: {}",
        as_node_name(row.node),
        describe_failed_step(row),
        as_message(to_sentence(get_short_failure_cause(row))),
    )
    return replace(
        summary, detail=join_text((cause, detail)), log=get_log_excerpt(row), cause=get_full_failure_cause(row)
    )
