"""The `shardlift project` and `shardlift credentials` commands."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from shardlift.cli.commands.keys import print_made
from shardlift.cli.connection.home_server import own_server
from shardlift.cli.connection.session import client_of, refuse_url, session_of, stored_credentials
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_table, say
from shardlift.errors import NotFoundError

app = typer.Typer(no_args_is_help=True)


@app.command("create")
def create(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name of the new project.")],
    as_json: AsJson = False,
) -> None:
    """Create a project with a key, which is shown only once. The first key becomes the default profile."""
    print_made(context, client_of(context).post("projects", body={"name": name}), as_json=as_json)


@app.command("list")
def list_(context: typer.Context, as_json: AsJson = False) -> None:
    """List all projects."""
    found = client_of(context).get("projects")
    if as_json:
        print_json(found)
    else:
        rows = [(project["name"], project["project_id"]) for project in found["projects"]]
        print_table(["NAME", "ID"], rows, empty="no projects yet; `shardlift serve` creates the first one")


def credentials(context: typer.Context, as_json: AsJson = False) -> None:
    """Show the default profile: url, project_id, ak, sk and token."""
    refuse_url(context)
    home = session_of(context).folder
    found = stored_credentials(home)
    if found is None:
        raise NotFoundError(
            f"{home} has no credentials yet",
            remedy="start `shardlift serve` once, or run `shardlift project create NAME`",
        )
    if as_json:
        print_json(asdict(found))
    else:
        print_fields(asdict(found))
    if own_server(home) is None:
        say("`shardlift serve` is not running for this state directory, so this URL does not respond yet")
