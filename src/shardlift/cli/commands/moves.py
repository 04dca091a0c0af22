"""The `shardlift migrate`, `shardlift replace` and `shardlift restart` commands."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, NoReturn

import typer

from shardlift.cli.commands.restart_start import preview_restart_and_hold, start_restart
from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.session import get_api_client, get_cli_session
from shardlift.cli.display.activities import make_progress_post
from shardlift.cli.display.announcements import announce_stages
from shardlift.cli.display.check import render_check_report
from shardlift.cli.display.hold import can_hold
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.cli.display.started_task import show_or_run_new_task
from shardlift.cli.options.common import (
    ByHand,
    ClusterRef,
    Downtime,
    Gate,
    HostCommand,
    IgnoreRule,
    Verbose,
    Window,
    build_policy_body,
    normalize_node_types,
)
from shardlift.cli.options.watch_options import Timeout, Until, Watch
from shardlift.errors import RefusedError, UsageError
from shardlift.messages.formatting import format_names
from shardlift.model.values import parse_comma_list

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_Move = Literal["migrate", "replace", "restart"]
DryRun = Annotated[bool, typer.Option("--check", help="Only run the checks and the dry run. Makes no changes.")]


def migrate(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    source: Annotated[str, typer.Option("--from", help="Current zones of the nodes. No other node moves.")],
    target: Annotated[str, typer.Option("--to", help="New zone. With several (a,b,c), the nodes are spread evenly.")],
    inst_type: Annotated[
        str, typer.Option("--type", help="Node type: all, data (ess), cold, client or master.")
    ] = "all",
    _gate: Gate = None,
    _window: Window = None,
    _by_hand: ByHand = False,
    _host_command: HostCommand = None,
    check: DryRun = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Move nodes and their data to a different zone, or spread them across several zones, one node at a time.

    The nodes of an adopted cluster move to its spare hosts in that zone. See `shardlift host add`.
    """
    policy = build_policy_body(context)
    body = {"source": source, "target": target, "inst_type": normalize_node_types(inst_type), "policy": policy}
    if not check:  # --check reports this as a finding
        nodes = get_api_client(context).get("clusters", cluster, states=False)["nodes"]
        if new := [zone for zone in parse_comma_list(target) if all(node["zone"] != zone for node in nodes)]:
            print_notice(f"warning: {cluster} has no nodes in zone {format_names(new)} yet")
    _check_or_start_task(context, cluster, "migrate", body, check=check, watch=watch, as_json=as_json)


