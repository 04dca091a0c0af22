"""The `shardlift project` and `shardlift credentials` commands."""

from dataclasses import asdict
from typing import Annotated

import typer

from shardlift.cli.commands.keys import print_new_secrets
from shardlift.cli.connection.local_server import find_local_server
from shardlift.cli.connection.session import get_api_client, get_cli_session, load_stored_credentials, reject_url_option
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_notice, print_table
from shardlift.errors import NotFoundError
from shardlift.messages.remedy import advise

app = typer.Typer(no_args_is_help=True)


@app.command("create")
def create(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name of the new project.")],
    as_json: AsJson = False,
) -> None:
    """Create a project with a key, which is shown only once. The first key becomes the default profile."""
    print_new_secrets(context, get_api_client(context).post("projects", body={"name": name}), as_json=as_json)


@app.command("list")
def list_(context: typer.Context, as_json: AsJson = False) -> None:
    """List all projects."""
    response = get_api_client(context).get("projects")
    if as_json:
        print_json(response)
    else:
        rows = [(project["name"], project["project_id"]) for project in response["projects"]]
        print_table(["NAME", "ID"], rows, empty="no projects yet; `shardlift serve` creates the first one")


def credentials(context: typer.Context, as_json: AsJson = False) -> None:
    """Show the default profile: url, project_id, ak, sk and token."""
    reject_url_option(context)
    state_dir = get_cli_session(context).state_dir
    profile = load_stored_credentials(state_dir)
    if profile is None:
        raise NotFoundError(
            f"{state_dir} has no credentials yet",
            remedy=advise("start `shardlift serve` once, or run `shardlift project create NAME`"),
        )
    if as_json:
        print_json(asdict(profile))
    else:
        print_fields(asdict(profile))
    if find_local_server(state_dir) is None:
        print_notice("`shardlift serve` is not running for this state directory, so this URL does not respond yet")
