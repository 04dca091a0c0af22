"""The step for snapshot repositories that a rollback could not rotate."""

from dataclasses import replace

from shardlift.planning.advice.rotation import advise_unrotated, describe_unrotated
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary, SummaryState
from shardlift.summary.wording import as_message, text, to_sentence


def add_rotation_step(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Ask an operator to make backups safe again. Only a problem of the cluster or a task is more urgent."""
    if not (unrotated := cluster_state.unrotated_repositories):
        return summary
    cluster = cluster_state.cluster
    remedy = advise_unrotated(cluster.name, cluster.abandoned[-1])
    detail = " ".join(map(to_sentence, (*map(describe_unrotated, unrotated), remedy)))
    step = Step("Make backups safe again", as_message(detail), commands=remedy.commands)
    summary = replace(summary, steps=(*summary.steps, step))
    if summary.state in {SummaryState.TROUBLE, SummaryState.WAITING} or cluster_state.held_canary:
        return summary
    headline = text("{} was rolled back, and its backups need an operator", cluster.name)
    return replace(summary, state=SummaryState.NEEDS_OPERATOR, sentence=headline, actions=())
