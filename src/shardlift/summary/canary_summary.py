"""The summary of a waiting canary that has left the cluster, has restarted or does not respond."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model.wait import DO_NOT_APPROVE
from shardlift.planning.advice.diagnose_commands import build_diagnose_command
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Step, Summary
from shardlift.summary.wording import as_node_name, join_text, text


def describe_canary_problem(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Put the canary's problem first in its task's summary. An unavailable canary is not offered for approval."""
    problem = cluster_state.canary_problem
    name = cluster_state.waiting_canary
    if problem is None or name is None:
        return summary
    state = text("canary {} {}", as_node_name(name), problem.phrase)
    if summary.steps:  # the cluster has a more urgent problem
        return replace(summary, detail=join_text((text("The {}.", state), summary.detail)))
    headline = text("{}: the {}", cluster_state.cluster.name, state)
    if not problem.is_ongoing:
        advice = "The canary is waiting for approval. Find the cause in its log first."
        return replace(summary, sentence=headline, detail=join_text((advice, summary.detail)))
    actions = tuple(action for action in summary.actions if action.kind is not ActionKind.APPROVE)
    can_reject = any(action.kind is ActionKind.REJECT for action in actions)
    steps = (
        Step("Find the cause in its log", command=build_diagnose_command(cluster_state.cluster, [name])),
        Step(f"Then bring it back, or {'reject it' if can_reject else 'abort the task'}", actions=actions),
    )
    detail = f"{DO_NOT_APPROVE} It receives no shards, and no other node stops."
    return replace(summary, sentence=headline, detail=detail, actions=(), steps=steps)
