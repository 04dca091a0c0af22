"""The `shardlift host` commands, which print the host setup files and manage spare hosts."""

import re
import sys
from collections.abc import Mapping
from typing import Annotated

import typer

from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.output import AsJson, print_json, print_table
from shardlift.cli.options.common import ClusterRef
from shardlift.errors import UsageError
from shardlift.hosts.agent import systemd as agent
from shardlift.hosts.agent.compatibility import AGENT, build_install_command
from shardlift.messages.quoting import command

app = typer.Typer(no_args_is_help=True)

_SUDOERS = "/etc/sudoers.d/shardlift"


Host = Annotated[str, typer.Argument(help="Name or address of the host, as used for SSH.")]


@app.command("add")
def add(
    context: typer.Context,
    cluster: ClusterRef,
    host: Host,
    *,
    zone: Annotated[str, typer.Option(help="Zone of the host.")],
    as_json: AsJson = False,
) -> None:
    """Register a spare host for an adopted cluster. `migrate` and `replace --with` move nodes to spare hosts."""
    hosts = get_api_client(context).put("clusters", cluster, "spare-hosts", host, body={"zone": zone})
    _print_spare_hosts(hosts, as_json=as_json)


@app.command("list")
def list_hosts(context: typer.Context, cluster: ClusterRef, *, as_json: AsJson = False) -> None:
    """List a cluster's spare hosts."""
    _print_spare_hosts(get_api_client(context).get("clusters", cluster, "spare-hosts"), as_json=as_json)


@app.command("remove")
def remove(context: typer.Context, cluster: ClusterRef, host: Host, *, as_json: AsJson = False) -> None:
    """Forget a spare host, without changing it."""
    _print_spare_hosts(get_api_client(context).delete("clusters", cluster, "spare-hosts", host), as_json=as_json)


def _print_spare_hosts(hosts: Mapping[str, str], *, as_json: bool) -> None:
    if as_json:
        print_json(hosts)
    else:
        print_table(["HOST", "ZONE"], sorted(hosts.items()), empty="this cluster has no spare hosts")


@app.command()
def sudoers(
    *, user: Annotated[str, typer.Option(help="SSH user that Shardlift logs in as.")] = "ops", as_json: AsJson = False
) -> None:
    """Print the sudoers line that Shardlift needs on each host, and the commands to install it."""
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_.-]*", user):
        raise UsageError(
            f"{user!r} is not a valid user name", field="user", value=user, remedy="specify a user such as ops"
        )
    line = f"{user} ALL=(root) NOPASSWD: {AGENT}"
    commands = (
        build_install_command("shardlift host agent", "shardlift-host", 755, AGENT),
        build_install_command(command("shardlift host sudoers --user {}", user), "shardlift", 440, _SUDOERS),
    )
    if as_json:
        print_json({"line": line, "commands": commands})
        return
    typer.echo("# This line is equivalent to root access, because the agent installs packages.")
    typer.echo(f"# Protect the SSH key of {user}.")
    typer.echo("# Run these commands for each HOST, as a user with sudo permissions on it:")
    for line_of_shell in commands:
        typer.echo(f"#   {line_of_shell}")
    typer.echo(f"# Only if sudo requires a terminal, also add: Defaults:{user} !requiretty")
    typer.echo(line)


@app.command("agent")
def agent_program(*, as_json: AsJson = False) -> None:
    """Print the host agent, the only program that Shardlift runs as root on a host."""
    if as_json:
        print_json(
            {"path": AGENT, "sha256": agent.compute_agent_digest(), "program": agent.build_agent_script().decode()}
        )
    else:
        sys.stdout.write(agent.build_agent_script().decode())
