"""`shardlift task ...`: what was asked of a cluster, and how far it has come."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from shardlift.cli.commands.reports import save_task_report
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, client_of, next_step, session_of
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_table, say
from shardlift.cli.display.progress import eta_words, state, took
from shardlift.cli.display.summary import print_summary
from shardlift.cli.display.watch import INTERRUPTED, watch_task
from shardlift.cli.options.common import ClusterRef, Gate, Verbose, Window, gates_of, windows_of
from shardlift.cli.options.completion import cluster_names
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import StepStatus, TaskStatus, UpgradePathStatus, commands_for
from shardlift.text.printed import command
from shardlift.text.readable import image_name, moment, size

app = typer.Typer(no_args_is_help=True)

TaskId = Annotated[
    str,
    typer.Argument(
        help="A cluster, for its present task; or the id of a task, or the start of it.", autocompletion=cluster_names
    ),
]
Watch = Annotated[bool, typer.Option("--watch", help="Show the progress until the task ends.")]

_DONE_SHOWN = 10  # nodes
_REACTIONS = {"on_breach", "wait_timeout_s"}  # what a closed gate does; all other gates are limits


@app.command("list")
def list_(
    context: typer.Context,
    cluster: ClusterRef,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Number of tasks.")] = 10,
    as_json: AsJson = False,
) -> None:
    """List the tasks of a cluster, newest first."""
    client = client_of(context)
    page = client.get("clusters", cluster, "tasks", limit=limit)
    if as_json:
        print_json(page)
        return
    rows = [
        (task["task_id"], task["kind"], task["status"], f"{task['nodes_completed']}/{task['nodes_total']}",
         task["strategy"], moment(task["created_at"]),
         f"{task['route']['hop']}/{task['route']['hops_total']}" if task["route"] else "")
        for task in page["tasks"]
    ]  # fmt: skip
    columns = ["ID", "KIND", "STATUS", "NODES", "STRATEGY", "CREATED", "HOP"]
    print_table(columns, rows, empty="this cluster has no task yet")
    for task in page["tasks"]:
        _say_who_works(session_of(context), task)
    with suppress(NotFoundError):
        route = client.get("clusters", cluster, "route")
        if route["status"] == UpgradePathStatus.RUNNING and route["waiting_for"]:
            say(f"the upgrade path waits: {route['waiting_for']}")


@app.command("show")
def show(context: typer.Context, task: TaskId, as_json: AsJson = False) -> None:
    """Show a task with the sub-steps of its newest nodes."""
    client = client_of(context)
    found = client.get("tasks", task, summary=True)
    print_task(client, found, as_json=as_json)
    _say_who_works(session_of(context), found)


def _say_who_works(session: Session, task: Document) -> None:
    """Without a server, a task is also RUNNING after its terminal has gone."""
    if task["status"] == TaskStatus.RUNNING and not (task["paused"] and task["at_rest"]) and not session.served():
        say(next_step(session, command("shardlift task watch {}", task["task_id"])))


@app.command("watch")
def watch(context: typer.Context, task: TaskId, _: Verbose = False, as_json: AsJson = False) -> None:
    """Follow a task to its end. Exit code 0 only if it succeeds."""
    raise typer.Exit(watch_task(session_of(context), task, as_json=as_json))


@app.command("report")
def report(
    context: typer.Context,
    task: TaskId,
    file: Annotated[Path, typer.Argument(help="The HTML file to write.")],
    as_json: AsJson = False,
) -> None:
    """Write the report on a task: what has happened, who did it, and each failed attempt with its cause."""
    save_task_report(client_of(context), task, file, as_json=as_json)


@app.command("pause")
def pause(context: typer.Context, task: TaskId, as_json: AsJson = False) -> None:
    """Pause a task before its next node. The current node is finished first."""
    client = client_of(context)
    print_task(client, client.post("tasks", task, "pause"), as_json=as_json)


@app.command("resume")
def resume(
    context: typer.Context, task: TaskId, *, watch: Watch = False, _: Verbose = False, as_json: AsJson = False
) -> None:
    """Resume a paused task."""
    begun = client_of(context).post("tasks", task, "resume")
    raise typer.Exit(begin_or_watch(session_of(context), begun, watch=watch, as_json=as_json))


@app.command("approve")
def approve(
    context: typer.Context, task: TaskId, *, watch: Watch = False, _: Verbose = False, as_json: AsJson = False
) -> None:
    """Approve the canary of a task: it takes shards, and the upgrade of the other nodes continues."""
    begun = client_of(context).post("tasks", task, "approve")
    raise typer.Exit(begin_or_watch(session_of(context), begun, watch=watch, as_json=as_json))


@app.command("policy")
def policy(
    context: typer.Context,
    task: TaskId,
    *,
    gate: Gate = None,
    window: Window = None,
    no_gates: Annotated[bool, typer.Option("--no-gates", help="Remove all gates.")] = False,
    no_windows: Annotated[bool, typer.Option("--no-windows", help="Remove all maintenance windows.")] = False,
    no_canary: Annotated[bool, typer.Option("--no-canary", help="Approve the canary, now or in advance.")] = False,
    as_json: AsJson = False,
) -> None:
    """Change gates and maintenance windows of a running task. The others stay as they are."""
    for named, taken, option in ((gate, no_gates, "--no-gates"), (window, no_windows, "--no-windows")):
        if named and taken:
            raise UsageError(
                f"{option} cannot be combined with new values",
                field=option,
                value=True,
                remedy=f"leave out {option}, or the new values",
            )
    gates = gates_of(gate) if gate else {} if no_gates else None
    windows = windows_of(window) if window or no_windows else None
    if gates is None and windows is None and not no_canary:
        raise UsageError(
            "no change was requested", remedy="give --gate, --window, --no-gates, --no-windows or --no-canary"
        )
    change = {"canary": False if no_canary else None, "gates": gates, "windows": windows}
    client = client_of(context)
    print_task(client, client.patch("tasks", task, "policy", body=change), as_json=as_json)


@app.command("retry")
def retry(
    context: typer.Context, task: TaskId, *, watch: Watch = False, _: Verbose = False, as_json: AsJson = False
) -> None:
    """Retry a failed task, from the sub-step that failed."""
    begun = client_of(context).post("tasks", task, "retry")
    raise typer.Exit(begin_or_watch(session_of(context), begun, watch=watch, as_json=as_json))


@app.command("abort")
def abort(
    context: typer.Context, task: TaskId, *, watch: Watch = False, _: Verbose = False, as_json: AsJson = False
) -> None:
    """Abort a task at the next safe point, and restore all settings."""
    session, client = session_of(context), client_of(context)
    ending = client.post("tasks", task, "abort")
    task = ending["task_id"]
    if watch:
        if watch_task(session, task, as_json=as_json) == INTERRUPTED:
            raise typer.Exit(INTERRUPTED)
    else:
        print_task(client, ending, as_json=as_json)
        if ending["status"] == TaskStatus.RUNNING:
            say(next_step(session, command("shardlift task watch {}", task)))


def begin_or_watch(session: Session, task: Document, *, watch: bool, as_json: bool) -> int:
    """Show the task that has just begun, or follow it to its end. Return the exit code."""
    if watch:
        return watch_task(session, task["task_id"], as_json=as_json, since=task["revision"])
    print_task(session.client(), task, as_json=as_json)
    say(next_step(session, command("shardlift task watch {}", task["task_id"])))
    return 0


def print_task(client: Client, task: Document, *, as_json: bool) -> None:
    if as_json:
        print_json(task)
        return
    cluster = task["cluster_id"]
    with suppress(NotFoundError):
        cluster = client.get("clusters", cluster, states=False)["name"]
    images = {image["image_id"]: image_name(image) for image in client.get("images")["images"]}
    print_summary(task.get("summary"))
    print_fields(task_fields(task, cluster, images.get(task["image_id"], task["image_id"])))
    begun = [row for row in task["steps"] if row["status"] != StepStatus.WAITING]
    done = [node for node in dict.fromkeys(row["node"] for row in begun) if node not in task["current_nodes"]]
    hidden = set(done[:-_DONE_SHOWN])
    rows = [
        (row["node"], row["order"], row["name"], row["status"], took(row).removeprefix(", "), row["desc"])
        for row in begun
        if row["node"] not in hidden
    ]
    if hidden:
        say(f"the sub-steps of {len(hidden)} earlier nodes are left out; --json has them")
    print_table(["NODE", "ORDER", "SUB-STEP", "STATUS", "TOOK", "WHAT"], rows, empty="no sub-step has started yet")


def task_fields(task: Document, cluster: str, image: str | None) -> dict[str, object]:
    """Return the fields of a task that a person needs now."""
    running, waits = task["status"] == TaskStatus.RUNNING, task["waits"]
    always: dict[str, object] = {
        "task": task["task_id"],
        "cluster": cluster,
        "kind": task["kind"],
        "status": state(task),
        "image": image,
        "strategy": task["strategy"],
        "nodes": f"{task['nodes_completed']} of {task['nodes_total']} done",
    }
    sometimes = {
        "current nodes": task["current_nodes"],
        "moved": size(task["bytes_moved"]),
        "ETA": eta_words(task) if running and not task["at_rest"] else None,
        "waits for": waits["reason"] if waits else None,
        "you can run": commands_for(waits["actions"], waits["evidence"]) if waits else None,
        "until": moment(task["hold_until"]),
        "policy": _policy_words(task["policy"]),
        "created": moment(task["created_at"]),
        "ended": moment(task["ended_at"]),
        "attempts": task["execute_times"] if task["execute_times"] > 1 else None,
        "message": task["fail_message"],
    }
    return always | {name: value for name, value in sometimes.items() if value}


def _policy_words(policy: Document) -> list[str]:
    gates = [f"{name}={limit:g}" for name, limit in (policy["gates"] or {}).items() if name not in _REACTIONS]
    breach = [f"on_breach={policy['gates']['on_breach']}"] if policy["gates"] else []
    return [*(["canary"] if policy["canary"] else []), *gates, *breach, *(f"window {one}" for one in policy["windows"])]
