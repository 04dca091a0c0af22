"""The summary of a canary that has a problem while it waits, or that has outlasted its upgrade."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.quoting import command
from shardlift.model.held_canary import HeldCanary
from shardlift.planning.advice.diagnose_commands import build_diagnose_command
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.recovery_options import describe_insufficient_snapshots, describe_point_of_no_return
from shardlift.summary.wording import as_node_name, join_text, text


def describe_canary_problem(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Put the canary's problem first in its task's summary. An unavailable canary is not offered for approval."""
    problem = cluster_state.canary_problem
    name = cluster_state.waiting_canary
    if name is None:
        return summary
    if problem is None:
        if not (summary.steps and cluster_state.down_nodes):
            return summary
        step = Step(text("Then decide on the canary {}", as_node_name(name)), "A rejection needs all other nodes.")
        return replace(summary, steps=(*summary.steps, step))
    state = text("canary {} {}", as_node_name(name), problem.phrase)
    if summary.steps:  # the cluster has a more urgent problem
        return replace(summary, detail=join_text((text("The {}.", state), summary.detail)))
    headline = text("{}: the {}", cluster_state.cluster.name, state)
    if not problem.is_ongoing:
        advice = "The canary is waiting for approval. Find the cause in its log first."
        return replace(summary, sentence=headline, detail=join_text((advice, summary.detail)))
    actions = tuple(action for action in summary.actions if action.kind is not ActionKind.APPROVE)
    can_reject = any(action.kind is ActionKind.REJECT for action in actions)
    diagnose = build_diagnose_command(cluster_state.cluster, [name])
    way_out = "reject it" if can_reject else "abort the task"
    steps = (
        Step("Find the cause in its log", command=diagnose),
        Step(f"Then fix that and start the node, or {way_out}" if diagnose else f"Then {way_out}", actions=actions),
    )
    detail = "Do not approve the canary now. It receives no shards, and no other node stops."
    return replace(summary, sentence=headline, detail=detail, actions=(), steps=steps, is_canary_unavailable=True)


def describe_held_canary(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Ask for the decision on a canary whose upgrade has ended. It comes first, unless something must be repaired."""
    held = cluster_state.held_canary
    if held is None:
        return summary
    name = as_node_name(held.node)
    actions = tuple(_iter_decisions(cluster_state, held))
    detail = "It receives no shards until an operator decides."
    if held.is_rejectable:
        detail += " Rejection reverts it to its old version."
    detail = join_text((detail, describe_point_of_no_return(cluster_state.snapshots, cluster_state.now)))
    if summary.state is SummaryState.TROUBLE:
        rejection = tuple(replace(action, main=False) for action in actions if action.kind is ActionKind.REJECT)
        if rejection and {*cluster_state.down_nodes} <= {held.node}:  # a rejection needs the other nodes
            step = Step(text("Or reject the canary {}", name), detail, actions=rejection)
        else:
            step = Step(text("Then decide on the canary {}", name), detail)
        return replace(summary, steps=(*summary.steps, step))
    headline = text("{}: the upgrade has ended, and its canary {} needs a decision", cluster_state.cluster.name, name)
    return replace(summary, state=SummaryState.NEEDS_OPERATOR, sentence=headline, detail=detail, actions=actions)


def _iter_decisions(cluster_state: ClusterState, held: HeldCanary) -> Iterator[SummaryAction]:
    def make_action(kind: ActionKind) -> SummaryAction:
        label, how = text("{} {}", kind.capitalize(), as_node_name(held.node)), "shardlift task {} {}"
        return SummaryAction(kind, label, command(how, kind, held.task_id), task_id=held.task_id)

    if held.is_rejectable:
        yield replace(make_action(ActionKind.REJECT), main=True)
    if held.node not in cluster_state.down_nodes:
        gap = describe_insufficient_snapshots(cluster_state.snapshots)
        yield replace(make_action(ActionKind.APPROVE), confirmation=gap and f"{gap}, and approval cannot be undone")
