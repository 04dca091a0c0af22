"""Commands to adopt, inspect and forget existing clusters."""

from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.session import get_api_client
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import AsJson, make_stdout_console, print_fields, print_json, print_notice
from shardlift.cli.display.summary import format_cluster_release
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.cli.options.credentials import (
    ApiKeyFile,
    Ca,
    ClientCert,
    Fingerprint,
    Insecure,
    PasswordFile,
    Ssh,
    SudoPasswordFile,
    TokenFile,
    User,
    build_cluster_access,
    build_host_access,
    read_compose_variables,
)
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def adopt(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help="Name for the cluster in Shardlift.")],
    url: Annotated[
        str | None, typer.Argument(help="URL of its REST API, or several separated by commas. Not with --compose.")
    ] = None,
    *,
    compose: Annotated[
        str | None,
        typer.Option(metavar="DIRECTORY", help="Directory of the Docker Compose project that runs the nodes."),
    ] = None,
    compose_env: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Store this shell variable, encrypted, for the Compose files. Repeatable."),
    ] = None,
    here: Annotated[bool, typer.Option("--here", help="Manage the nodes on this machine, using sudo.")] = False,
    user: User = None,
    password_file: PasswordFile = None,
    api_key_file: ApiKeyFile = None,
    token_file: TokenFile = None,
    client_cert: ClientCert = None,
    ca: Ca = None,
    fingerprint: Fingerprint = None,
    insecure: Insecure = False,
    ssh: Ssh = None,
    sudo_password_file: SudoPasswordFile = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="If another cluster has this name, forget that cluster and its tasks.")
    ] = False,
    project: Annotated[str | None, typer.Option(help="Project name or ID. Defaults to the profile's project.")] = None,
    as_json: AsJson = False,
) -> None:
    """Register an existing cluster with Shardlift, without changing it. Repeat this after adding or removing nodes."""
    if not url and compose is None and "://" in name:  # do not echo the URL, which may contain a password
        remedy = advise("choose a name, and put it before the URL: `shardlift cluster adopt NAME URL`")
        raise UsageError("the name is missing", field="NAME", remedy=remedy)
    if not url and compose is None:
        raise UsageError("the URL is missing", field="URL", remedy="specify the cluster's URL, or --compose DIRECTORY")
    hosts = build_host_access(ssh, sudo_password_file, here=here, compose=compose)
    if variables := read_compose_variables(compose_env or (), compose):
        hosts["compose"]["variables"] = variables
    access = build_cluster_access(
        url or "", user=user, password_file=password_file, api_key_file=api_key_file, token_file=token_file,
        client_cert=client_cert, ca=ca, fingerprint=fingerprint, insecure=insecure,
    )  # fmt: skip
    body = access | {"name": name, "replace": replace} | hosts
    result = get_api_client(context).post("adoptions", body=body, project=project)
    if as_json:
        print_json(result)
        return
    cluster = result["cluster"]
    nodes = pluralize(len(cluster["nodes"]), "node")
    output = OutputBuffer(make_stdout_console())
    if result["credentials_only"]:
        output.add_headline("ok", f"Replaced the credentials of {name}. Its nodes and host access are unchanged.")
        output.text("A task that is waiting for them continues:").command(command("shardlift status {}", name)).print()
        return
    output.add_headline(
        "ok", f"Adopted {name}: {nodes} running {format_cluster_release(cluster)}. The cluster was not changed."
    )
    if hosts["ssh"] is None:
        output.text(
            "Without --ssh, --here or --compose, Shardlift has no host access. Upgrade with --by-hand.", indent=2
        )
    check = command("shardlift check {}", name if project is None else cluster["cluster_id"])
    output.text("Check whether it can be upgraded:").command(check).print()
    if result["reached"] <= 1 < len(cluster["nodes"]):
        print_notice(
            "only one address responds, so Shardlift cannot monitor the cluster while that node is down: repeat this "
            f"command with several node URLs (no response from {', '.join(result['silent'])} at their own addresses)"
        )
    if (down := result["down"]) and (diagnose := result["diagnose_command"]):
        _print_diagnosis_hint(down, diagnose)
    if with_comma := [node["name"] for node in cluster["nodes"] if "," in node["name"]]:
        print_notice(f"the node name {with_comma[0]!r} contains a comma: CSS API clients will treat it as two nodes")


