"""Static output for a single task and for a cluster's task list."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console, print_table
from shardlift.cli.display.status import NODES_MAX
from shardlift.cli.display.summary import add_next_steps, add_summary, convert_facts_to_fields
from shardlift.cli.display.task_tracker import describe_host_work, format_elapsed_time
from shardlift.messages.destructive_advice import add_warnings
from shardlift.messages.formatting import format_size, pluralize
from shardlift.messages.quoting import to_printable
from shardlift.model import StepStatus, TaskKind, TaskStatus, WaitKind
from shardlift.model.stages import CHECK_STAGE, Stage
from shardlift.summary.phase import PHASE_LABELS
from shardlift.summary.policy_summary import describe_policy_briefly
from shardlift.summary.wording import NOUNS

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_CONTEXT_NODES = 3  # in a large cluster, the number of nodes shown before and after the current ones
_SHORT_ID_LENGTH = 8
_MARKS: dict[str, str] = {StepStatus.SUCCESS: "ok", StepStatus.RUNNING: "running", StepStatus.FAILED: "trouble"}


def print_tasks(tasks: Sequence[api.ListedTask], versions: Mapping[str, str]) -> None:
    """Print one line per task, with full IDs if stdout is a pipe. `versions` maps image IDs to versions."""
    shown = _SHORT_ID_LENGTH if make_stdout_console().is_terminal else None
    undone = {task["undoes"]: _format_rollback_state(task) for task in reversed(tasks)}
    rows = [
        (task["task_id"][:shown], _format_task_title(task, versions),
         f"{datetime.fromisoformat(task['created_at']):%Y-%m-%d %H:%M}",
         f"{task['nodes_completed']}/{task['nodes_total']}",
         _format_hop(task["route"]),
         undone.get(task["task_id"]) or _format_task_state(task))
        for task in tasks
    ]  # fmt: skip
    columns = ["ID", "TASK", "STARTED (UTC)", "NODES", "STEP", "STATE"]
    print_table(columns, rows, empty="this cluster has no tasks yet", drop=("STEP", "NODES"))


def _format_hop(place: api.HopPlace | None) -> str:
    return f"{place['hop']}/{place['hops_total']}" if place and place["hops_total"] > 1 else ""


def _format_task_title(task: api.TaskDocument, versions: Mapping[str, str]) -> str:
    noun = next((label for kind, label in NOUNS.items() if kind == task["kind"]), "task")
    to = versions.get(task["image_id"]) if task["kind"] in {TaskKind.UPGRADING, TaskKind.ROLLING_BACK} else None
    return f"{noun} to {to}" if to else noun


def _format_rollback_state(undo_task: api.TaskDocument) -> str:
    """Return the state label of an upgrade, such as "rolled back", given the task that undoes it.

    Return an empty string if a manual rollback has not succeeded yet.
    """
    if undo_task["kind"] == TaskKind.REJECTING:
        return "canary rejected"
    label = "failed, rolled back" if undo_task["automatic"] else "rolled back"
    return label if undo_task["status"] == TaskStatus.SUCCESS else "failed" if undo_task["automatic"] else ""


def _format_task_state(task: api.TaskDocument) -> str:
    if task["interrupted"]:
        return "interrupted"
    return PHASE_LABELS.get(task["phase"], task["status"].lower().replace("_", " "))


def add_task_summary(
    output: OutputBuffer, task: api.TaskDocument, status: api.Status | None, first: str = ""
) -> OutputBuffer:
    """Add a task's summary and warnings, or just its state if its status could not be fetched."""
    if status:
        add_summary(output, status["summary"], first)
        for warning in task["warnings"]:
            output.text(f"Warning: {warning}", indent=2)
        return output
    return output.text(f"The {_format_task_title(task, {})}: {_format_task_state(task)}.", style="bold")


def print_task(task: api.TaskDocument, status: api.Status | None, *, verbose: bool) -> None:
    """Print a task's summary, facts, nodes and next steps."""
    output = add_task_summary(OutputBuffer(make_stdout_console()), task, status).add_blank_line()
    moved = task["bytes_moved"]
    extra_fields = {
        "strategy": task["strategy"],
        "policy": describe_task_policy(task["policy"]),
        **{stage.name.lower(): stage.text for stage in Stage.from_dicts(task["stage_results"]) if stage != CHECK_STAGE},
        "ignored rules": ", ".join(task["ignored_rules"]),
        "moved": format_size(moved) if moved else None,
        "attempts": task["execute_times"] if task["execute_times"] > 1 else None,
        "message": task["fail_message"] if verbose or status is None else None,
        "id": task["task_id"],
    }
    facts = convert_facts_to_fields(status["facts"]) if status else {}
    output.add_fields(facts | extra_fields, indent=2).add_blank_line()
    lines = {node["name"]: node for node in status["nodes"]} if status else {}
    _add_nodes(output, {**task, "interrupted": (status or task)["interrupted"]}, lines, verbose=verbose)
    add_next_steps(output.add_blank_line(), status["summary"] if status else None, status, verbose=verbose).print()


