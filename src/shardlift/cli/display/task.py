"""Static output for a single task and for a cluster's task list."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.connection.client import Document
from shardlift.cli.display.following import between
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import print_table, stdout
from shardlift.cli.display.status import NODES_MAX
from shardlift.cli.display.summary import add_next_steps, add_summary, fields_of
from shardlift.model import StepStatus, TaskKind, TaskStatus, WaitKind
from shardlift.summary.phase import PHASE_WORDS
from shardlift.summary.wording import NOUNS
from shardlift.text.printed import printable
from shardlift.text.readable import counted, size

_REACTIONS = {"on_breach", "wait_timeout_s"}  # control what a breached gate does; all other keys are limits
_NEAR = 3  # in a large cluster, the number of nodes shown before and after the current ones
_ID_SHOWN = 8
_MARKS = {StepStatus.SUCCESS: "ok", StepStatus.RUNNING: "running", StepStatus.FAILED: "trouble"}


def print_tasks(tasks: Sequence[Document], versions: Mapping[str, str]) -> None:
    """Print one line per task, with full IDs if stdout is a pipe. `versions` maps image IDs to versions."""
    shown = _ID_SHOWN if stdout().is_terminal else None
    undone = {task.get("undoes"): _undone(task) for task in reversed(tasks)}
    rows = [
        (task["task_id"][:shown], _title(task, versions),
         f"{datetime.fromisoformat(task['created_at']):%Y-%m-%d %H:%M}",
         f"{task['nodes_completed']}/{task['nodes_total']}",
         f"{task['route']['hop']}/{task['route']['hops_total']}" if task["route"] else "",
         undone.get(task["task_id"]) or _state(task))
        for task in tasks
    ]  # fmt: skip
    columns = ["ID", "TASK", "STARTED (UTC)", "NODES", "STEP", "STATE"]
    print_table(columns, rows, empty="this cluster has no tasks yet", drop=("STEP", "NODES"))


def _title(task: Document, versions: Mapping[str, str]) -> str:
    noun = next((words for kind, words in NOUNS.items() if kind == task["kind"]), "task")
    to = versions.get(task["image_id"]) if task["kind"] in {TaskKind.UPGRADING, TaskKind.ROLLING_BACK} else None
    return f"{noun} to {to}" if to else noun


def _undone(back: Document) -> str:
    """Return the state label for the upgrade that this task undoes, or an empty string if it is not undone yet."""
    if back["kind"] == TaskKind.REJECTING:
        return "canary rejected"
    words = "failed, rolled back" if back.get("automatic") else "rolled back"
    return words if back["status"] == TaskStatus.SUCCESS else "failed" if back.get("automatic") else ""


def _state(task: Document) -> str:
    if task.get("interrupted"):
        return "interrupted"
    return PHASE_WORDS.get(task.get("phase", ""), task["status"].lower().replace("_", " "))


def add_answer(sheet: Sheet, task: Document, status: Document, first: str = "") -> Sheet:
    """Add a task's summary and warnings, or just its state if the server is too old to send a summary."""
    if status.get("summary"):
        add_summary(sheet, status["summary"], first)
        for warning in task.get("warnings", ()):
            sheet.text(f"Warning: {warning}", indent=2)
        return sheet
    return sheet.text(f"The {_title(task, {})}: {_state(task)}.", style="bold")


def print_task(task: Document, status: Document, *, verbose: bool) -> None:
    """Print a task's summary, facts, nodes and next steps."""
    sheet, moved = add_answer(Sheet(stdout()), task, status).blank(), task["bytes_moved"]
    more = {
        "strategy": task["strategy"],
        "policy": policy_words(task["policy"]),
        "moved": size(moved) if moved else None,
        "attempts": task["execute_times"] if task["execute_times"] > 1 else None,
        "message": task["fail_message"] if verbose or not status.get("summary") else None,
        "id": task["task_id"],
    }
    sheet.fields(fields_of(status.get("facts", ())) | more, indent=2).blank()
    lines = {node["name"]: node for node in status.get("nodes", ())}
    _add_nodes(sheet, task | {"interrupted": status.get("interrupted", False)}, lines, verbose=verbose)
    add_next_steps(sheet.blank(), status.get("summary"), status).print()


