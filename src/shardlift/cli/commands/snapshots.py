"""The `shardlift snapshot` commands."""

from typing import TYPE_CHECKING, Annotated, Literal

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.session import get_api_client, get_cli_session
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import (
    INTERRUPTED,
    AsJson,
    make_stderr_console,
    make_stdout_console,
    print_json,
    print_notice,
    print_table,
)
from shardlift.cli.display.prompts import confirm_by_typing_name, require_terminal
from shardlift.cli.display.restores import print_restore_result, print_restore_statuses, wait_for_restore
from shardlift.cli.display.snapshots import (
    UPGRADE_DOCS,
    format_snapshot_state,
    is_no_backup,
    needs_new_version,
    print_snapshot_result,
    start_snapshot,
    wait_for_snapshot,
)
from shardlift.cli.display.termination import InterruptedCommandError
from shardlift.cli.options.common import ClusterRef, Repository
from shardlift.cli.options.completion import complete_snapshot_name
from shardlift.errors import ShardliftError, UsageError
from shardlift.messages.formatting import format_timestamp, pluralize
from shardlift.messages.quoting import command, quote_name
from shardlift.summary.wording import to_sentence

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

SnapshotRef = Annotated[str, typer.Argument(help="Snapshot name or ID.", autocompletion=complete_snapshot_name)]

_FINAL_STATUSES = {"ok": "SUCCESS", "trouble": "FAILED"}
_RestorePath = tuple[Literal["clusters"], str, Literal["snapshots"], str, Literal["restore"]]


