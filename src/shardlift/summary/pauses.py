"""What a pause would hold, and the summary of paused work that has no running task."""

from shardlift.messages.quoting import command
from shardlift.model import Task, TaskStatus, Wait
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Fact, Summary, SummaryAction, SummaryState
from shardlift.summary.facts import build_action_required_fact, describe_client_impact
from shardlift.summary.wording import as_message, join_text, text


def describe_later_work(cluster_state: ClusterState, task: Task) -> str:
    """Name the hop or the cluster that follows the task, or return an empty string if none does."""
    path = cluster_state.path
    if path is not None and (hop := path.find_hop_number(task.id)) and hop < len(path.hops):
        return f"hop {hop + 1}"
    return next(iter(cluster_state.later_clusters), "")


def can_pause(cluster_state: ClusterState, task: Task) -> bool:
    """Return whether the service would accept a pause of this running task."""
    is_running = task.status is TaskStatus.RUNNING and not (task.aborting or task.rejected)
    return task.can_be_held or (is_running and bool(describe_later_work(cluster_state, task)))


def make_cluster_control(cluster_state: ClusterState, kind: ActionKind, *, main: bool = False) -> SummaryAction:
    cluster = cluster_state.cluster
    return SummaryAction(kind, kind.capitalize(), command("shardlift task {} {}", kind, cluster.name), main, cluster.id)


def summarize_paused_job(
    cluster_state: ClusterState, wait: Wait, where: str, detail: str, fact: Fact, *, may_act: bool
) -> Summary:
    """Summarize an upgrade path or a rebuild that waits for a resume. `where` follows "is paused"."""
    who = "you resume" if may_act else "an operator resumes"
    cause = as_message(f"Waiting for {wait.reason}.") if wait.rules else ""
    reason = "Nothing continues automatically"
    facts = (
        build_action_required_fact(cluster_state, may_act=may_act, answer="Yes", reason=reason),
        describe_client_impact(cluster_state),
        fact,
    )
    headline = text("{} is paused {} until {} it", cluster_state.cluster.name, where, who)
    resume = make_cluster_control(cluster_state, ActionKind.RESUME, main=True)
    return Summary(SummaryState.NEEDS_OPERATOR, headline, join_text((cause, detail)), (resume,), facts)