def policy_words(policy: Document) -> str:
    """Describe a policy's canary, downtime, gates and maintenance windows. Empty if it has none."""
    gates = [f"{name}={limit:g}" for name, limit in (policy["gates"] or {}).items() if name not in _REACTIONS]
    parts = (
        "canary" if policy["canary"] else "",
        "all nodes stop together" if policy.get("downtime") else "",
        f"gates {', '.join(gates)}, on_breach={policy['gates']['on_breach']}" if gates else "",
        f"maintenance window {' or '.join(policy['windows'])}" if policy["windows"] else "",
    )
    return "; ".join(filter(None, parts))


def _add_nodes(sheet: Sheet, task: Document, lines: Mapping[str, Document], *, verbose: bool) -> None:
    steps: dict[str, list[Document]] = {}
    for row in task["steps"]:
        steps.setdefault(row["node"], []).append(row)
    names, done = list(steps), task["nodes_completed"]
    first, last = 0, len(names)
    if len(names) > NODES_MAX and not verbose:
        current = [names.index(name) for name in task["current_nodes"]] or [done]
        first, last = max(min(current) - _NEAR, 0), max(current) + 1 + _NEAR
    if first:
        sheet.text(counted(first, "earlier node"), indent=2, lead=Text.assemble(sheet.mark("ok"), " "))
    width, opened = max(map(cell_len, map(printable, names[first:last])), default=0), 0
    for name in names[first:last]:
        begun = [row for row in steps[name] if row["status"] != StepStatus.WAITING]
        state, words = _node(task, steps[name], begun, lines.get(name, {}))
        padded = printable(name) + " " * (width - cell_len(printable(name)) + 2)
        sheet.text(words, indent=2, lead=Text.assemble(sheet.mark(state), " ", padded))
        if verbose or state == "trouble" or (name in task["current_nodes"] and (opened := opened + 1) <= _NEAR):
            sheet.table(("", "", ""), [_step(sheet, task, row, verbose=verbose) for row in begun], indent=4)
    if rest := names[last:]:
        sheet.text(counted(len(rest), "later node"), indent=2, lead=Text.assemble(sheet.mark("later"), " "))


def _node(task: Document, rows: Sequence[Document], begun: Sequence[Document], line: Document) -> tuple[str, str]:
    """Return a node's display state and status text."""
    if all(row["status"] == StepStatus.SUCCESS for row in rows):
        return "ok", f"done in {between(rows[0]['begin'], rows[-1]['end'])}" if rows[0]["begin"] else "done"
    if failed := next((row for row in rows if row["status"] == StepStatus.FAILED), None):
        return "trouble", f"{failed['name'].lower()} failed"
    if task["status"] != TaskStatus.RUNNING:
        return "later", "not finished" if begun else "not started"
    return (line.get("state") or "running" if begun else "later"), line.get("now", "")


def _step(sheet: Sheet, task: Document, row: Document, *, verbose: bool) -> tuple[object, ...]:
    if task["interrupted"] and row["status"] == StepStatus.RUNNING:
        return Text.assemble(sheet.mark("needs_operator"), " ", printable(row["name"])), "", "interrupted"
    progress, words = row["progress"], row["desc"]
    if not verbose and row["status"] != StepStatus.RUNNING:
        words = row["evidence"].get("error", words) if row["status"] == StepStatus.FAILED else ""
    if not verbose and progress.get("kind") == WaitKind.HOST:
        words = "waiting for work on the host"  # the next steps show the command
    elif row["status"] == StepStatus.RUNNING:
        left, limit = progress.get("bytes_left"), progress.get("recovery_limit_bytes_per_s")
        parts = (
            f"waiting for {progress['waiting_for']}" if progress.get("waiting_for") else words,
            f"{size(left)} left" if left else "",
            f"recovery limit {size(limit)}/s" if limit else "",
            f"held back: {held}" if (held := progress.get("recovery_limit_held_back")) else "",
        )
        words = ", ".join(filter(None, parts))
    name = Text.assemble(sheet.mark(_MARKS[row["status"]]), " ", printable(row["name"]))
    return name, between(row["begin"], row["end"]), words