def replace(
    context: typer.Context,
    cluster: ClusterRef,
    node: Annotated[str, typer.Argument(help="Node name or ID.")],
    *,
    no_migrate_data: Annotated[
        bool,
        typer.Option(
            "--no-migrate-data",
            help="Do not evacuate the node first. The new node recovers its shards from other nodes.",
        ),
    ] = False,
    host: Annotated[
        str, typer.Option("--with", help="New host for the node. Its address changes, but it keeps its ID and name.")
    ] = "",
    _gate: Gate = None,
    _window: Window = None,
    _by_hand: ByHand = False,
    _host_command: HostCommand = None,
    check: DryRun = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Replace a node with a new one of the same name. For a dead node, add --no-migrate-data."""
    policy = build_policy_body(context)
    body = {"node": node, "migrate_data": not no_migrate_data, "host": host, "policy": policy}
    _check_or_start_task(context, cluster, "replace", body, check=check, watch=watch, as_json=as_json)


def restart(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    node: Annotated[
        list[str] | None, typer.Option("--node", help="Restart only this node, by name or ID. Repeatable.")
    ] = None,
    zone: Annotated[str | None, typer.Option("--zone", help="Restart only the nodes in these zones (a,b).")] = None,
    inst_type: Annotated[
        str | None, typer.Option("--type", help="Restart only nodes with these roles, such as data,master.")
    ] = None,
    reboot: Annotated[
        bool, typer.Option("--reboot", help="Reboot each host while its node is stopped, after the --run script.")
    ] = False,
    run: Annotated[
        Path | None,
        typer.Option(
            help="Script to run on each host as the SSH user while its node is stopped, for example to install patches."
        ),
    ] = None,
    _canary: Annotated[
        bool, typer.Option("--canary", help="Restart one node first. It receives no shards until `task approve`.")
    ] = False,
    _downtime: Downtime = False,
    rehearse: Annotated[
        bool | None,
        typer.Option(
            "--rehearse/--no-rehearse",
            help="First start a sandboxed copy of each node. Default with host access, except for --check.",
        ),
    ] = None,
    ignore_rule: IgnoreRule = None,
    _gate: Gate = None,
    _window: Window = None,
    _by_hand: ByHand = False,
    _host_command: HostCommand = None,
    check: DryRun = False,
    yes: Annotated[bool, typer.Option("--yes", help="Start without holding for warnings.")] = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Restart nodes one at a time, by default all of them. Shards without a replica are relocated first.

    The next node starts when the cluster is stable again. If a script fails, its node is restarted, and the task ends.

    In a terminal, this waits 60 seconds if a warning needs your action first. Enter continues, and q cancels.
    """
    given = {"node": ",".join(node or ()), "az": zone or "", "role": inst_type or ""}
    selectors = [(by, value) for by, value in given.items() if value]
    if len(selectors) > 1:
        raise UsageError(
            "--node, --zone and --type cannot be combined",
            field="--" + {"az": "zone", "role": "type"}.get(selectors[1][0], selectors[1][0]),
            value=selectors[1][1],
            remedy="specify only one of these options",
        )
    by, value = selectors[0] if selectors else ("role", "all")
    value = normalize_node_types(value) if by == "role" else value
    policy = build_policy_body(context)
    body = {"by": by, "value": value, "policy": policy, "script": str(run.absolute()) if run else "", "reboot": reboot}
    body["ignore_rules"] = ignore_rule or []
    body["rehearse"] = _resolve_rehearsal(get_api_client(context), cluster, rehearse=rehearse, is_check=check)
    if check:
        _check_task(get_api_client(context), cluster, "restart", body, as_json=as_json)
    session = get_cli_session(context)
    if can_hold(yes=yes, as_json=as_json):
        preview_restart_and_hold(session, cluster, body)
    raise typer.Exit(show_or_run_new_task(session, start_restart(session, cluster, body), watch=watch, as_json=as_json))


def _resolve_rehearsal(client: NativeApiClient, ref: str, *, rehearse: bool | None, is_check: bool) -> bool | None:
    """Return whether to rehearse a restart, or None if the cluster cannot. By default, a check does not rehearse."""
    if rehearse is False or (rehearse is None and is_check):
        return False
    if client.get("clusters", ref, states=False)["can_rehearse"]:
        return True
    if rehearse:
        print_notice("--rehearse has no effect, because Shardlift has no access to the hosts")
    return None


def _check_task(
    client: NativeApiClient, ref: str, move: _Move, body: Mapping[str, object], *, as_json: bool
) -> NoReturn:
    post = make_progress_post(client, ref)
    report = post("clusters", ref, move, "checks", body=body)
    if as_json:
        print_json(report)
    else:
        render_check_report(report, client.get("clusters", ref, states=False)["name"], is_upgrade=False).print()
    raise typer.Exit(RefusedError.exit_code if report["plan"] is None else 0)


def _check_or_start_task(
    context: typer.Context,
    ref: str,
    move: _Move,
    body: Mapping[str, object],
    *,
    check: bool,
    watch: bool,
    as_json: bool,
) -> None:
    client = get_api_client(context)
    if check:
        _check_task(client, ref, move, body, as_json=as_json)
    session = get_cli_session(context)

    def announce(progress: api.ActivityList | api.TaskDocument) -> None:
        announce_stages(session, progress["stage_results"])

    post = make_progress_post(client, ref, announce=announce)
    task = post("clusters", ref, move, body=body)
    announce(task)
    raise typer.Exit(show_or_run_new_task(get_cli_session(context), task, watch=watch, as_json=as_json))
