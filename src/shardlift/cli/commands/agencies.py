"""The `shardlift agency` commands."""

from typing import Annotated

import typer

from shardlift.cli.commands.clusters import Project
from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.output import AsJson, print_json, print_notice, print_result, print_table

app = typer.Typer(no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="Agency name: letters, digits, - and _.")]


@app.command("create")
def create(
    context: typer.Context,
    name: Name,
    allow: Annotated[
        list[str], typer.Option(help="Action to allow: upgrade, az_migrate, replace or restart. Repeatable.")
    ],
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Create an agency. Once a project has one, every CSS request must specify an agency that allows it."""
    body = {"name": name, "actions": allow}
    agencies = get_api_client(context).post("agencies", body=body, project=project)["agencies"]
    created = next(agency for agency in agencies if agency["name"] == name)
    if as_json:
        print_json(created)
    else:
        print_result(f"The agency {created['name']} allows {', '.join(created['actions'])}.")
    if len(agencies) == 1:
        print_notice(
            "this is the project's first agency: from now on, every CSS request must specify an agency that allows it"
        )


@app.command("list")
def list_(context: typer.Context, project: Project = None, as_json: AsJson = False) -> None:
    """List a project's agencies."""
    response = get_api_client(context).get("agencies", project=project)
    if as_json:
        print_json(response)
    else:
        rows = [(agency["name"], ", ".join(agency["actions"])) for agency in response["agencies"]]
        print_table(["NAME", "ALLOWS"], rows, empty="no agencies yet, so requests can specify any name")


@app.command("delete")
def delete(context: typer.Context, name: Name, project: Project = None, as_json: AsJson = False) -> None:
    """Delete an agency. Its running tasks continue, but the CSS API can no longer retry them."""
    remaining = get_api_client(context).delete("agencies", name, project=project)
    if as_json:
        print_json({"name": name, "status": "deleted"})
    else:
        print_result(f"Deleted the agency {name}.")
    if not remaining["agencies"]:
        print_notice("this was the project's last agency: from now on, requests can specify any name")