def describe_task_policy(policy: api.PolicyDocument) -> str:
    """Describe a policy in one line. Empty if it has only defaults."""
    gates = {name: value for name, value in (policy["gates"] or {}).items() if name != "wait_timeout_s"}
    return describe_policy_briefly({**policy, "gates": gates or None})


def _add_nodes(
    output: OutputBuffer, task: api.TaskDocument, lines: Mapping[str, api.NodeLineDocument], *, verbose: bool
) -> None:
    steps: dict[str, list[api.StepDocument]] = {}
    for row in task["steps"]:
        steps.setdefault(row["node"], []).append(row)
    names = list(steps)
    done = task["nodes_completed"]
    first = 0
    last = len(names)
    if len(names) > NODES_MAX and not verbose:
        current = [names.index(name) for name in task["current_nodes"]] or [done]
        first, last = max(min(current) - _CONTEXT_NODES, 0), max(current) + 1 + _CONTEXT_NODES
    if first:
        output.text(pluralize(first, "earlier node"), indent=2, lead=Text.assemble(output.get_status_symbol("ok"), " "))
    width = max(map(cell_len, map(to_printable, names[first:last])), default=0)
    opened = 0
    for name in names[first:last]:
        started = [row for row in steps[name] if row["status"] != StepStatus.WAITING]
        state, label = _describe_node(task, steps[name], started, lines.get(name))
        padded = to_printable(name) + " " * (width - cell_len(to_printable(name)) + 2)
        output.text(label, indent=2, lead=Text.assemble(output.get_status_symbol(state), " ", padded))
        if (
            verbose
            or state == "trouble"
            or (name in task["current_nodes"] and (opened := opened + 1) <= _CONTEXT_NODES)
        ):
            output.add_table(
                ("", "", ""), [_build_step_row(output, task, row, verbose=verbose) for row in started], indent=4
            )
        _add_program_output(output, task, steps[name], verbose=verbose)
    if rest := names[last:]:
        output.text(
            pluralize(len(rest), "later node"), indent=2, lead=Text.assemble(output.get_status_symbol("later"), " ")
        )


def _add_program_output(
    output: OutputBuffer, task: api.TaskDocument, rows: Sequence[api.StepDocument], *, verbose: bool
) -> None:
    """Add the result of a restart's script and reboot, and the output of the owner's programs.

    The output of a program that has succeeded needs `verbose`. A hook has an output only if it has failed.
    """
    for row in rows:
        if (result := describe_host_work(task, row)) and not verbose:
            output.text(result, indent=4)
        lines = row["evidence"].get("output_lines")
        if lines and (verbose or row["status"] != StepStatus.SUCCESS):
            output.text(f"Output during {row['name'].lower()}:", indent=4)
            # A script that fails to start a node often prints the engine's log.
            for line in (*lines[:-1], add_warnings(lines[-1], full_text=" ".join(lines))):
                output.text(line, indent=6, style="dim")


def _describe_node(
    task: api.TaskDocument,
    rows: Sequence[api.StepDocument],
    started: Sequence[api.StepDocument],
    line: api.NodeLineDocument | None,
) -> tuple[str, str]:
    """Return a node's display state and status text."""
    if all(row["status"] == StepStatus.SUCCESS for row in rows):
        return "ok", f"done in {format_elapsed_time(rows[0]['begin'], rows[-1]['end'])}" if rows[0]["begin"] else "done"
    if failed := next((row for row in rows if row["status"] == StepStatus.FAILED), None):
        return "trouble", f"{failed['name'].lower()} failed"
    if task["status"] != TaskStatus.RUNNING:
        return "later", "not finished" if started else "not started"
    if line is None:
        return "running" if started else "later", ""
    return (line["state"] or "running" if started else "later"), line["now"]


def _build_step_row(
    output: OutputBuffer, task: api.TaskDocument, row: api.StepDocument, *, verbose: bool
) -> tuple[object, ...]:
    if task["interrupted"] and row["status"] == StepStatus.RUNNING:
        return (
            Text.assemble(output.get_status_symbol("needs_operator"), " ", to_printable(row["name"])),
            "",
            "interrupted",
        )
    progress = row["progress"]
    label = row["desc"]
    if not verbose and row["status"] != StepStatus.RUNNING:
        label = row["evidence"].get("error", label) if row["status"] == StepStatus.FAILED else ""
    if progress.get("kind") == WaitKind.HOST and (not verbose or progress.get("commands")):
        label = "waiting for work on the host"  # the next steps show the command
    elif row["status"] == StepStatus.RUNNING:
        bytes_left = progress.get("bytes_left")
        limit = progress.get("recovery_limit_bytes_per_s")
        parts = (
            f"waiting for {progress['waiting_for']}" if progress.get("waiting_for") else label,
            f"{format_size(bytes_left)} left" if bytes_left else "",
            f"recovery limit {format_size(limit)}/s" if limit else "",
            f"held back: {held_back}" if (held_back := progress.get("recovery_limit_held_back")) else "",
        )
        label = ", ".join(filter(None, parts))
    name = Text.assemble(output.get_status_symbol(_MARKS[row["status"]]), " ", to_printable(row["name"]))
    return name, format_elapsed_time(row["begin"], row["end"]), label
