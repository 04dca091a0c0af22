"""`shardlift agency ...`."""

from __future__ import annotations

from typing import Annotated

import typer

from shardlift.cli.commands.clusters import Project
from shardlift.cli.connection.session import client_of
from shardlift.cli.display.output import AsJson, answer, print_json, print_table, say

app = typer.Typer(no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="Name of the agency: letters, digits, - and _.")]


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    allow: Annotated[
        list[str], typer.Option(help="What the agency allows: upgrade, az_migrate, replace or restart. Repeatable.")
    ],
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Create an agency. Once a project has one, each CSS request must name an agency that allows it."""
    body = {"name": name, "actions": allow}
    agencies = client_of(context).post("agencies", body=body, project=project)["agencies"]
    made = next(agency for agency in agencies if agency["name"] == name)
    if as_json:
        print_json(made)
    else:
        answer(f"The agency {made['name']} allows {', '.join(made['actions'])}.")
    if len(agencies) == 1:
        say("this is the first agency of the project: from now on, each CSS request must name an agency that allows it")


@app.command("list")
def list_(context: typer.Context, project: Project = None, as_json: AsJson = False) -> None:
    """List the agencies of a project."""
    found = client_of(context).get("agencies", project=project)
    if as_json:
        print_json(found)
    else:
        rows = [(agency["name"], ", ".join(agency["actions"])) for agency in found["agencies"]]
        print_table(["NAME", "ALLOWS"], rows, empty="no agency yet, so requests may name any")


@app.command("delete")
def delete(context: typer.Context, name: Name, project: Project = None, as_json: AsJson = False) -> None:
    """Delete an agency. Its running tasks continue, but the CSS API can no longer retry them."""
    left = client_of(context).delete("agencies", name, project=project)
    if as_json:
        print_json({"name": name, "status": "deleted"})
    else:
        answer(f"The agency {name} is deleted.")
    if not left["agencies"]:
        say("this was the last agency of the project: from now on, requests may name any")
