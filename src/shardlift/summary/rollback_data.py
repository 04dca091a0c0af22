"""Descriptions of rollback data, of what a rollback loses, and of why an automatic rollback started."""

from datetime import datetime

from shardlift.messages.formatting import format_release
from shardlift.messages.quoting import command
from shardlift.model import RollbackData, Task, TaskKind, TaskStatus
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Fact, Step, SummaryAction
from shardlift.summary.failure import find_first_failure, get_short_failure_cause
from shardlift.summary.logins import format_login_test_reminder
from shardlift.summary.phase import Phase
from shardlift.summary.wording import as_message, as_node_name, format_bytes, format_time, join_text, text, to_sentence

NOTHING_LOST = "The new version accepted no writes, so the rollback loses no data."
_ROLLBACK_DATA_TASKS = frozenset({TaskKind.UPGRADING, TaskKind.ROLLING_BACK})


def describe_rollback_losses(rollback_data: RollbackData, now: datetime) -> tuple[str, ...]:
    """Return the data loss warnings that an operator must see before confirming a rollback."""
    return (
        text(
            "Everything written since {} will be lost, including documents, indices and settings.",
            format_time(rollback_data.since, now, dated=True),
        ),
        "Users and passwords are also rolled back, which may include Shardlift's own account.",
    )


def format_rollback_data_size(rollback_data: RollbackData) -> str:
    return (
        text("{} of rollback data", format_bytes(rollback_data.size_bytes))
        if rollback_data.size_bytes
        else "rollback data"
    )


def describe_rollback_data(rollback_data: RollbackData, now: datetime) -> str:
    """Return a phrase such as "1.2 GiB of rollback data for OpenSearch 2.19.4, since 02:08"."""
    old = format_release(rollback_data.release)
    return text(
        "{} for {}, since {}", format_rollback_data_size(rollback_data), old, format_time(rollback_data.since, now)
    )


def build_rollback_data_fact(cluster_state: ClusterState) -> Fact | None:
    """Build a fact that reminds the operator of the rollback data on the hosts.

    Returns None if there is no rollback data, or while the upgrade or its rollback is running.
    """
    rollback_data = cluster_state.cluster.kept
    task = cluster_state.task
    if rollback_data is None or (
        cluster_state.cluster.busy_with is not None and task is not None and task.kind in _ROLLBACK_DATA_TASKS
    ):
        return None
    return Fact("rollback", describe_rollback_data(rollback_data, cluster_state.now))


def explain_automatic_rollback(cluster_state: ClusterState) -> str:
    """Describe the failure that triggered an automatic rollback."""
    row = find_first_failure(cluster_state.undone_upgrade)
    where = (
        text(" at {}: {}", as_node_name(row.node), as_message(to_sentence(get_short_failure_cause(row))))
        if row
        else "."
    )
    return text("The upgrade failed{} {}", where, NOTHING_LOST)


def list_rollback_options(cluster_state: ClusterState, upgrade: Task | None) -> tuple[Step, ...]:
    """Return the finalize and rollback steps that are currently allowed.

    `upgrade` is the task that saved the rollback data.
    """
    cluster = cluster_state.cluster
    task = cluster_state.task
    rollback_data = cluster_state.cluster.kept
    if rollback_data is None or task is None or cluster.busy_with is not None:
        return ()
    if cluster_state.superseded and (task.id != rollback_data.task_id or cluster_state.undone_by is not None):
        return ()
    if task.kind is TaskKind.ROLLING_BACK and cluster_state.phase is Phase.FAILED and not task.plan.automatic:
        return ()  # the failed rollback must be retried instead

    def make_action(kind: ActionKind, label: str) -> tuple[SummaryAction, ...]:
        cli_command = command("shardlift task {} {}", kind, task.id)
        return (SummaryAction(kind, label, cli_command, cluster_id=cluster.id, task_id=task.id),)

    healthy = (
        cluster_state.problem is None
        and not cluster_state.has_mixed_versions
        and cluster_state.phase is not Phase.FAILED
    )
    healthy = healthy and (task.status is TaskStatus.SUCCESS or cluster_state.reading.health is not None)
    logins = format_login_test_reminder(upgrade, "first")
    finalize = Step(
        "To keep the new version, finalize the upgrade",
        join_text(("This deletes the rollback data. Until then, nodes cannot be upgraded, moved or replaced.", logins)),
        actions=make_action(ActionKind.FINALIZE, "Finalize"),
    )
    rollback = Step(
        join_text(("Or roll back" if healthy or cluster_state.phase is Phase.FAILED else "You can roll back",
                text("all nodes to {}", format_release(rollback_data.release)))),
        text(
            "This loses all writes since {}, and requires an administrator.",
            format_time(rollback_data.since, cluster_state.now),
        ),
        actions=make_action(ActionKind.ROLLBACK, "Roll back"),
    )  # fmt: skip
    return (finalize, rollback) if healthy else (rollback,)
