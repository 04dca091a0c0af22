"""The `shardlift migrate`, `shardlift replace` and `shardlift restart` commands."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from shardlift.cli.commands.tasks import begin_or_watch
from shardlift.cli.connection.client import Client
from shardlift.cli.connection.session import client_of, session_of
from shardlift.cli.display.activities import post_watched
from shardlift.cli.display.check import check_sheet
from shardlift.cli.display.output import AsJson, print_json, say
from shardlift.cli.options.common import (
    ByHand,
    ClusterRef,
    Downtime,
    Gate,
    HostCommand,
    Verbose,
    Window,
    policy_body,
    types_of,
)
from shardlift.cli.options.watching import Timeout, Until, Watch
from shardlift.errors import RefusedError, ShardliftError, UsageError
from shardlift.model.finding import NAMES_KNOWN
from shardlift.model.values import listed
from shardlift.text.readable import some

DryRun = Annotated[bool, typer.Option("--check", help="Only run the checks and the dry run. Makes no changes.")]


def migrate(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    source: Annotated[str, typer.Option("--from", help="Current zone of the nodes.")],
    target: Annotated[str, typer.Option("--to", help="New zone. With several (a,b,c), the nodes are spread evenly.")],
    inst_type: Annotated[
        str, typer.Option("--type", help="Node type: all, data (ess), cold, client or master.")
    ] = "all",
    gate: Gate = None,
    window: Window = None,
    by_hand: ByHand = False,
    host_command: HostCommand = None,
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
    policy = policy_body(canary=None, gate=gate, window=window, by_hand=by_hand, host_command=host_command)
    body = {"source": source, "target": target, "inst_type": types_of(inst_type), "policy": policy}
    if not check:  # --check reports this as a finding
        nodes = client_of(context).get("clusters", cluster, states=False)["nodes"]
        if new := [zone for zone in listed(target) if all(node["zone"] != zone for node in nodes)]:
            say(f"warning: {cluster} has no nodes in zone {some(new)} yet")
    _begin(context, cluster, "migrate", body, check=check, watch=watch, as_json=as_json)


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
    gate: Gate = None,
    window: Window = None,
    by_hand: ByHand = False,
    host_command: HostCommand = None,
    check: DryRun = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Replace a node with a new one of the same name. For a dead node, add --no-migrate-data."""
    policy = policy_body(canary=None, gate=gate, window=window, by_hand=by_hand, host_command=host_command)
    body = {"node": node, "migrate_data": not no_migrate_data, "host": host, "policy": policy}
    _begin(context, cluster, "replace", body, check=check, watch=watch, as_json=as_json)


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
    canary: Annotated[
        bool, typer.Option("--canary", help="Restart one node first. It receives no shards until `task approve`.")
    ] = False,
    downtime: Downtime = False,
    gate: Gate = None,
    window: Window = None,
    by_hand: ByHand = False,
    host_command: HostCommand = None,
    check: DryRun = False,
    watch: Watch = False,
    _until: Until = None,
    _timeout: Timeout = None,
    _: Verbose = False,
    as_json: AsJson = False,
) -> None:
    """Restart nodes one at a time, by default all of them. Shards without a replica are relocated first.

    The next node starts when the cluster is stable again. If a script fails, its node is restarted, and the task ends.
    """
    given = {"node": ",".join(node or ()), "az": zone or "", "role": inst_type or ""}
    words = [(by, value) for by, value in given.items() if value]
    if len(words) > 1:
        raise UsageError(
            "--node, --zone and --type cannot be combined",
            field="--" + {"az": "zone", "role": "type"}.get(words[1][0], words[1][0]),
            value=words[1][1],
            remedy="specify only one of these options",
        )
    by, value = words[0] if words else ("role", "all")
    value = types_of(value) if by == "role" else value
    policy = policy_body(
        canary=canary, gate=gate, window=window, by_hand=by_hand, host_command=host_command, downtime=downtime
    )
    body = {"by": by, "value": value, "policy": policy, "script": str(run.absolute()) if run else "", "reboot": reboot}
    if by != "role" and "," in value and not check:  # --check reports these as findings
        _warn_of_skipped(client_of(context), cluster, by, value)
    _begin(context, cluster, "restart", body, check=check, watch=watch, as_json=as_json)


def _warn_of_skipped(client: Client, ref: str, by: str, value: str) -> None:
    """Warn about names in the list that match no node. The full check runs only if a name looks unknown."""
    with suppress(ShardliftError):  # starting the task reports the error
        nodes = client.get("clusters", ref, states=False)["nodes"]
        if {*listed(value)} - {node[key] for node in nodes for key in (("zone",) if by == "az" else ("id", "name"))}:
            for one in post_watched(client, ref, "restart", "checks", body={"by": by, "value": value})["findings"]:
                if one["rule"] == NAMES_KNOWN:
                    say(f"warning: {one['reason']}; {one['remedy']}")


def _begin(
    context: typer.Context, ref: str, move: str, body: Mapping[str, object], *, check: bool, watch: bool, as_json: bool
) -> None:
    client = client_of(context)
    if check:
        report = post_watched(client, ref, move, "checks", body=body)
        if as_json:
            print_json(report)
        else:
            check_sheet(report, client.get("clusters", ref, states=False)["name"]).print()
        raise typer.Exit(RefusedError.exit_code if report["plan"] is None else 0)
    task = post_watched(client, ref, move, body=body)
    raise typer.Exit(begin_or_watch(session_of(context), task, watch=watch, as_json=as_json))
