"""The extra status details shown with the summary while a task is watched in a terminal."""

import re
from dataclasses import dataclass

from shardlift.errors import ConnectionProblem
from shardlift.model import Health, Task, TaskStatus
from shardlift.model.downtime import measure_downtime_s
from shardlift.model.task import IMAGE_CHANGING_KINDS, describe_failure
from shardlift.summary.cluster_state import ClusterState, get_last_membership_change
from shardlift.summary.connection_summary import CONNECTION_LABELS
from shardlift.summary.facts import describe_client_impact
from shardlift.summary.modes import choose_task_wording
from shardlift.summary.wording import format_count, format_node_list, format_timespan

_OFFER = re.compile(r"; `shardlift task rollback [^;]{1,200}")  # only in messages that earlier releases stored


@dataclass(frozen=True, slots=True)
class LiveStatus:
    """Status texts for the live task view, each empty if it does not apply.

    `version` is the target of an upgrade, and `result` describes a successful task.
    """

    title: str
    version: str
    health: str
    clients: str
    releases: str
    result: str
    notes: str


def build_live_status(cluster_state: ClusterState) -> LiveStatus:
    task = cluster_state.task
    target = cluster_state.target
    now = (
        ("", "", "")
        if cluster_state.superseded
        else (
            _describe_health(cluster_state),
            _describe_client_impact(cluster_state),
            _describe_mixed_versions(cluster_state),
        )
    )
    if task is None:
        return LiveStatus("", "", *now, "", "")
    end = (
        _describe_success(cluster_state, task) if task.status is TaskStatus.SUCCESS else "",
        _extract_failure_notes(cluster_state, task),
    )
    version = str(target.version) if task.kind in IMAGE_CHANGING_KINDS and target is not None else ""
    return LiveStatus(choose_task_wording(cluster_state, task).title, version, *now, *end)


def _describe_health(cluster_state: ClusterState) -> str:
    health = cluster_state.reading.health
    if cluster_state.is_in_downtime:
        down = "down" if cluster_state.unattended else "down as planned"
        return "a node is running without its data" if cluster_state.is_serving_without_data else down
    if health is None:
        problem = CONNECTION_LABELS.get(cluster_state.reading.connection_problem, "not responding")
        if cluster_state.is_electing and cluster_state.reading.connection_problem is ConnectionProblem.NO_MASTER:
            problem = "electing a new master, as planned"
        return "" if cluster_state.reading.since is None else problem.lower()
    if missing := (*cluster_state.stranded_nodes, *cluster_state.down_nodes):
        return f"{health.status}; {format_node_list(missing)} {'is' if len(missing) == 1 else 'are'} down"
    if cluster_state.unresponsive_nodes:
        return f"{health.status}; no response from {format_node_list(cluster_state.unresponsive_nodes)}"
    present = {node.name for node in cluster_state.reading.nodes}
    if (
        health.status is Health.YELLOW
        and health.unassigned
        and (down_nodes := sorted(cluster_state.expected_down_nodes - present))
    ):
        return (
            f"yellow as expected: {format_count(health.unassigned, 'replica')} "
            f"waiting for {format_node_list(down_nodes)}"
        )
    copies = (
        (health.unassigned, "copy is unassigned", "copies are unassigned"),
        (health.initializing, "copy is recovering", "copies are recovering"),
        (health.relocating, "copy is relocating", "copies are relocating"),
    )
    busy = ", ".join(format_count(*entry) for entry in copies if entry[0])
    return f"{health.status}: {busy}" if busy else str(health.status)


def _describe_client_impact(cluster_state: ClusterState) -> str:
    if cluster_state.reading.health is None and not cluster_state.is_serving_without_data:
        return "get no response until the cluster is back" if cluster_state.is_in_downtime else ""
    fact = describe_client_impact(cluster_state)
    return f"{fact.why[:1].lower()}{fact.why[1:]}"


def _describe_mixed_versions(cluster_state: ClusterState) -> str:
    """List the nodes by version if they differ, such as "es-2 runs 3.8.0; es-1 and es-3 run 2.19.4"."""
    by_version: dict[str, list[str]] = {}
    for node in (
        sorted(cluster_state.reading.nodes, key=lambda member: member.name) if cluster_state.has_mixed_versions else ()
    ):
        by_version.setdefault(str(node.version), []).append(node.name)
    return "; ".join(
        f"{format_node_list(names)} {'runs' if len(names) == 1 else 'run'} {version}"
        for version, names in by_version.items()
    )


def _extract_failure_notes(cluster_state: ClusterState, task: Task) -> str:
    """Extract the notes on recovery and unrestored settings from the task's failure message.

    The failure cause is removed, because the summary already shows it.
    """
    row = cluster_state.failure
    message = task.fail_message or ""
    if cluster_state.undone_by is not None and task.status is not TaskStatus.SUCCESS:
        return ""  # the summary describes the recovery
    cause = describe_failure(row.node, row.order, row.name, row.evidence.get("error")) if row else ""
    return _OFFER.sub("", message.removeprefix(cause).removeprefix("; "))


def _describe_success(cluster_state: ClusterState, task: Task) -> str:
    """Describe the result of a successful task.

    The cluster health is included only if it was read after the task ended. An empty `fail_message` is reported as "all
    settings restored", because a successful task sets it only if something was not restored.
    """
    ended = task.ended_at or cluster_state.now
    took = format_timespan((ended - (task.begun_at or task.created_at)).total_seconds())
    reading = cluster_state.reading
    details = (
        [str(reading.health.status)]
        if reading.health and not cluster_state.superseded and reading.at >= get_last_membership_change(task)
        else []
    )
    details += (
        [f"down for {format_timespan(down_s)}"]
        if (down_s := measure_downtime_s(task, cluster_state.undone_upgrade)) is not None
        else []
    )
    details += [] if task.fail_message else ["all settings restored"]
    wording = choose_task_wording(cluster_state, task)
    return ", ".join((f"{cluster_state.cluster.name} {wording.result}{wording.describe_duration(took)}", *details))
