"""Summaries of unfinished work that no process is running. They never describe that work as in progress."""

from __future__ import annotations

from collections.abc import Iterable

from shardlift.model import TaskStatus
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.data import ActionKind, Fact, Step, Summary, SummaryAction
from shardlift.summary.facts import build_version_fact, describe_client_impact
from shardlift.summary.phase import Phase
from shardlift.summary.wording import NOUNS, format_count, format_nodes_with_verb, format_time_phrase, join_text, text
from shardlift.text.quoting import command

_TROUBLES = {
    ClusterProblem.SILENT: "The cluster is unreachable.",
    ClusterProblem.RED: "The cluster is red.",
    ClusterProblem.FLOODED: "A disk is above the flood-stage watermark.",
}


def describe_unattended_task(standing: ClusterState) -> tuple[str, str]:
    """Return the kind of unfinished work, and a phrase that lists the nodes that are down, if any."""
    task = standing.task
    down = (*standing.stranded_nodes, *standing.down_nodes)
    noun = NOUNS[task.kind] if task is not None and task.status is TaskStatus.RUNNING else "upgrade"
    return noun, text("{} down", format_nodes_with_verb(down)) if down else ""


def summarize_unattended_task(standing: ClusterState, actions: Iterable[SummaryAction] = ()) -> Summary:
    """Summarize work that no process is running. A step to continue it replaces the main one of its `actions`."""
    noun, down = describe_unattended_task(standing)
    name = standing.cluster.name
    task = standing.task
    path = standing.path
    headline = text("No process is running the {} of {}{}", noun, name, down and text(", and {}", down))
    if task is None or task.status is not TaskStatus.RUNNING:
        progress = f"Hop {path.begun} of {len(path.hops)} is done." if path and path.begun else "It is pending."
        facts: tuple[Fact, ...] = ()
    else:
        done = f"It has finished {len(standing.finished_nodes)} of {format_count(len(task.total), 'node')}."
        progress = done if task.begun_at else "No node has been changed."
        facts = (build_version_fact(standing),)
    opens_at = standing.window_opens_at if standing.phase is Phase.WINDOW else None
    window = text("Its maintenance window opens {}.", format_time_phrase(opens_at, standing.now)) if opens_at else ""
    ending = "The abort takes effect" if standing.phase is Phase.ENDS else "It continues"
    rest = f"{ending} only while a server or a command is running it."
    trouble = "" if standing.problem is None else _TROUBLES.get(standing.problem, "")
    if task is None or (path is not None and (len(path.hops) > 1 or not path.begun)):
        watch = command("shardlift route watch {}", name)
    else:
        watch = command("shardlift task watch {}", task.id)
    facts = (
        Fact("Action required", "Yes", "Nothing continues automatically"),
        describe_client_impact(standing),
        *facts,
    )
    step = Step(f"Start a server, or continue the {noun} here", command=watch)
    others = tuple(one for one in actions if not one.main and one.kind is not ActionKind.REJECT)
    return Summary(standing.state, headline, join_text((progress, window, rest, trouble)), others, facts, (step,))
