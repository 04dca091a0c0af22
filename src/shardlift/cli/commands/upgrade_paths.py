"""The `shardlift route` commands."""

from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import format_watch_hint, get_api_client, get_cli_session
from shardlift.cli.display.abort import announce_canceled_upgrades, follow_abort
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import AsJson, make_stdout_console, print_notice
from shardlift.cli.display.summary import add_aftermath
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch_cluster import follow_upgrade_path_in_group
from shardlift.cli.display.watch_path import print_upgrade_path_after_watch
from shardlift.cli.options.common import ClusterRef, Verbose
from shardlift.messages.quoting import command
from shardlift.model import TaskStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

Via = Annotated[
    list[str] | None, typer.Option("--via", help="Image that the upgrade path must include. Repeatable, in order.")
]
Yes = Annotated[
    bool, typer.Option("--yes", help="Start without a prompt for several hops or a rebuild, and without holding.")
]
Reindex = Annotated[
    bool, typer.Option("--reindex", help="Before each hop, rebuild the indices that its version cannot open.")
]


@app.command("show")
def show(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Show a cluster's latest upgrade path: its hops, their tasks, and what it is waiting for."""
    client = get_api_client(context)
    path = client.get("clusters", cluster, "route", summary=True)
    print_upgrade_path(client, path, as_json=as_json)
    if path["summary"] and not as_json:
        add_aftermath(OutputBuffer(make_stdout_console()), path["summary"]).print()


@app.command("watch")
def watch(context: typer.Context, cluster: ClusterRef, _: Verbose = False, as_json: AsJson = False) -> None:
    """Follow a cluster's latest upgrade path until it ends. Exits with code 0 only if it succeeds.

    In a group, this first follows the preceding clusters.
    """
    outcome = follow_upgrade_path_in_group(get_cli_session(context), cluster, can_prompt=not as_json)
    if not as_json:
        print_upgrade_path_after_watch(get_api_client(context), outcome)
    raise typer.Exit(outcome.report(as_json=as_json))


@app.command("resume")
def resume(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Resume a paused upgrade path, and check immediately whether a waiting one can continue."""
    client = get_api_client(context)
    path = client.post("clusters", cluster, "route", "resume")
    print_upgrade_path(client, path, as_json=as_json)
    session = get_cli_session(context)
    if not session.has_server():
        print_notice(format_watch_hint(session, command("shardlift route watch {}", cluster), path["cluster_id"]))


@app.command("abort")
def abort(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Abort an upgrade path and its running task. No further hops start, and no later upgrades in its group."""
    session, client = get_cli_session(context), get_api_client(context)
    path = client.post("clusters", cluster, "route", "abort")
    announce_canceled_upgrades(path)
    outcome = None
    if task_id := next((hop["task_id"] for hop in path["hops"] if hop["status"] != TaskStatus.SUCCESS), None):
        outcome = follow_abort(session, client.get("tasks", task_id), watch=False, as_json=as_json)
    if outcome is not None:
        path["hops"] = client.get("clusters", cluster, "route")["hops"]
    print_upgrade_path(client, path, as_json=as_json)
    if any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"]):
        print_notice(format_watch_hint(session, format_path_watch_command(path, cluster), path["cluster_id"]))
    raise typer.Exit(0 if outcome is None else outcome.code)


def describe_upgrade_path(document: api.UpgradePathDocument) -> str:
    """Describe an upgrade path in one line, such as "hop 2 of 3 to opensearch:3.4.0, RUNNING: waiting for ..."."""
    hops = document["hops"]
    last = hops[-1]["to"] or hops[-1]["image_id"]
    wait_text = f": waiting for {document['waiting_for']}" if document["waiting_for"] else ""
    position = f"hop {document['hop']} of {document['hops_total']} " if len(hops) > 1 else ""
    return f"{position}to {last}, {document['status']}{wait_text}"