def inspect(
    context: typer.Context,
    cluster: Annotated[
        str,
        typer.Argument(
            help="Name or ID of a cluster that was adopted with --ssh, --here or --compose.",
            autocompletion=complete_cluster_name,
        ),
    ],
    *,
    as_json: AsJson = False,
) -> None:
    """Report how the engine is installed on each host. Only refreshes the hosts' package indexes."""
    client = get_api_client(context)
    with suppress(ShardliftError):  # the inspection reports its own error, and can succeed without the REST API
        cluster_info = client.get("clusters", cluster)
        down = [node["name"] for node in cluster_info["nodes"] if node["answers"] is False]
        kind = get_cluster_type(cluster_info["driver"])
        if down and not kind.is_provisioned and not kind.by_hand:
            _print_diagnosis_hint(down, command("shardlift diagnose {}", cluster))
    hosts = client.get("clusters", cluster, "hosts")
    if as_json:
        print_json(hosts)
        return
    for name, host in hosts.items():
        if host["kind"] == "compose":
            print_fields({"node": name, "engine": f"{host['package']} {host['version']} in {host['home']} (compose)"})
            continue
        free = ", ".join(f"{size / 2**30:.1f} GiB on {path}" for path, size in host["free"].items())
        held = ", held" if host["held"] else ""
        offered = "; ".join(filter(None, (", ".join(host["offered"]), host["source_problem"])))
        print_fields(
            {
                "node": name,
                "engine": f"{host['package']} {host['version']} in {host['home']} "
                f"({host['kind']}, {host['state']}{held})",
                "offered": "Shardlift uploads the archive" if host["kind"] == "archive" else offered,
                "java": f"{host['java_version']} in {host['java']}",
                "free": free,
                "certificates": ", ".join(
                    f"{file} until {_format_date(end_s)}" for file, end_s in host["certificates"].items()
                ),
                "edited": ", ".join(host["edited"]) or "nothing",
                "engine files": _format_home_changes(host["home_changes"]),
                "drop-ins": ", ".join(host["drop_ins"]) or "none",
                "extra plugins": ", ".join(host["extra_plugins"]) or "none",
                "missing programs": ", ".join(host["missing_programs"]) or "none",
                "interferes": ", ".join(host["interferes"]) or "nothing",
                "clock": f"{host['ahead_s']:+} s offset from this machine" if host["ahead_s"] else "right",
            }
        )
    print_notice(f"next: run `{command('shardlift check {} --to IMAGE', cluster)}` to see if this prevents an upgrade")


def _print_diagnosis_hint(down: list[str], diagnose: str) -> None:
    print_notice(advise("no response from {}. To find out why, run `{}`", format_names(down), diagnose))


def _format_home_changes(changes: api.HomeChangesDocument | None) -> str:
    if changes is None:
        return "unchecked"
    if changes["unchecked"]:
        return f"unchecked: {changes['unchecked']}"
    files = ", ".join(f"{file['name']} ({file['change']})" for file in (*changes["outside_files"], *changes["files"]))
    return f"{files} and {changes['omitted']} more" if changes["omitted"] else files or "unchanged"


def _format_date(end_s: float | None) -> str:
    return "an unknown date" if end_s is None else f"{datetime.fromtimestamp(end_s, UTC):%Y-%m-%d}"


def forget(
    context: typer.Context,
    cluster: Annotated[
        str, typer.Argument(help="Name or ID of the adopted cluster.", autocompletion=complete_cluster_name)
    ],
    *,
    force: Annotated[
        bool, typer.Option("--force", help="Proceed even if settings have not been restored yet.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Remove an adopted cluster from Shardlift, with its credentials and tasks. The cluster itself keeps running."""
    client = get_api_client(context)
    cluster_info = client.get("clusters", cluster, states=False)
    client.delete("adoptions", cluster_info["cluster_id"], force=force)
    if as_json:
        print_json({"cluster_id": cluster_info["cluster_id"], "name": cluster_info["name"], "forgotten": True})
    else:
        print_notice(f"forgot {cluster_info['name']}; the cluster itself was not changed")
