"""The `shardlift key` and `shardlift masterkey` commands."""

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.commands.clusters import Project
from shardlift.cli.connection.session import get_api_client, get_cli_session, load_stored_credentials
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_notice, print_result, print_table
from shardlift.errors import parse_value
from shardlift.messages.formatting import format_duration, format_timestamp
from shardlift.model.values.numbers import parse_retention_period

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)
master = typer.Typer(no_args_is_help=True)

Ak = Annotated[str, typer.Argument(help="Access key ID (AK), as shown by `key list`.")]
_DAY_S = 24 * 3600


@app.command("create")
def create(
    context: typer.Context,
    name: Annotated[str, typer.Option(help="Purpose of the key.")] = "",
    viewer: Annotated[
        bool, typer.Option("--viewer", help="Create a read-only key, for example for a dashboard.")
    ] = False,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Create an additional key for a project. Its secrets are shown only once."""
    body = {"name": name, "viewer": viewer}
    print_new_secrets(context, get_api_client(context).post("keys", body=body, project=project), as_json=as_json)


@app.command("list")
def list_(context: typer.Context, project: Project = None, as_json: AsJson = False) -> None:
    """List all keys, without their secrets. Use --project to list only one project's keys."""
    response = get_api_client(context).get("keys", project=project)
    if as_json:
        print_json(response)
        return
    rows = [
        (
            key["ak"],
            key["name"],
            key["project"],
            "administrator" if key["administrator"] else "viewer" if key["viewer"] else "project",
            *map(format_timestamp, (key["created_at"], key["last_used_at"], key["previous_until"])),
        )
        for key in response["keys"]
    ]
    columns = ["AK", "NAME", "PROJECT", "RIGHTS", "CREATED", "LAST USED", "OLD SECRET UNTIL"]
    print_table(columns, rows, empty="no keys", drop=["CREATED", "LAST USED"])


@app.command("rotate")
def rotate(
    context: typer.Context,
    ak: Ak,
    overlap_s: Annotated[
        str, typer.Option(help="How long the old secret and token stay valid, such as 2h. 0 revokes them immediately.")
    ] = str(_DAY_S),
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Generate a new secret and token for a key, and show them once. The old ones stay valid for a while."""
    kept_s = math.ceil(parse_value(parse_retention_period, overlap_s, "--overlap-s"))
    key = get_api_client(context).post("keys", ak, "rotate", body={"overlap_s": kept_s}, project=project)
    print_new_secrets(context, key, as_json=as_json)
    print_notice(
        f"the old secret and token stay valid for {format_duration(kept_s)}"
        if kept_s
        else "the old secret and token are no longer valid"
    )


@app.command("revoke")
def revoke(
    context: typer.Context,
    ak: Ak,
    last: Annotated[bool, typer.Option("--last", help="Revoke it even if it is the project's last key.")] = False,
    project: Project = None,
    as_json: AsJson = False,
) -> None:
    """Revoke a key immediately. A project's last key requires --last, because its API cannot be used without a key."""
    revoked = get_api_client(context).delete("keys", ak, last=last, project=project)
    if as_json:
        print_json({"ak": revoked["ak"], "project_id": revoked["project_id"], "status": "revoked"})
    else:
        print_result(f"Revoked the key {revoked['ak']} of project {revoked['project']}.")
    profile = load_stored_credentials(get_cli_session(context).state_dir)
    if profile is not None and profile.ak == ak:
        print_notice(
            "the profile in this state directory used this key, so `shardlift credentials` now shows an invalid key"
        )


@master.command("show")
def show_master(context: typer.Context, as_json: AsJson = False) -> None:
    """Show the master key's location and ID, and how many secrets it decrypts."""
    _print_document(get_api_client(context).get("masterkey"), as_json=as_json)


@master.command("rotate")
def rotate_master(context: typer.Context, as_json: AsJson = False) -> None:
    """Create a new master key and re-encrypt every secret with it. A server may be running."""
    _print_document(get_api_client(context).post("masterkey", "rotate"), as_json=as_json)
    print_notice("older database backups need the old master key: keep the key with them, or delete them")


def print_new_secrets(context: typer.Context, key: api.CredentialsDocument, *, as_json: bool) -> None:
    """Print a key's new secrets, and report whether they are saved in the local profile."""
    _print_document(key, as_json=as_json)
    profile = load_stored_credentials(get_cli_session(context).state_dir)
    if profile is not None and profile.sk == key["sk"]:
        print_notice("these secrets are saved in the profile in this state directory")
    else:
        print_notice("save these secrets now: Shardlift cannot show them again")


def _print_document(document: Mapping[str, object], *, as_json: bool) -> None:
    if as_json:
        print_json(document)
    else:
        print_fields({name: value for name, value in document.items() if value is not False})
