"""The `shardlift task` commands, which inspect and control tasks."""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.commands.reports import save_task_report
from shardlift.cli.commands.rollback import confirm_and_start_rollback, finalize_upgrade
from shardlift.cli.connection.lookups import find_upgrade_path
from shardlift.cli.connection.session import get_api_client, get_cli_session
from shardlift.cli.display.controls import (
    follow_aborted_work,
    follow_paused_approval,
    show_controlled_work,
    show_or_watch_work,
)
from shardlift.cli.display.interruption import clean_up_after_abort
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import AsJson, make_stdout_console, print_json, print_notice
from shardlift.cli.display.started_task import fetch_task_status, show_or_run_new_task, show_started_task
from shardlift.cli.display.status import print_cluster_status, warn_if_no_server
from shardlift.cli.display.task import add_task_summary, describe_task_policy, print_task, print_tasks
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_cluster import (
    describe_pending_upgrade,
    follow_current_task,
    is_path_newer_than_task,
)
from shardlift.cli.options.common import ClusterRef, Gate, Verbose, Window, parse_gate_options, read_window_options
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.cli.options.watch_options import Timeout, Until, Watch
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import TaskStatus, UpgradePathStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

TaskId = Annotated[
    str,
    typer.Argument(
        help="A cluster name, for its current task; or a task ID or its prefix.", autocompletion=complete_cluster_name
    ),
]


@app.command("list")
def list_(
    context: typer.Context,
    cluster: ClusterRef,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Number of tasks.")] = 10,
    as_json: AsJson = False,
) -> None:
    """List a cluster's tasks, newest first."""
    client = get_api_client(context)
    page = client.get("clusters", cluster, "tasks", limit=limit)
    if as_json:
        print_json(page)
        return
    for task in (candidate for candidate in page["tasks"] if candidate["interrupted"]):
        add_task_summary(OutputBuffer(make_stdout_console()), task, fetch_task_status(client, task)).print()
    print_tasks(page["tasks"], {image["image_id"]: image["version"] for image in client.get("images")["images"]})
    for task in filter(_is_in_progress, page["tasks"]):
        warn_if_no_server(get_cli_session(context), task)
    with suppress(NotFoundError):
        route = client.get("clusters", cluster, "route")
        if route["status"] == UpgradePathStatus.RUNNING and route["waiting_for"]:
            print_notice(f"the upgrade is waiting for {route['waiting_for']}")