@app.command("create")
def create(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    name: Annotated[str | None, typer.Option(help="Snapshot name. Defaults to a name with the current time.")] = None,
    indices: Annotated[str, typer.Option(help="Indices, such as books,logs-*. Defaults to all.")] = "",
    description: Annotated[str, typer.Option(help="Description, up to 256 characters.")] = "",
    repository: Repository = "",
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return without waiting for the snapshot to finish.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Take a snapshot and wait for it. Exits with code 1 if it fails, is incomplete or is unsafe after a rollback.

    It first verifies the repository, and exits with code 3 if that fails. During an upgrade, it works only while the
    canary waits for approval, and exits with code 1 if the old version turns out to be unable to restore the snapshot.
    """
    client = get_api_client(context)
    started = start_snapshot(client, cluster, name, description=description, indices=indices, repository=repository)
    snapshot = started
    if not (no_wait and get_cli_session(context).has_server()):  # otherwise, only this process can watch the disks
        snapshot = wait_for_snapshot(client, cluster, started, only_watch=no_wait)
    if as_json:
        print_json(snapshot)
    else:
        print_snapshot_result(snapshot, cluster, make_stdout_console())
    if is_no_backup(snapshot) or (needs_new_version(snapshot) and not needs_new_version(started)):
        raise typer.Exit(1)


@app.command("list")
def list_(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """List the snapshots in all repositories of a cluster, newest first, and the status of its restores."""
    client = get_api_client(context)
    restores = None
    response = client.get("clusters", cluster, "snapshots")
    try:
        restores = client.get("clusters", cluster, "restores")["restores"]
    except ShardliftError as error:  # the snapshots are still useful
        print_notice(f"the status of restores is unknown: {error.message}")
    for repository, problem in response["errors"].items():
        print_notice(f"warning: repository {quote_name(repository)} could not be read: {problem}")
    if as_json:
        print_json(response | {"restores": restores})
        return
    rows = [
        (
            snapshot["name"],
            format_timestamp(snapshot["started_at"]),
            snapshot["version"],
            None if snapshot["indices"] is None else len(snapshot["indices"]),
            snapshot["repository"],
            format_snapshot_state(snapshot),
        )
        for snapshot in response["snapshots"]
    ]
    empty = f"no snapshots yet; take one with `{command('shardlift snapshot create {}', cluster)}`"
    print_table(
        ["NAME", "STARTED", "VERSION", "INDICES", "REPOSITORY", "STATE"], rows, empty=empty, drop=("INDICES", "VERSION")
    )
    if any(map(needs_new_version, response["snapshots"])):
        OutputBuffer(make_stdout_console()).text(
            'A snapshot marked "needs" cannot be used for a rollback to an earlier version:'
        ).command(UPGRADE_DOCS).print()
    print_restore_statuses(cluster, restores or [])


@app.command("restore")
def restore(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: SnapshotRef,
    *,
    into: Annotated[str, typer.Option(help="A different cluster in the project that has the same repository.")] = "",
    indices: Annotated[str, typer.Option(help="Indices and data streams, such as '*,-logs-*'. Defaults to all.")] = "",
    rename: Annotated[
        str, typer.Option(help="New names, such as 'restored-*'. The asterisk stands for the old name.")
    ] = "",
    replace: Annotated[
        bool, typer.Option("--replace", help="Overwrite existing indices, after a safety snapshot.")
    ] = False,
    global_state: Annotated[
        bool, typer.Option("--global-state", help="Replace cluster settings, templates, pipelines and scripts.")
    ] = False,
    feature_states: Annotated[
        str, typer.Option(help="Feature states to replace, such as security or kibana, or '*' for all.")
    ] = "",
    repository: Annotated[
        str,
        typer.Option(metavar="NAME", help="Where the safety snapshot goes, if that is ambiguous. Not the source."),
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", help="Replace without prompting for confirmation.")] = False,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return without waiting for the restore to finish.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Restore indices, and any missing aliases, templates, pipelines and scripts.

    Exits with code 1 if the restore fails, or if the indices need something that is still missing.
    """
    client = get_api_client(context)
    path: _RestorePath = ("clusters", cluster, "snapshots", snapshot, "restore")
    options = {"replace": replace, "global_state": global_state, "feature_states": feature_states}
    body: Document = {"into": into, "indices": indices, "rename": rename, "repository": repository, **options}
    try:
        started = client.post(*path, body=body)
    except UsageError as error:
        if error.field != "confirm":
            raise
        target = into or client.get("clusters", cluster, states=False)["name"]
        if not yes:
            _confirm_restore(error.message, target)
        started = _post_confirmed_restore(client, path, body, target)
    _report_restore(client, started, no_wait=no_wait, as_json=as_json)


def _report_restore(client: NativeApiClient, started: api.BegunDocument, *, no_wait: bool, as_json: bool) -> None:
    """Follow a restore that the engine has accepted. What it has replaced is printed even if that fails."""
    summary = None
    failure: ShardliftError | None = None
    try:
        summary = None if no_wait else wait_for_restore(client, started)
    except KeyboardInterrupt:
        failure = InterruptedCommandError("the command was interrupted, but the cluster continues")
    except ShardliftError as error:
        failure = error
    if as_json:
        status = "RUNNING" if summary is None else _FINAL_STATUSES[summary.state]
        problem = (summary and summary.advice) or None
        print_json((failure.as_dict() if failure else {}) | started | {"status": status, "problem": problem})
    else:
        print_restore_result(started, summary, offer_undo=failure is not None)
    if failure is not None:
        print_notice("stopped following the restore: " + failure.explanation)
        raise typer.Exit(failure.exit_code)
    if started["missing"] or (summary is not None and summary.advice):
        raise typer.Exit(1)


@app.command("delete")
def delete(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: SnapshotRef,
    as_json: AsJson = False,
) -> None:
    """Delete a snapshot. If it is still running, stop it first."""
    get_api_client(context).delete("clusters", cluster, "snapshots", snapshot)
    if as_json:
        print_json({"snapshot": snapshot, "status": "deleted"})
    else:
        OutputBuffer(make_stdout_console()).add_headline("ok", f"Deleted the snapshot {snapshot}.").print()


@app.command("rotate")
def rotate(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Rotate the repositories that a rollback could not rotate, and make them writable again. Deletes nothing."""
    result = get_api_client(context).post("clusters", cluster, "repositories", "rotate")
    if as_json:
        print_json(result)
        return
    output = OutputBuffer(make_stdout_console())
    rotated = result["rotated"]
    if not rotated:
        output.add_headline("ok", "No repository needs rotation.").print()
        return
    output.add_headline("ok", f"Rotated {pluralize(len(rotated), 'repository', 'repositories')}.")
    for rotation in rotated:
        name, location, archive = (quote_name(rotation[key]) for key in ("repository", "location", "archive"))
        output.text(
            f"{name} now writes to {location}. Its earlier snapshots are in the read-only repository {archive}."
        )
    output.text("Take a new snapshot now. It will be a full copy:")
    output.command(command("shardlift snapshot create {}", cluster)).print()


def _post_confirmed_restore(
    client: NativeApiClient, path: _RestorePath, body: Document, target: str
) -> api.BegunDocument:
    print_notice("starting the restore, which waits for its safety snapshot if it takes one")
    try:
        return client.post(*path, body=body | {"confirm": target})
    except KeyboardInterrupt:
        shows = command("shardlift snapshot list {}", target)
        print_notice(f"the safety snapshot continues; `{shows}` shows whether the restore has started")
        raise typer.Exit(INTERRUPTED) from None


def _confirm_restore(consequence: str, cluster: str) -> None:
    require_terminal(consequence, "repeat the command with --yes")
    OutputBuffer(make_stderr_console()).add_headline("warn", to_sentence(consequence)).print()
    confirm_by_typing_name(cluster, f"Type {cluster} to continue", "nothing was changed")
