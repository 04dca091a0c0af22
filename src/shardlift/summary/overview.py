"""The one-sentence overview of all clusters."""

from collections import Counter
from collections.abc import Sequence

from shardlift.model import Health
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import SummaryState


def format_overview_headline(clusters: Sequence[ClusterState], *, may_act: bool) -> str:
    """Return the headline of the cluster overview.

    It counts the clusters that need attention. If there are none, it counts the clusters with running tasks.
    """
    states = Counter(cluster_state.state for cluster_state in clusters if not cluster_state.is_interrupted)
    total = len(clusters)
    audience = "you" if may_act else "an operator"
    urgent = (
        (total - states.total(), "has a task that no process is running", "have tasks that no process is running"),
        (states[SummaryState.TROUBLE], "has a problem", "have problems"),
        (states[SummaryState.NEEDS_OPERATOR], f"is waiting for {audience}", f"are waiting for {audience}"),
    )
    in_progress = (
        (states[SummaryState.RUNNING] + states[SummaryState.WAITING], "has a running task", "have running tasks"),
        (states[SummaryState.UNKNOWN], "has not responded yet", "have not responded yet"),
    )
    rolled_back = sum(cluster_state.has_recent_auto_rollback for cluster_state in clusters)
    with_rollback_data = sum(bool(cluster_state.cluster.kept) for cluster_state in clusters)
    notable = (
        (rolled_back, "was rolled back after a failed upgrade", "were rolled back after a failed upgrade"),
        (with_rollback_data, "has rollback data", "have rollback data"),
    )
    for kinds in (urgent, in_progress, notable):
        if parts := [(number, singular if number == 1 else many) for number, singular, many in kinds if number]:
            first = f"{f'{parts[0][0]} of {total} clusters' if total > 1 else 'Your cluster'} {parts[0][1]}"
            return ", and ".join((first, *(f"{number} {phrase}" for number, phrase in parts[1:])))
    if total <= 1:
        return "Your cluster needs no action" if total else "No clusters yet"
    newer = states[SummaryState.UPGRADABLE]
    return f"None of the {total} clusters needs action{f', and {newer} can be upgraded' if newer else ''}"


def needs_no_attention(cluster_state: ClusterState) -> bool:
    """Return whether a cluster is healthy and has nothing else to report.

    A cluster list can show a count of such clusters instead of a row for each.
    """
    green = cluster_state.reading.health is not None and cluster_state.reading.health.status is Health.GREEN
    is_notable = (
        cluster_state.has_mixed_versions
        or cluster_state.has_recent_auto_rollback
        or cluster_state.cluster.kept is not None
        or cluster_state.policies.is_unknown
    )
    return cluster_state.state in {SummaryState.UPGRADABLE, SummaryState.OK} and green and not is_notable


def describe_healthy_clusters(healthy: Sequence[ClusterState], *, more: bool) -> str:
    """Return one line that summarizes the clusters that need no attention.

    Set `more` if other clusters are listed above this line.
    """
    if not more:
        return f"All {len(healthy)} are green"
    newer = sum(cluster_state.state is SummaryState.UPGRADABLE for cluster_state in healthy)
    return f"{len(healthy)} more are green{f'; {newer} can be upgraded' if newer else ''}"