@app.command("show")
def show(
    context: typer.Context,
    task: TaskId,
    verbose: Annotated[bool, typer.Option("--verbose", help="Show all nodes with all their sub-steps.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show a task's status: one line per node, and the sub-steps of the running or failed node."""
    client = get_api_client(context)
    path = find_upgrade_path(client, task)
    try:
        task_info = client.get("tasks", task, summary=as_json)
    except NotFoundError as error:
        if path is None or not is_path_newer_than_task(path, None):
            raise
        error.remedy = describe_pending_upgrade(path, task)
        if as_json:
            raise
        print_cluster_status(client.get("clusters", task, "status"), everything=verbose)
        raise typer.Exit(error.exit_code) from None  # a script can still tell that there is no task
    later = path if path is not None and is_path_newer_than_task(path, task_info) else None
    status = None if as_json else fetch_task_status(client, task_info)
    if as_json:
        is_pending = later is not None and later["status"] == UpgradePathStatus.RUNNING
        print_json(task_info | {"pending_upgrade": later if is_pending else None})
    else:
        if later is not None:
            notice = OutputBuffer(make_stdout_console()).text(describe_pending_upgrade(later, task), style="bold")
            notice.text("The previous task:").print()
        print_task(task_info, status, verbose=verbose)
    if _is_in_progress(task_info) and not (status and status["interrupted"]):
        warn_if_no_server(get_cli_session(context), status or task_info)


def _is_in_progress(task: api.TaskDocument) -> bool:
    return task["status"] == TaskStatus.RUNNING and not (task["paused"] and task["at_rest"])


@app.command("watch")
def watch(
    context: typer.Context,
    task: TaskId,
    *,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Follow a task until it ends. Exits with code 0 only if it succeeds.

    If the cluster has a pending upgrade, for example during its snapshot, this waits for that upgrade's next task.
    """
    raise typer.Exit(
        follow_current_task(get_cli_session(context), task, can_prompt=not as_json).report(as_json=as_json)
    )


@app.command("report")
def report(
    context: typer.Context,
    task: TaskId,
    file: Annotated[Path | None, typer.Argument(help="HTML file to write. Defaults to CLUSTER-TASK.html.")] = None,
    as_json: AsJson = False,
) -> None:
    """Write a task report: what happened, who requested it, and the cause of each failed attempt."""
    save_task_report(get_api_client(context), task, file, as_json=as_json)


@app.command("pause")
def pause(context: typer.Context, task: TaskId, as_json: AsJson = False) -> None:
    """Start no further node, hop, index or cluster of a group until a resume. The current one is finished first."""
    paused = get_api_client(context).post("tasks", task, "pause")
    show_controlled_work(get_cli_session(context), paused, as_json=as_json, hint=False)


@app.command("resume")
def resume(
    context: typer.Context,
    task: TaskId,
    *,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Resume what `task pause` or a gate has paused."""
    resumed = get_api_client(context).post("tasks", task, "resume")
    raise typer.Exit(show_or_watch_work(get_cli_session(context), resumed, watch=watch, as_json=as_json))


@app.command("approve")
def approve(
    context: typer.Context,
    task: TaskId,
    *,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Approve even without a fresh snapshot, or if the repository fails on the canary."
        ),
    ] = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Approve the canary. It starts receiving shards, and the upgrade continues with the other nodes.

    Approving an upgrade cannot be undone: afterwards, only a snapshot restores the old version. This does not prompt.
    """
    session = get_cli_session(context)
    approved = get_api_client(context).post("tasks", task, "approve", body={"force": force})
    if approved["aborting"]:  # only the canary's exclusion is left to lift
        clean_up_after_abort(session, approved["cluster_id"])
        watch = False
    if approved["paused"] and approved["approval_pending"] and not watch:
        raise typer.Exit(follow_paused_approval(session, approved, as_json=as_json))
    raise typer.Exit(show_or_watch_work(session, approved, watch=watch, as_json=as_json))


@app.command("reject")
def reject(
    context: typer.Context,
    task: TaskId,
    *,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Reject the canary. It is reverted to its old version and rejoins empty, and the upgrade ends."""
    session = get_cli_session(context)
    rejected = get_api_client(context).post("tasks", task, "reject")
    if session.must_follow(watch=watch):
        since = rejected["revision"]
        outcome = follow_task(session, rejected["task_id"], can_prompt=not as_json, since=since, undoing=True)
        raise typer.Exit(outcome.report(as_json=as_json))
    show_started_task(session, rejected, as_json=as_json, first="Rejected.").report(as_json=as_json)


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
    """Change the gates and maintenance windows for the remaining nodes, hops and rebuilds of a cluster."""
    for named, cleared, option in ((gate, no_gates, "--no-gates"), (window, no_windows, "--no-windows")):
        if named and cleared:
            raise UsageError(
                f"{option} cannot be combined with new values",
                field=option,
                value=True,
                remedy=f"omit {option}, or the new values",
            )
    gates = parse_gate_options(gate) if gate else {} if no_gates else None
    windows = read_window_options(window) if window or no_windows else None
    if gates is None and windows is None and not no_canary:
        raise UsageError(
            "no change was requested", remedy="specify --gate, --window, --no-gates, --no-windows or --no-canary"
        )
    change = {"canary": False if no_canary else None, "gates": gates, "windows": windows}
    changed = get_api_client(context).patch("tasks", task, "policy", body=change)
    if as_json:
        print_json(changed)
        return
    description = describe_task_policy(changed["policy"]) or "no canary, gate or maintenance window"
    OutputBuffer(make_stdout_console()).add_headline("ok", f"{changed['message']}: {description}.").print()


@app.command("retry")
def retry(
    context: typer.Context,
    task: TaskId,
    *,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Retry a failed task, starting at the failed sub-step. An upgrade that could not start is checked again."""
    retried = get_api_client(context).post("tasks", task, "retry")
    raise typer.Exit(show_or_watch_work(get_cli_session(context), retried, watch=watch, as_json=as_json))


@app.command("abort")
def abort(
    context: typer.Context,
    task: TaskId,
    *,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Abort a task, a rebuild or a pending upgrade at the next safe point, and restore the settings.

    This rejects the unapproved canary of an upgrade, and cancels the later upgrades in its group.
    """
    aborted = get_api_client(context).post("tasks", task, "abort")
    raise typer.Exit(follow_aborted_work(get_cli_session(context), aborted, watch=watch, as_json=as_json))


@app.command("rollback")
def rollback(
    context: typer.Context,
    task: TaskId,
    *,
    yes: Annotated[
        bool, typer.Option("--yes", help="Accept the data loss without prompting for confirmation.")
    ] = False,
    rehearse: Annotated[
        bool, typer.Option("--rehearse/--no-rehearse", help="Test the old version in a sandbox first.")
    ] = True,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Roll back a --downtime upgrade. All nodes return to their old version and data, and later writes are lost."""
    started = confirm_and_start_rollback(get_cli_session(context), task, yes=yes, rehearse=rehearse)
    raise typer.Exit(show_or_run_new_task(get_cli_session(context), started, watch=watch, as_json=as_json))


@app.command("finalize")
def finalize(context: typer.Context, task: TaskId, as_json: AsJson = False) -> None:
    """Delete the rollback data of a --downtime upgrade. After this, it can no longer be rolled back."""
    finalize_upgrade(get_cli_session(context), task, as_json=as_json)
