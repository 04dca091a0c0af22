"""The `shardlift status` command, which shows the status of one cluster or all of them."""

from typing import Annotated

import typer

from shardlift.cli.connection.session import format_watch_hint, get_cli_session
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.cli.display.status import print_cluster_status, print_status_overview
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.messages.quoting import command


def status(
    context: typer.Context,
    cluster: Annotated[
        str | None,
        typer.Argument(help="Cluster name or ID. Defaults to all clusters.", autocompletion=complete_cluster_name),
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="List every cluster or node, including healthy ones.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show the status of all clusters, most urgent first, or of one cluster and its nodes."""
    session = get_cli_session(context)
    client = session.get_client()
    if cluster is not None:
        cluster_status = client.get("clusters", cluster, "status")
        if as_json:
            print_json(cluster_status)
        else:
            print_cluster_status(cluster_status, everything=everything)
        return
    overview = client.get("status", all=everything or as_json)
    if as_json:
        print_json(overview)
        return
    print_status_overview(overview)
    for entry in (candidate for candidate in overview["clusters"] if candidate["now"]["interrupted"]):
        print_notice(format_watch_hint(session, command("shardlift task watch {}", entry["name"]), entry["cluster_id"]))
