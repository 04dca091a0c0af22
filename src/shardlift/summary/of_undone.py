"""The summary of an upgrade that a rollback or a rejection turns round, or has turned round."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import Task, TaskKind, TaskStatus
from shardlift.summary.data import AuditRecord, State, Step, Summary
from shardlift.summary.facts import version
from shardlift.summary.failure import around_cause, cause_of, what_failed, whole_cause
from shardlift.summary.kept_files import NOTHING_LOST
from shardlift.summary.of_cluster import check_upgrade
from shardlift.summary.standing import Standing
from shardlift.summary.wording import NOUNS, at_time, joined, message, named, sentence, some, text
from shardlift.text.printed import command

_RETURNS = {TaskStatus.RUNNING: "is returning", TaskStatus.SUCCESS: "has returned"}


def undone_summary(
    standing: Standing, target: str, rejected: AuditRecord | None, remedies: tuple[Step, ...]
) -> Summary:
    """`target`: the release of the upgrade. `remedies`: those for its failure."""
    task, back, row = standing.task, standing.undone_by, standing.failure
    assert task is not None, "the caller has looked"
    assert back is not None, "the caller has looked"
    old = next((node.from_version for node in task.plan.nodes if node.from_version), "the old version")
    said, began = _what_happened(back, target, old), at_time(back.created_at, standing.now)
    if back.kind is TaskKind.REJECTING:
        detail: str = text("{} rejected it {}.", rejected.who if rejected else "Someone", began)
    else:
        detail = NOTHING_LOST if back.plan.automatic else text("The rollback to {} began {}.", old, began)
    state, steps = State.TROUBLE if back.plan.automatic else State.UNKNOWN, tuple[Step, ...]()
    if back.plan.automatic and back.status is TaskStatus.SUCCESS:
        again = check_upgrade(standing.cluster, "Plan it again", standing.reference or task.image_id)
        steps = (*remedies, Step("Then upgrade again", "Nobody can retry this task.", actions=(again,)))
    if back.status not in _RETURNS:
        see = command("shardlift task show {}", back.id)
        state, steps = State.TROUBLE, (Step(f"See why the {NOUNS[back.kind]} has not succeeded", command=see),)
    summary = Summary(state, text("{}: {}", standing.cluster.name, said), detail, (), (version(standing),), steps)
    if row is None or back.kind is TaskKind.REJECTING:  # its sub-step has only ended with the rejection
        return summary
    cause = text("{} {}: {}", named(row.node), what_failed(row), message(sentence(cause_of(row))))
    return replace(summary, detail=joined((cause, detail)), log=around_cause(row), cause=whole_cause(row))


def _what_happened(back: Task, target: str, old: str) -> str:
    how = _RETURNS.get(back.status)
    if back.kind is TaskKind.REJECTING:
        return text("the canary {} was rejected{}", some(back.total), f", and {how} to {old}" if how else "")
    if back.plan.automatic:
        return f"the upgrade to {target} has failed" + (f", and the cluster {how} to {old} by itself" if how else "")
    was = {TaskStatus.RUNNING: "is being", TaskStatus.SUCCESS: "was"}.get(back.status, "is not yet")
    return f"the upgrade to {target} {was} rolled back"
