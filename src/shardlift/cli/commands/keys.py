"""`shardlift key ...` and `shardlift masterkey ...`."""

from __future__ import annotations

import math
from typing import Annotated

import typer

from shardlift.cli.commands.clusters import Project
from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import client_of, session_of, stored_credentials
from shardlift.cli.display.output import AsJson, answer, print_fields, print_json, print_table, say
from shardlift.errors import wrong_value
from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import lifetime
from shardlift.text.readable import duration, moment

app = typer.Typer(no_args_is_help=True)
master = typer.Typer(no_args_is_help=True)

Ak = Annotated[str, typer.Argument(help="The key's AK, as `key list` shows it.")]
_DAY_S = 24 * 3600


@app.command("create")
def create(
    context: typer.Context,
    name: Annotated[str, typer.Option(help="What the key is for.")] = "",
    viewer: Annotated[bool, typer.Option("--viewer", help="The key may only look, as a dashboard does.")] = False,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Create another key for a project. Shardlift shows its secrets only once."""
    body = {"name": name, **({"viewer": True} if viewer else {})}  # an older server refuses this field
    print_made(context, client_of(context).post("keys", body=body, project=project), as_json=as_json)


@app.command("list")
def list_(context: typer.Context, project: Project = None, as_json: AsJson = False) -> None:
    """List all keys without their secrets, or with --project those of one project."""
    found = client_of(context).get("keys", project=project)
    if as_json:
        print_json(found)
        return
    rows = [
        (
            one["ak"],
            one["name"],
            one["project"],
            "administrator" if one["administrator"] else "viewer" if one.get("viewer") else "project",
            *map(moment, (one["created_at"], one["last_used_at"], one["previous_until"])),
        )
        for one in found["keys"]
    ]
    columns = ["AK", "NAME", "PROJECT", "RIGHTS", "CREATED", "LAST USED", "OLD SECRET UNTIL"]
    print_table(columns, rows, empty="no key", drop=["CREATED", "LAST USED"])


@app.command("rotate")
def rotate(
    context: typer.Context,
    ak: Ak,
    overlap_s: Annotated[
        str,
        typer.Option(help="For how long the old secret and token stay valid, such as 2h. 0 ends them now."),
    ] = str(_DAY_S),
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Give a key a new secret and token, and show them once. Only the previous ones stay valid for a while."""
    try:
        kept_s = math.ceil(lifetime(overlap_s))
    except WrongValueError as error:
        raise wrong_value(error, "--overlap-s", overlap_s) from None
    made = client_of(context).post("keys", ak, "rotate", body={"overlap_s": kept_s}, project=project)
    print_made(context, made, as_json=as_json)
    say(
        f"the old secret and token stay valid for {duration(kept_s)}"
        if kept_s
        else "the old secret and token are no longer valid"
    )


@app.command("revoke")
def revoke(
    context: typer.Context,
    ak: Ak,
    last: Annotated[bool, typer.Option("--last", help="Revoke it even if it is the last key of the project.")] = False,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Revoke a key at once. The last key of a project needs --last, because then nobody can use the API for it."""
    gone = client_of(context).delete("keys", ak, last=last, project=project)
    if as_json:
        print_json({"ak": gone["ak"], "project_id": gone["project_id"], "status": "revoked"})
    else:
        answer(f"The key {gone['ak']} of project {gone['project']} is revoked.")
    profile = stored_credentials(session_of(context).folder)
    if profile is not None and profile.ak == ak:
        say("the profile of this home used this key, so `shardlift credentials` shows a key that is no longer valid")


@master.command("show")
def show_master(context: typer.Context, as_json: AsJson = False) -> None:
    """Show where the master key is, its id, and how many secrets it decrypts."""
    _print(client_of(context).get("masterkey"), as_json=as_json)


@master.command("rotate")
def rotate_master(context: typer.Context, as_json: AsJson = False) -> None:
    """Create a new master key and encrypt every secret with it. A server may run meanwhile."""
    _print(client_of(context).post("masterkey", "rotate"), as_json=as_json)
    say("older backups of the database need the old master key: keep the key with them, or delete them")


def print_made(context: typer.Context, made: Document, *, as_json: bool) -> None:
    """Print new secrets. Only the profile of the home keeps some."""
    _print(made, as_json=as_json)
    profile = stored_credentials(session_of(context).folder)
    if profile is not None and profile.sk == made["sk"]:
        say("the profile of this home has these secrets")
    else:
        say("Shardlift cannot show these secrets again: save them now")


def _print(document: Document, *, as_json: bool) -> None:
    if as_json:
        print_json(document)
    else:
        print_fields({name: value for name, value in document.items() if value is not False})
