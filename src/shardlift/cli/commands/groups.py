"""Upgrade groups in the CLI.

`shardlift upgrade` creates an upgrade group on the server if it is given several clusters or --snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import make_stdout_console, print_notice, print_snapshot_warnings, print_warnings
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.summary import add_summary
from shardlift.cli.display.watch_cluster import follow_group_members
from shardlift.cli.display.watch_path import follow_upgrade_path, print_upgrade_path_after_watch
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import UpgradePathStatus
from shardlift.summary.rebuilds import describe_missing_snapshots

OtherClusters = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[CLUSTER]...",
        help="Additional clusters. Each one starts after the previous one has succeeded.",
        autocompletion=complete_cluster_name,
        show_default=False,
    ),
]
SnapshotFirst = Annotated[
    bool, typer.Option("--snapshot", help="Take a snapshot first. No node stops until it is complete.")
]


def upgrade_group(
    session: Session, refs: Sequence[str], body: Document, *, yes: bool, watch: bool, as_json: bool
) -> CommandResult:
    """Check all clusters and start their upgrades. `body` is the request body of a single upgrade.

    Even a single cluster uses the groups endpoint, because on other endpoints an older server would silently ignore the
    snapshot field.
    """
    client, body = session.get_client(), body | {"clusters": list(refs)}
    print_notice(f"checking {format_names(refs)} ...")
    if not yes and _needs_multiple_hops(client, body):
        preview = client.post("groups", "checks", body=body | {"rehearse": None})
        _confirm_upgrade_path(preview, reindex=body["reindex"], as_json=as_json)
    group = client.post("groups", body=body)
    print_snapshot_warnings(group)
    if watch:
        return _watch_group(session, group, refs[-1], as_json=as_json)  # each task prints its warnings
    print_warnings(group, refs[0] if len(refs) == 1 else "")
    if not as_json:
        _print_group(group)
    print_notice(format_watch_hint(session, command("shardlift route watch {}", refs[-1])))
    return CommandResult(0, group if len(refs) > 1 else group["clusters"][0]["route"])


def _needs_multiple_hops(client: NativeApiClient, body: Document) -> bool:
    clusters = (client.get("clusters", ref, states=False, to=body["image"]) for ref in body["clusters"])
    return bool(body["via"]) or any(cluster.get("hops_needed") != 1 for cluster in clusters)


def _confirm_upgrade_path(group: Document, *, reindex: bool, as_json: bool) -> None:
    """Print the check result and prompt to confirm a multi-hop upgrade. Raises RefusedError unless confirmed."""
    if not as_json:
        _print_group(group)
    if not group["ok"]:
        stuck = [f"{entry['name']}: {entry['text']}" for entry in group["clusters"] if not entry["ok"]]
        remedy = advise("`shardlift check CLUSTER --to VERSION` shows all of a cluster's findings and remedies")
        raise RefusedError(
            f"no upgrade was started: {' '.join(stuck)}" if as_json else "no upgrade was started", remedy=remedy
        )
    if any(hop["rebuild_first"] for entry in group["clusters"] for hop in entry["hops"]):
        print_notice(
            "Shardlift copies each old index into a new one, then deletes it. The index is read-only during the copy"
            if reindex
            else "with --reindex, Shardlift rebuilds the old indices. Otherwise you must rebuild them"
        )
    for cluster in group["clusters"] if reindex else ():
        warnings = (
            describe_missing_snapshots(hop.get("not_in_snapshot")) for hop in cluster["hops"] if hop["rebuild_first"]
        )
        for warning in dict.fromkeys(filter(None, warnings)):
            print_notice(f"{cluster['name']}: {warning}")
    if as_json or not is_interactive() or not typer.confirm("Run these hops in order?", err=True):
        raise RefusedError(
            "this requires an upgrade path of several hops; nothing was started", remedy="add --yes to run these hops"
        )


def _watch_group(session: Session, group: Document, last: str, *, as_json: bool) -> CommandResult:
    """Watch the upgrades of a group.

    If the group has only one cluster, the result contains that cluster's upgrade path instead of the group, to match
    `shardlift route watch`.
    """
    client = session.get_client()
    if len(group["clusters"]) == 1:
        outcome = follow_upgrade_path(session, last, can_prompt=not as_json, is_new=True)
        if not as_json:
            print_upgrade_path_after_watch(client, outcome)
        return outcome
    unfinished = follow_group_members(session, group["clusters"], last, can_prompt=not as_json)
    group = client.get("groups", group["group_id"])
    if not as_json:
        _print_group(group)
    if unfinished is not None and unfinished.left_early:
        return replace(unfinished, document=group)
    return CommandResult(0 if group["status"] == UpgradePathStatus.SUCCESS else 1, group)


def _print_group(group: Document) -> None:
    """Print the summary of a group or its check, followed by one line per cluster."""
    output = add_summary(OutputBuffer(make_stdout_console()), group["summary"])
    rows = [
        (output.get_status_symbol(cluster["state"]), cluster["name"], cluster["text"]) for cluster in group["clusters"]
    ]
    if group.get("status") != UpgradePathStatus.SUCCESS:  # after success, all rows would be identical
        output.add_blank_line().add_table(("", "", ""), rows, indent=2)
    output.print()
