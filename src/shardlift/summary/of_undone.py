"""The summary of an upgrade that a rollback or a rejection is undoing, or has undone."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import TaskStatus
from shardlift.summary.data import AuditRecord, State, Step, Summary
from shardlift.summary.facts import version
from shardlift.summary.failure import around_cause, cause_of, what_failed, whole_cause
from shardlift.summary.modes import RejectionWording, RollbackWording, choose_wording
from shardlift.summary.of_cluster import check_upgrade
from shardlift.summary.standing import Standing
from shardlift.summary.wording import NOUNS, at_time, joined, message, named, sentence, text
from shardlift.text.printed import command


def undone_summary(
    standing: Standing, target: str, rejected: AuditRecord | None, remedies: tuple[Step, ...]
) -> Summary:
    """Summarize a rolled-back or rejected upgrade to `target`. `remedies` are the steps that address its failure."""
    task, back, row = standing.task, standing.undone_by, standing.failure
    assert task is not None, "the caller has looked"
    assert back is not None, "the caller has looked"
    old = next((node.from_version for node in task.plan.nodes if node.from_version), "the old version")
    wording, began = choose_wording(standing, back), at_time(back.created_at, standing.now)
    assert isinstance(wording, RollbackWording | RejectionWording), "only these undo an upgrade"
    said, detail = wording.describe_undone(target, old, began, rejected.who if rejected else "An operator")
    state, steps = State.TROUBLE if back.plan.automatic else State.UNKNOWN, tuple[Step, ...]()
    if back.plan.automatic and back.status is TaskStatus.SUCCESS:
        again = check_upgrade(standing.cluster, "Plan a new upgrade", standing.reference or task.image_id)
        steps = (*remedies, Step("Then upgrade again", "This task cannot be retried.", actions=(again,)))
    if back.status not in {TaskStatus.RUNNING, TaskStatus.SUCCESS}:
        see = command("shardlift task show {}", back.id)
        state, steps = State.TROUBLE, (Step(f"See why the {NOUNS[back.kind]} did not succeed", command=see),)
    summary = Summary(state, text("{}: {}", standing.cluster.name, said), detail, (), (version(standing),), steps)
    if row is None or task.rejected:  # a rejection only marks the waiting sub-step as failed
        return summary
    cause = text("{} {}: {}", named(row.node), what_failed(row), message(sentence(cause_of(row))))
    return replace(summary, detail=joined((cause, detail)), log=around_cause(row), cause=whole_cause(row))
