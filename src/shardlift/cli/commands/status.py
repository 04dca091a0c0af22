"""The `shardlift status` command, which shows the status of one cluster or all of them."""

from __future__ import annotations

from typing import Annotated

import typer

from shardlift.cli.connection.session import next_step, session_of
from shardlift.cli.display.output import AsJson, print_json, say
from shardlift.cli.display.status import print_all, print_cluster
from shardlift.cli.options.completion import cluster_names
from shardlift.text.printed import command


def status(
    context: typer.Context,
    cluster: Annotated[
        str | None, typer.Argument(help="Cluster name or ID. Defaults to all clusters.", autocompletion=cluster_names)
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="List every cluster or node, including healthy ones.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show the status of all clusters, most urgent first, or of one cluster and its nodes."""
    session = session_of(context)
    client = session.client()
    found = (
        client.get("status", all=everything or as_json)
        if cluster is None
        else client.get("clusters", cluster, "status")
    )
    if as_json:
        print_json(found)
    elif cluster is None:
        print_all(found)
        for one in (one for one in found["clusters"] if one["now"].get("interrupted")):
            say(next_step(session, command("shardlift task watch {}", one["name"])))
    else:
        print_cluster(found, everything=everything)
