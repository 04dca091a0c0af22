"""The facts that several summaries share."""

from datetime import datetime

from shardlift.errors import ConnectionProblem
from shardlift.messages.formatting import format_names
from shardlift.model import TaskStatus
from shardlift.model.downtime import has_left_cluster_down
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.model.time_series import LoadCounters
from shardlift.planning.advice.connection import ACCESS_PROBLEMS
from shardlift.planning.snapshots import SnapshotCoverage
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.connection_summary import CONNECTION_LABELS
from shardlift.summary.data import Fact
from shardlift.summary.phase import Phase
from shardlift.summary.wording import (
    ENGINES,
    format_count,
    format_engine_version,
    format_ms,
    format_nodes_with_verb,
    format_time,
    text,
)

_SLOWDOWN_FACTOR = 1.5  # relative to the baseline latency
_MIN_SLOWDOWN_MS = 20  # the latency must also rise by this much


def build_action_required_fact(
    cluster_state: ClusterState, *, may_act: bool, answer: str = "No", reason: str = ""
) -> Fact:
    """Build the "Action required" fact from `answer` and `reason`.

    If the cluster has a problem, the fact reports that problem instead.
    """
    label = "Action required" if may_act else "Operator action required"
    if cluster_state.problem is ClusterProblem.SILENT:
        return Fact(
            label, "Yes", CONNECTION_LABELS.get(cluster_state.reading.connection_problem, "The cluster is unreachable")
        )
    if cluster_state.down_nodes:
        return Fact(label, "Yes", text("{} down", format_nodes_with_verb(cluster_state.down_nodes)))
    if cluster_state.problem is ClusterProblem.RED:
        return Fact(label, "Yes", "The cluster is red")
    if cluster_state.reading.flood_stage_nodes:
        return Fact(
            label, "Yes", text("{} out of disk space", format_nodes_with_verb(cluster_state.reading.flood_stage_nodes))
        )
    if names := cluster_state.unresponsive_nodes:
        answer, reason = "If this persists", text("{} not responding", format_nodes_with_verb(names))
    if (
        cluster_state.reading.health is None
        and answer == "No"
        and not (cluster_state.expected_down_nodes or cluster_state.is_in_downtime or cluster_state.is_electing)
    ):
        return Fact(label, "Unknown", "Querying the cluster")
    return Fact(label, answer, reason)


def describe_client_impact(cluster_state: ClusterState) -> Fact:
    """Return the fact that reports whether the cluster's clients are affected."""
    label = "Clients affected"
    reading = cluster_state.reading
    if cluster_state.is_serving_without_data:
        return Fact(label, "Yes", "They can reach an empty node, and their writes to it will be lost")
    if reading.health is None:
        return Fact(label, *_describe_unreachable_impact(cluster_state))
    if cluster_state.problem is ClusterProblem.RED or reading.flood_stage_nodes:
        indices = format_count(len(reading.unavailable_shards), "index", "indices")
        lost = f"Searches fail on {'some indices' if reading.has_uncounted_shards else indices}"
        full = Fact(label, "Possibly", "Writes fail on every index with a shard on a full disk")
        return Fact(label, "Yes", lost) if reading.has_unavailable_shards else full
    before = None if cluster_state.is_idle else cluster_state.series.before
    slow = "Requests that involve an unresponsive node can be delayed" if cluster_state.unresponsive_nodes else ""
    if (
        concern := _describe_restore_impact(cluster_state)
        or slow
        or _describe_load_balancer_risk(cluster_state)
        or (reading.load is not None and _describe_slowdown(reading.load, before))
    ):
        return Fact(label, "Possibly", concern)
    if cluster_state.down_nodes and reading.health.unassigned:
        return Fact(
            label,
            "No",
            f"{format_count(reading.health.unassigned, 'copy is', 'copies are')} missing: do not stop another node",
        )
    return Fact(label, "No", _describe_search_latency(reading.load, before))


def _describe_restore_impact(cluster_state: ClusterState) -> str:
    if closed := {name for entry in cluster_state.restores.unfinished for name in entry.closed}:
        return f"Searches and writes fail on {format_count(len(closed), 'closed index', 'closed indices')}"
    if restoring := sum(index.is_running for index in cluster_state.reading.restores):
        return f"{format_count(restoring, 'index is', 'indices are')} unavailable until restored"
    return "An index is unavailable until restored" if cluster_state.restores.starting else ""


def _describe_unreachable_impact(cluster_state: ClusterState) -> tuple[str, str]:
    if cluster_state.is_in_downtime:
        return "Yes", "They get no response until the cluster is back"
    if cluster_state.reading.since is None:
        return "Unknown", "Querying the cluster"
    if cluster_state.task is not None and has_left_cluster_down(cluster_state.task) and not cluster_state.superseded:
        return "Yes", "They get no response"
    if cluster_state.reading.connection_problem is ConnectionProblem.NO_MASTER:
        electing = "Possibly", "Writes wait until the new master is elected"
        return electing if cluster_state.is_electing else ("Yes", "Writes fail without a master")
    if cluster_state.reading.connection_problem in ACCESS_PROBLEMS:
        return "Unknown", "The nodes are running, but Shardlift has no access"
    return "Unknown", "Shardlift cannot reach the cluster, so clients may not be able to either"


