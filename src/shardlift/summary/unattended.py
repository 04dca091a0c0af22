"""Summaries of unfinished work that no process is running. They never describe that work as in progress."""

from collections.abc import Iterable

from shardlift.messages.quoting import command
from shardlift.model import TaskStatus
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.connection_summary import CONNECTION_LABELS
from shardlift.summary.data import ActionKind, Fact, Step, Summary, SummaryAction
from shardlift.summary.facts import build_version_fact, describe_client_impact
from shardlift.summary.phase import Phase
from shardlift.summary.wording import NOUNS, format_count, format_nodes_with_verb, format_time_phrase, join_text, text

_DECISIONS = {ActionKind.APPROVE, ActionKind.REJECT}
_TROUBLES = {
    ClusterProblem.SILENT: "The cluster is unreachable.",
    ClusterProblem.RED: "The cluster is red.",
    ClusterProblem.FLOODED: "A disk is above the flood-stage watermark.",
}


def describe_unattended_task(cluster_state: ClusterState) -> tuple[str, str]:
    """Return the kind of unfinished work, and a phrase that lists the nodes that are down, if any."""
    task = cluster_state.task
    down = (*cluster_state.stranded_nodes, *cluster_state.down_nodes)
    noun = NOUNS[task.kind] if task is not None and task.status is TaskStatus.RUNNING else "upgrade"
    noun = "rebuild" if cluster_state.is_rebuilding else noun
    return noun, text("{} down", format_nodes_with_verb(down)) if down else ""


def summarize_unattended_task(cluster_state: ClusterState, actions: Iterable[SummaryAction] = ()) -> Summary:
    """Summarize a task or upgrade path that no process is running.

    The recommended action is dropped from `actions`. Instead, the summary tells the operator how to continue the task
    or path.
    """
    noun, down = describe_unattended_task(cluster_state)
    name = cluster_state.cluster.name
    task = cluster_state.task
    path = cluster_state.path
    headline = text("No process is running the {} of {}{}", noun, name, down and text(", and {}", down))
    if task is None or task.status is not TaskStatus.RUNNING:
        progress = f"Hop {path.begun} of {len(path.hops)} is done." if path and path.begun else "It is pending."
        facts: tuple[Fact, ...] = ()
    else:
        done = f"It has finished {len(cluster_state.finished_nodes)} of {format_count(len(task.total), 'node')}."
        progress = done if task.begun_at else "No node has been changed."
        progress += " Its approval is pending until it has taken a new snapshot." * task.approval_pending
        facts = (build_version_fact(cluster_state),)
    opens_at = cluster_state.window_opens_at if cluster_state.phase is Phase.WINDOW else None
    window = (
        text("Its maintenance window opens {}.", format_time_phrase(opens_at, cluster_state.now)) if opens_at else ""
    )
    ending = "The abort takes effect" if cluster_state.phase is Phase.ENDS else "It continues"
    rest = f"{ending} only while a server or a command is running it."
    trouble = "" if cluster_state.problem is None else _TROUBLES.get(cluster_state.problem, "")
    if cluster_state.problem is not None and (label := CONNECTION_LABELS.get(cluster_state.reading.connection_problem)):
        trouble = f"{label}."
    if path is not None and len(path.hops) > 1:
        watch = command("shardlift route watch {}", name)
    elif task is None or (path is not None and not path.begun):
        watch = command("shardlift task watch {}", name)
    else:
        watch = command("shardlift task watch {}", task.id)
    facts = (
        Fact("Action required", "Yes", "Nothing continues automatically"),
        describe_client_impact(cluster_state),
        *facts,
    )
    step = Step(f"Start a server, or continue the {noun} here", command=watch)
    others = tuple(action for action in actions if not action.main and action.kind not in _DECISIONS)
    return Summary(cluster_state.state, headline, join_text((progress, window, rest, trouble)), others, facts, (step,))
