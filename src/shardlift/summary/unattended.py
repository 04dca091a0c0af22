"""Summaries of unfinished work that no process is running. They never describe that work as in progress."""

from __future__ import annotations

from collections.abc import Iterable

from shardlift.model import TaskStatus
from shardlift.summary.data import Action, ActionKind, Fact, Step, Summary
from shardlift.summary.facts import users, version
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, Trouble
from shardlift.summary.wording import NOUNS, at_time, count, joined, some_are, text
from shardlift.text.printed import command

_TROUBLES = {
    Trouble.SILENT: "The cluster is unreachable.",
    Trouble.RED: "The cluster is red.",
    Trouble.FLOODED: "A disk is above the flood-stage watermark.",
}


def describe_unattended(standing: Standing) -> tuple[str, str]:
    """Return the kind of unfinished work, and a phrase that lists the nodes that are down, if any."""
    task, down = standing.task, (*standing.stranded, *standing.down)
    noun = NOUNS[task.kind] if task is not None and task.status is TaskStatus.RUNNING else "upgrade"
    return noun, text("{} down", some_are(down)) if down else ""


def summarize_unattended(standing: Standing, actions: Iterable[Action] = ()) -> Summary:
    """Summarize work that no process is running. A step to continue it replaces the main one of its `actions`."""
    noun, down = describe_unattended(standing)
    name, task, path = standing.cluster.name, standing.task, standing.path
    said = text("No process is running the {} of {}{}", noun, name, down and text(", and {}", down))
    if task is None or task.status is not TaskStatus.RUNNING:
        progress = f"Hop {path.begun} of {len(path.hops)} is done." if path and path.begun else "It is pending."
        facts: tuple[Fact, ...] = ()
    else:
        done = f"It has finished {len(standing.done)} of {count(len(task.total), 'node')}."
        progress = done if task.begun_at else "No node has been changed."
        facts = (version(standing),)
    opens_at = standing.opens_at if standing.phase is Phase.WINDOW else None
    window = text("Its maintenance window opens {}.", at_time(opens_at, standing.now)) if opens_at else ""
    ending = "The abort takes effect" if standing.phase is Phase.ENDS else "It continues"
    rest = f"{ending} only while a server or a command is running it."
    trouble = "" if standing.trouble is None else _TROUBLES.get(standing.trouble, "")
    if task is None or (path is not None and (len(path.hops) > 1 or not path.begun)):
        watch = command("shardlift route watch {}", name)
    else:
        watch = command("shardlift task watch {}", task.id)
    facts = (Fact("Action required", "Yes", "Nothing continues automatically"), users(standing), *facts)
    step = Step(f"Start a server, or continue the {noun} here", command=watch)
    others = tuple(one for one in actions if not one.main and one.kind is not ActionKind.REJECT)
    return Summary(standing.state, said, joined((progress, window, rest, trouble)), others, facts, (step,))
