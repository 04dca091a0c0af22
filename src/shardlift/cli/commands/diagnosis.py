"""The `shardlift diagnose` command."""

from collections.abc import Sequence
from typing import Annotated

import typer

from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.diagnosis import print_diagnosis
from shardlift.cli.display.output import AsJson, print_json
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.cli.options.credentials import (
    SudoPasswordFile,
    build_host_access,
    build_ssh_credentials,
    read_compose_variables,
)
from shardlift.errors import RefusedError, UsageError

_TARGETS = "specify --here, --ssh USER@HOST, --compose DIRECTORY, or the name of an adopted cluster"


def diagnose(
    context: typer.Context,
    cluster: Annotated[
        str | None, typer.Argument(help="Name or ID of an adopted cluster.", autocompletion=complete_cluster_name)
    ] = None,
    *,
    here: Annotated[bool, typer.Option("--here", help="Examine the nodes on this machine, using sudo.")] = False,
    ssh: Annotated[
        list[str] | None,
        typer.Option(metavar="USER@HOST", help="Examine the nodes on this host. Repeat it for each host."),
    ] = None,
    compose: Annotated[
        str | None, typer.Option(metavar="DIRECTORY", help="Examine the nodes of this Docker Compose project.")
    ] = None,
    compose_env: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Pass this shell variable to the Compose files. Repeatable."),
    ] = None,
    sudo_password_file: SudoPasswordFile = None,
    as_json: AsJson = False,
) -> None:
    """Find out why a node does not start, and print the commands that recover it. Changes nothing."""
    variables = read_compose_variables(compose_env or (), compose)
    if cluster is None:
        body = _build_body(ssh or (), sudo_password_file, here=here, compose=compose)
        if variables:
            body["compose"]["variables"] = variables
        diagnosis = get_api_client(context).post("diagnoses", body=body)
    elif "://" in cluster:
        raise UsageError("a node that is down cannot be examined through its URL", field="CLUSTER", remedy=_TARGETS)
    elif here or ssh or compose is not None or sudo_password_file:
        problem = "an adopted cluster is examined with its stored host access"
        raise UsageError(problem, field="CLUSTER", value=cluster, remedy="omit either the name or the options")
    else:
        diagnosis = get_api_client(context).get("clusters", cluster, "diagnosis")
    if as_json:
        print_json(diagnosis)
    else:
        print_diagnosis(diagnosis)
    if not diagnosis["ok"]:
        raise typer.Exit(RefusedError.exit_code)


def _build_body(logins: Sequence[str], sudo_password_file: str | None, *, here: bool, compose: str | None) -> Document:
    if compose is not None and len(logins) > 1:
        raise UsageError("a Compose project has only one host", field="--ssh", remedy="specify --ssh only once")
    if here or compose is not None:
        return build_host_access(next(iter(logins), None), sudo_password_file, here=here, compose=compose)
    if not logins:
        raise UsageError("there is nothing to diagnose", remedy=_TARGETS)
    users = {login.rpartition("@")[0] for login in logins}
    if len(users) > 1:
        remedy = "specify the same user for all hosts, or set the users in your SSH configuration and omit them here"
        raise UsageError("--ssh names different users", field="--ssh", remedy=remedy)
    credentials = build_ssh_credentials(f"{users.pop()}@", sudo_password_file)
    hosts = [login.rpartition("@")[2].strip("[]") for login in logins]
    if not all(hosts):
        problem = "--ssh must include the host, because a node that is down cannot report it"
        raise UsageError(problem, field="--ssh", value=logins[hosts.index("")], remedy="specify `--ssh USER@HOST`")
    return {"ssh": credentials, "hosts": hosts}
