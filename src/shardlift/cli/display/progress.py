"""The progress of a task, on stderr: nodes done, sub-steps of the current nodes, and what the task waits for.

A terminal shows a live table. Everything else gets one line per change.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Protocol

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.output import stderr
from shardlift.model import StepStatus, TaskStatus, Wait
from shardlift.summary.phase import Phase
from shardlift.text.printed import printable
from shardlift.text.readable import duration, size

_WAIT_S = 10
# The server needs time for each node to compute an ETA, and does the upgrade with the same thread.
_REST_PER_NODE_S, _REST_MAX_S = 0.002, 2.0
_PHASES: Mapping[str, str] = {
    Phase.PREPARES: "RUNNING, prepares the hosts",
    Phase.PAUSES: "RUNNING, pauses before the next node",
    Phase.PAUSED: "PAUSED",
    Phase.ENDS: "ABORTING",
}
_STYLES = {
    StepStatus.WAITING: "dim",
    StepStatus.RUNNING: "bold yellow",
    StepStatus.SUCCESS: "green",
    StepStatus.FAILED: "bold red",
}


class View(Protocol):
    def show(self, task: Document) -> None:
        """The task has changed."""


def follow(client: Client, task: Document, view: View) -> Document:
    """Show the task at each change until it no longer runs, and return it."""
    for now in changes(client, task):
        view.show(task := now)
    return task


def changes(client: Client, task: Document, *, rest: bool = True) -> Iterator[Document]:
    """Yield the task as it is, and at each change. `rest`: a large task may change several times in between."""
    yield task
    rows = {(row["node"], row["order"]): row for row in task["steps"]}
    while task["status"] == TaskStatus.RUNNING:  # ends with the task; its sub-steps are bounded in time
        if rest:
            client.sleep(min(task["nodes_total"] * _REST_PER_NODE_S, _REST_MAX_S))
        task = client.get("tasks", task["task_id"], after_revision=task["revision"], wait_s=_WAIT_S, changed_only=True)
        rows |= {(row["node"], row["order"]): row for row in task["steps"]}
        task["steps"] = list(rows.values())
        yield task


@contextmanager
def task_view(console: Console | None = None) -> Iterator[View]:
    """The view that fits where stderr goes."""
    console = console or stderr()
    if not console.is_terminal:
        yield LineView(console)
        return
    view = LiveView()
    with Live(get_renderable=view.render, console=console, refresh_per_second=4):
        yield view


class LineView:
    """One line for each sub-step that begins or ends, and for each new thing that it waits for."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._shown: set[tuple[object, ...]] = set()
        self._rows: list[Document] = []

    def show(self, task: Document) -> None:
        before, self._rows = self._rows, task["steps"]
        for row in (row for row, old in zip_longest(self._rows, before) if row != old):
            if row["status"] != StepStatus.WAITING:
                self._step(row, "")
            if row["status"] == StepStatus.RUNNING and row["progress"].get("waiting_for"):
                self._step(row, waits(row))
        if task_waits := between_nodes(task):
            self._print(("between nodes", task_waits), task_waits)
        if task["status"] != TaskStatus.RUNNING:
            self._print(("end", task["execute_times"], task["status"]), summary(task))

    def _step(self, row: Document, more: str) -> None:
        text = f"{row['node']}: {row['order']:>2} {row['name']}: {row['status']}{f', {more}' if more else took(row)}"
        if row["status"] == StepStatus.FAILED:
            text += f": {row['desc']}"
        self._print((row["node"], row["order"], row["attempts"], row["status"], more), text)

    def _print(self, key: tuple[object, ...], text: str) -> None:
        if key not in self._shown:
            self._shown.add(key)
            self._console.print(Text(printable(text)))


class LiveView:
    """A header and the table of the sub-steps of the nodes in work."""

    def __init__(self) -> None:
        self._task: Document | None = None

    def show(self, task: Document) -> None:
        self._task = task

    def render(self) -> Group:
        if self._task is None:
            return Group()
        parts: list[Text | Table] = [_line(summary(self._task), "bold")]
        if task_waits := between_nodes(self._task):
            parts.append(_line(task_waits, "bold yellow"))
        parts += [self._table(node, self._task, datetime.now(UTC)) for node in self._task["current_nodes"]]
        return Group(*parts)

    def _table(self, node: str, task: Document, now: datetime) -> Table:
        table = Table(title=Text(printable(node)), title_justify="left", box=None, pad_edge=False, show_header=False)
        for row in task["steps"]:
            if row["node"] != node:
                continue
            status = StepStatus(row["status"])
            more = waits(row) if status is StepStatus.RUNNING else row["desc"] if status is StepStatus.FAILED else ""
            table.add_row(
                Text(f"{row['order']:>2}", style=_STYLES[status]),
                Text(row["name"], style=_STYLES[status]),
                Text(status, style=_STYLES[status]),
                Text(took(row, now).removeprefix(", ")),
                Text(printable(more)),
            )
        return table


def _line(text: str, style: str) -> Text:
    """Return a text that a narrow terminal breaks. A live view cuts others off."""
    return Text(printable(text), style=style, no_wrap=False, overflow="fold")


def summary(task: Document) -> str:
    """Return one line: status, nodes, bytes, and the ETA once it is known."""
    words = [f"task {task['task_id']} {state(task)}"]
    words.append(f"{task['nodes_completed']} of {task['nodes_total']} nodes done")
    words.append(f"{size(task['bytes_moved'])} moved")
    if task["status"] == TaskStatus.RUNNING and not task["at_rest"]:
        words.append(f"ETA {eta_words(task) or 'not known yet'}")
    elif task["ended_at"] is not None:
        words.append(f"took {_span(task['created_at'], task['ended_at'])}")
    if task["fail_message"] and task["status"] != TaskStatus.SUCCESS:
        words.append(task["fail_message"])
    return ", ".join(words)


def eta_words(task: Document) -> str | None:
    """Return the ETA with its range; None while nothing is known."""
    if task["eta_s"] is None:
        return None
    return f"{duration(task['eta_s'])} ({duration(task['eta_low_s'])} to {duration(task['eta_high_s'])})"


def state(task: Document) -> str:
    """Return the task's status, with the phases that it does not show."""
    return _PHASES.get(task.get("phase", ""), str(task["status"]))


def between_nodes(task: Document) -> str:
    """Return what a running task waits for before its next node, or an empty text."""
    waiting = task["status"] == TaskStatus.RUNNING and (task["at_rest"] or task["waiting_for"]) and task["blocked_by"]
    return f"waits for {task['blocked_by']}" if waiting else ""


def waits(row: Document) -> str:
    """Return what a running sub-step waits for, and how much is left. Empty if the sub-step reports nothing."""
    said = row["progress"]
    words = [f"waits for {wait}"] if (wait := Wait.from_progress(said)) else []
    if said.get("shards_left") is not None:
        words.append(f"{said['shards_left']} shards left")
    left = said.get("bytes_left")
    if isinstance(left, int):
        words.append(f"{size(left)} left")
    return ", ".join(words)


def took(row: Document, now: datetime | None = None) -> str:
    """`, 1.2 s` for a sub-step that has ended, or has been running until `now`; else empty."""
    end = row["end"] or (now and now.isoformat())
    return f", {_span(row['begin'], end)}" if row["begin"] and end else ""


def _span(begin: str, end: str) -> str:
    return duration((datetime.fromisoformat(end) - datetime.fromisoformat(begin)).total_seconds())