def _describe_load_balancer_risk(cluster_state: ClusterState) -> str:
    task = cluster_state.task
    out = (
        task is not None
        and cluster_state.phase is Phase.FAILED
        and cluster_state.cluster.traffic_hook
        and has_left_cluster_down(task)
    )
    return "The restart has not finished, so the load balancer may have no nodes" if out else ""


def _describe_slowdown(now: LoadCounters, before: LoadCounters | None) -> str:
    if now.refused:
        return f"Nodes recently rejected {format_count(now.refused, 'request')}"
    usual = before or LoadCounters()
    for label, latency, baseline in (
        ("Searches", now.search_ms, usual.search_ms),
        ("Writes", now.write_ms, usual.write_ms),
    ):
        if (
            latency is not None
            and baseline is not None
            and latency > max(baseline * _SLOWDOWN_FACTOR, baseline + _MIN_SLOWDOWN_MS)
        ):
            return text("{} take {} instead of {}", label, format_ms(latency), format_ms(baseline))
    return ""


def _describe_search_latency(now: LoadCounters | None, before: LoadCounters | None) -> str:
    latency = (now or LoadCounters()).search_ms
    baseline = (before or LoadCounters()).search_ms
    if latency is None:
        return "Every shard has an available copy"
    if baseline is None:
        return text("Searches take {}", format_ms(latency))
    earlier = (
        "as before"
        if format_ms(latency) == format_ms(baseline)
        else text("compared with {} before", format_ms(baseline))
    )
    return text("Searches take {}, {}", format_ms(latency), earlier)


def build_version_fact(cluster_state: ClusterState) -> Fact:
    """Return the cluster's release, or the source and target versions if the task changes it."""
    cluster = cluster_state.cluster
    task = cluster_state.task
    target = cluster_state.target
    if task is None or task.kind not in IMAGE_CHANGING_KINDS or target is None:
        return Fact("Version", format_engine_version(cluster.engine, cluster.version))
    before = next((node.from_version for node in task.plan.nodes if node.from_version), str(cluster.version))
    other = cluster.engine is not target.engine and task.status is not TaskStatus.SUCCESS
    engines = f"{ENGINES[cluster.engine]} to {ENGINES[target.engine]}" if other else ENGINES[target.engine]
    return Fact("Version", f"{before} to {target.version}", engines)


def describe_node_versions(cluster_state: ClusterState) -> str:
    """Describe the versions that the nodes report, such as "2 nodes run 3.8.0, and 4 nodes run 2.19.4"."""
    releases = sorted({node.release for node in cluster_state.reading.nodes}, reverse=True)
    counts = [
        (sum(node.release == release for node in cluster_state.reading.nodes), release[1]) for release in releases
    ]
    return ", and ".join(f"{format_count(number, 'node runs', 'nodes run')} {version}" for number, version in counts)


def describe_last_snapshot(snapshots: SnapshotCoverage | None, now: datetime) -> Fact:
    label = "Last snapshot"
    if snapshots is None or snapshots.missing is None:
        return Fact(label, "Unknown")
    if not snapshots.indices:
        return Fact(label, "Not needed", "There are no indices")
    if snapshots.unsafe:
        last = (
            "No complete backup"
            if snapshots.missing or not snapshots.oldest_at
            else format_time(snapshots.oldest_at, now)
        )
        return Fact(label, last, "A rollback made a repository unsafe. See shardlift docs snapshots", warns=True)
    if snapshots.failed:
        last = (
            "No complete backup"
            if snapshots.missing or not snapshots.oldest_at
            else format_time(snapshots.oldest_at, now)
        )
        return Fact(label, last, describe_failed_repositories(snapshots), warns=True)
    if snapshots.missing:
        none = len(snapshots.missing) == snapshots.indices
        missing = f"{format_count(len(snapshots.missing), 'index', 'indices')} of {snapshots.indices:,}"
        reason = "No index is in a snapshot" if none else f"Not in any snapshot: {missing}"
        return Fact(label, "None" if none else "Incomplete", reason + format_version_note(snapshots), warns=True)
    every = "the only index" if snapshots.indices == 1 else f"all {snapshots.indices:,} indices"
    every += " of that time" if snapshots.later_indices else ""
    last = format_time(snapshots.oldest_at, now) if snapshots.oldest_at else "Complete"
    return Fact(label, last, f"It contains {every}{format_unverified_note(snapshots)}{format_version_note(snapshots)}")


def describe_failed_repositories(snapshots: SnapshotCoverage) -> str:
    """Return a sentence that lists the repositories that failed verification."""
    return (
        f"{'Repository' if len(snapshots.failed) == 1 else 'Repositories'} "
        f"{format_names(snapshots.failed)} failed verification"
    )


def format_version_note(snapshots: SnapshotCoverage) -> str:
    """Return the sentences to append if a partly upgraded cluster limits the use of its snapshots, or nothing."""
    old = snapshots.old_version
    if not snapshots.for_rollback:
        return f". It cannot be used for a rollback to {old}" if snapshots.too_new else ""
    note = f". Newer snapshots cannot be used for a rollback to {old}" if snapshots.too_new else ""
    if snapshots.is_estimated and not snapshots.missing:
        note += ". No task recorded the start of this upgrade, so verify that the snapshot is older"
    return note


def format_unverified_note(snapshots: SnapshotCoverage) -> str:
    """Return a sentence to append if a backup is unverified, or an empty string."""
    return ". Its repository is unverified" if snapshots.unverified else ""
