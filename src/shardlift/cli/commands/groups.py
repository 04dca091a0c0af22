"""Upgrade groups in the CLI.

`shardlift upgrade` creates an upgrade group on the server if it is given several clusters, or if a snapshot or a
rebuild comes before the first task.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.announcements import (
    announce_snapshot_warnings,
    announce_stages,
    announce_warnings,
    can_hold,
    hold_for_warnings,
    select_new_warnings,
)
from shardlift.cli.display.check import describe_hop_rebuilds
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import make_stdout_console, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.snapshots import offer_snapshot
from shardlift.cli.display.summary import add_summary
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch_cluster import follow_group_members
from shardlift.cli.display.watch_path import follow_upgrade_path, print_upgrade_path_after_watch
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise, list_findings
from shardlift.model import UpgradePathStatus
from shardlift.model.wait import CHECK_STAGE

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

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
    if not yes:
        _preview_group(session, body, as_json=as_json)
    group = client.post("groups", body=body)
    announce_stages(session, [CHECK_STAGE])
    _announce_group_warnings(session, group)
    announce_snapshot_warnings(session, group)
    if watch:
        return _watch_group(session, group, refs[-1], as_json=as_json)
    last = group["clusters"][-1]["route"]
    if not as_json and len(refs) > 1:
        _print_group(group)
    elif not as_json:
        print_upgrade_path(client, last, as_json=False)
    watch_command = (
        command("shardlift route watch {}", refs[-1]) if refs[1:] else format_path_watch_command(last, refs[0])
    )
    print_notice(format_watch_hint(session, watch_command, group["clusters"][0]["cluster_id"]))
    return CommandResult(0, group if len(refs) > 1 else last)


def _preview_group(session: Session, body: Document, *, as_json: bool) -> None:
    """Ask for a confirmation of several hops or a rebuild, or else hold for the warnings. Raises RefusedError."""
    client = session.get_client()
    has_path = _needs_multiple_hops(client, body)
    holds = can_hold(yes=False, as_json=as_json)
    if not (has_path or holds or body["reindex"]):
        return
    preview = client.post("groups", "checks", body=body | {"rehearse": None})
    if not (preview["ok"] or has_path):  # the request to start reports all findings
        return
    warnings = _announce_preview_warnings(session, preview) if preview["ok"] else []
    if has_path:
        _confirm_upgrade_path(preview, reindex=body["reindex"], as_json=as_json)
    elif any(hop["rebuild_first"] for cluster in preview["clusters"] for hop in cluster["hops"]):
        _confirm_rebuild(preview, as_json=as_json)
    elif holds:
        hold_for_warnings(session, preview, warnings)
    for cluster in preview["clusters"]:
        if any(hop.get("can_snapshot") for hop in cluster["hops"]):  # its rebuild has just been confirmed
            offer_snapshot(client, cluster["name"])


def _announce_preview_warnings(session: Session, preview: api.GroupCheckDocument) -> list[Mapping[str, Any]]:
    """Print the warnings as the response to the start will name them: with their cluster, if there are several."""
    clusters = preview["clusters"]
    findings = [
        finding | {"subject": f"{finding['subject']} of {cluster['name']}"}
        if clusters[1:] and finding["subject"] != cluster["name"]
        else finding
        for cluster in clusters
        for hop in cluster["hops"]
        for finding in list_findings(hop)
    ]
    return announce_warnings(session, findings, "" if clusters[1:] else clusters[0]["name"])


def _announce_group_warnings(session: Session, group: api.StartedGroupDocument) -> None:
    """Print the new warnings of a started group, and keep its tasks from repeating them without the cluster's name."""
    clusters, findings = group["clusters"], group.get("findings", ())
    announce_warnings(session, findings, "" if clusters[1:] else clusters[0]["name"])
    for cluster in clusters if clusters[1:] else ():
        suffix = f" of {cluster['name']}"
        own = (finding for finding in findings if finding["subject"].endswith((suffix, cluster["name"])))
        select_new_warnings(session, (entry | {"subject": entry["subject"].removesuffix(suffix)} for entry in own))


def _confirm_rebuild(group: api.GroupCheckDocument, *, as_json: bool) -> None:
    """List the old indices of upgrades with one hop, and prompt. Raises RefusedError unless confirmed."""
    _print_rebuilds(group, reindex=True)
    if as_json or not is_interactive() or not typer.confirm("Rebuild these indices, and then upgrade?", err=True):
        raise RefusedError(
            "the upgrade must rebuild old indices first; nothing was started", remedy="add --yes to rebuild them"
        )


def _print_rebuilds(group: api.GroupCheckDocument, *, reindex: bool) -> None:
    clusters = [cluster for cluster in group["clusters"] if any(hop["rebuild_first"] for hop in cluster["hops"])]
    for cluster in clusters:
        names = dict.fromkeys(name for hop in cluster["hops"] for name in hop["rebuild_first"])
        print_notice(f"{cluster['name']} has {pluralize(len(names), 'old index', 'old indices')}: {', '.join(names)}")
        notes = (note for hop in cluster["hops"] if hop["rebuild_first"] for note in describe_hop_rebuilds(hop))
        for note in dict.fromkeys(notes) if reindex else ():
            print_notice(f"{cluster['name']}: {note}")
    if clusters:
        print_notice(
            "Shardlift copies each old index into a new one, then deletes it. The index is read-only during the copy"
            if reindex
            else "with --reindex, Shardlift rebuilds the old indices. Otherwise you must rebuild them"
        )


def _needs_multiple_hops(client: NativeApiClient, body: Document) -> bool:
    clusters = (client.get("clusters", ref, states=False, to=body["image"]) for ref in body["clusters"])
    return bool(body["via"]) or any(cluster.get("hops_needed") != 1 for cluster in clusters)


def _confirm_upgrade_path(group: api.GroupCheckDocument, *, reindex: bool, as_json: bool) -> None:
    """Print the check result and prompt to confirm a multi-hop upgrade. Raises RefusedError unless confirmed."""
    if not as_json:
        _print_group(group)
    if not group["ok"]:
        stuck = [f"{entry['name']}: {entry['text']}" for entry in group["clusters"] if not entry["ok"]]
        remedy = advise("`shardlift check CLUSTER --to VERSION` shows all of a cluster's findings and remedies")
        raise RefusedError(
            f"no upgrade was started: {' '.join(stuck)}" if as_json else "no upgrade was started", remedy=remedy
        )
    _print_rebuilds(group, reindex=reindex)
    if as_json or not is_interactive() or not typer.confirm("Run these hops in order?", err=True):
        raise RefusedError(
            "this requires an upgrade path of several hops; nothing was started", remedy="add --yes to run these hops"
        )


def _watch_group(session: Session, group: api.GroupDocument, last: str, *, as_json: bool) -> CommandResult:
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
        _print_group(group, has_succeeded=group["status"] == UpgradePathStatus.SUCCESS)
    if unfinished is not None and unfinished.left_early:
        return replace(unfinished, document=group)
    return CommandResult(0 if group["status"] == UpgradePathStatus.SUCCESS else 1, group)


def _print_group(group: api.GroupDocument | api.GroupCheckDocument, *, has_succeeded: bool = False) -> None:
    """Print the summary of a group or its check, followed by one line per cluster."""
    output = add_summary(OutputBuffer(make_stdout_console()), group["summary"])
    rows = [
        (output.get_status_symbol(cluster["state"]), cluster["name"], cluster["text"]) for cluster in group["clusters"]
    ]
    if not has_succeeded:  # after success, all rows would be identical
        output.add_blank_line().add_table(("", "", ""), rows, indent=2)
    output.print()
