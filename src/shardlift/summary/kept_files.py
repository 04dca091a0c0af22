"""Descriptions of rollback data, of what a rollback loses, and of why an automatic rollback started."""

from __future__ import annotations

from datetime import datetime

from shardlift.model import Kept, Task, TaskKind, TaskStatus
from shardlift.summary.data import Action, ActionKind, Fact, Step
from shardlift.summary.failure import cause_of, first_failure
from shardlift.summary.logins import remind_of_logins
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.summary.wording import joined, message, named, sentence, size, text, when
from shardlift.text.printed import command
from shardlift.text.readable import release_name

NOTHING_LOST = "The new version accepted no writes, so the rollback loses no data."
_OWN = frozenset({TaskKind.UPGRADING, TaskKind.ROLLING_BACK})


def losses(kept: Kept, now: datetime) -> tuple[str, ...]:
    """Return the data loss warnings that an operator must see before confirming a rollback."""
    return (
        text(
            "Everything written since {} will be lost, including documents, indices and settings.",
            when(kept.since, now, dated=True),
        ),
        "Users and passwords are also rolled back, which may include Shardlift's own account.",
    )


def kept_size(kept: Kept) -> str:
    return text("{} of rollback data", size(kept.size_bytes)) if kept.size_bytes else "rollback data"


def kept_words(kept: Kept, now: datetime) -> str:
    """Return a phrase such as "1.2 GiB of rollback data for OpenSearch 2.19.4, since 02:08"."""
    old = release_name(kept.release)
    return text("{} for {}, since {}", kept_size(kept), old, when(kept.since, now))


def kept_fact(standing: Standing) -> Fact | None:
    """Return a reminder of any rollback data, except while the upgrade or its rollback is running."""
    kept, task = standing.cluster.kept, standing.task
    if kept is None or (standing.cluster.busy_with is not None and task is not None and task.kind in _OWN):
        return None
    return Fact("rollback", kept_words(kept, standing.now))


def why_returned(standing: Standing) -> str:
    """Describe the failure that triggered an automatic rollback."""
    row = first_failure(standing.undone)
    where = text(" at {}: {}", named(row.node), message(sentence(cause_of(row)))) if row else "."
    return text("The upgrade failed{} {}", where, NOTHING_LOST)


def ways(standing: Standing, upgrade: Task | None) -> tuple[Step, ...]:
    """Return the finalize and rollback steps that are currently allowed.

    `upgrade` is the task that saved the rollback data.
    """
    cluster, task, kept = standing.cluster, standing.task, standing.cluster.kept
    if kept is None or task is None or cluster.busy_with is not None:
        return ()
    if standing.superseded and (task.id != kept.task_id or standing.undone_by is not None):
        return ()
    if task.kind is TaskKind.ROLLING_BACK and standing.phase is Phase.FAILED and not task.plan.automatic:
        return ()  # the failed rollback must be retried instead

    def action(kind: ActionKind, label: str) -> tuple[Action, ...]:
        how = command("shardlift task {} {}", kind, task.id)
        return (Action(kind, label, how, cluster_id=cluster.id, task_id=task.id),)

    well = standing.trouble is None and not standing.is_mixed and standing.phase is not Phase.FAILED
    well = well and (task.status is TaskStatus.SUCCESS or standing.seen.health is not None)
    logins = remind_of_logins(upgrade, "first")
    free = Step(
        "To keep the new version, finalize the upgrade",
        joined(("This deletes the rollback data. Until then, nodes cannot be upgraded, moved or replaced.", logins)),
        actions=action(ActionKind.FINALIZE, "Finalize"),
    )
    back = Step(
        joined(("Or roll back" if well or standing.phase is Phase.FAILED else "You can roll back",
                text("all nodes to {}", release_name(kept.release)))),
        text("This loses all writes since {}, and requires an administrator.", when(kept.since, standing.now)),
        actions=action(ActionKind.ROLLBACK, "Roll back"),
    )  # fmt: skip
    return (free, back) if well else (back,)
