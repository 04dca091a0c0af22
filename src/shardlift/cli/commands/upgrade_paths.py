"""The `shardlift route` commands, and the multi-hop case of `shardlift upgrade`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint, get_api_client, get_cli_session
from shardlift.cli.display.activities import post_and_show_progress
from shardlift.cli.display.announcements import announce_progress, announce_snapshot_warnings, select_new_warnings
from shardlift.cli.display.check import render_check_report
from shardlift.cli.display.operations import pull_upgrade_image
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.snapshots import offer_snapshot
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch_cluster import follow_upgrade_path_in_group
from shardlift.cli.display.watch_path import follow_upgrade_path, print_upgrade_path_after_watch
from shardlift.cli.options.common import ClusterRef, Verbose
from shardlift.errors import RefusedError
from shardlift.messages.remedy import advise, list_findings
from shardlift.model import Finding, TaskStatus
from shardlift.model.requests import UpgradeKind
from shardlift.model.upgrade_command import format_upgrade_command

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

app = typer.Typer(no_args_is_help=True)

Via = Annotated[
    list[str] | None, typer.Option("--via", help="Image that the upgrade path must include. Repeatable, in order.")
]
Yes = Annotated[
    bool, typer.Option("--yes", help="Start without a prompt for several hops or a rebuild, and without holding.")
]
Reindex = Annotated[
    bool, typer.Option("--reindex", help="Before each hop, rebuild the indices that its version cannot open.")
]


@app.command("show")
def show(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Show a cluster's latest upgrade path: its hops, their tasks, and what it is waiting for."""
    client = get_api_client(context)
    print_upgrade_path(client, client.get("clusters", cluster, "route"), as_json=as_json)


@app.command("watch")
def watch(context: typer.Context, cluster: ClusterRef, _: Verbose = False, as_json: AsJson = False) -> None:
    """Follow a cluster's latest upgrade path until it ends. Exits with code 0 only if it succeeds.

    In a group, this first follows the preceding clusters.
    """
    outcome = follow_upgrade_path_in_group(get_cli_session(context), cluster, can_prompt=not as_json)
    if not as_json:
        print_upgrade_path_after_watch(get_api_client(context), outcome)
    raise typer.Exit(outcome.report(as_json=as_json))


@app.command("resume")
def resume(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Check immediately whether a waiting upgrade path can continue. Shardlift also checks every 30 seconds."""
    client = get_api_client(context)
    print_upgrade_path(client, client.post("clusters", cluster, "route", "resume"), as_json=as_json)


@app.command("abort")
def abort(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Abort an upgrade path and its running task. No further hops are started."""
    path = get_api_client(context).post("clusters", cluster, "route", "abort")
    print_upgrade_path(get_api_client(context), path, as_json=as_json)
    if any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"]):
        print_notice(
            format_watch_hint(get_cli_session(context), format_path_watch_command(path, cluster), path["cluster_id"])
        )


def resolve_upgrade_kind(client: NativeApiClient, refs: Sequence[str], body: Document) -> UpgradeKind:
    """Query the server for the kind of an upgrade, because each kind has its own endpoint and response format."""
    options = {"has_via": bool(body["via"]), "snapshot": body["snapshot"]}
    options |= {"reindex": True} if body.get("reindex") else {}
    cluster = client.get("clusters", refs[0], states=False, to=body["image"], **options)
    if len(refs) > 1:  # no other endpoint accepts several clusters
        return UpgradeKind.GROUP
    return UpgradeKind(cluster.get("upgrade_kind") or _infer_kind_for_older_server(client, cluster, body))


def _infer_kind_for_older_server(client: NativeApiClient, cluster: api.ClusterDocument, body: Document) -> UpgradeKind:
    if body["snapshot"]:
        return UpgradeKind.GROUP
    if body["via"]:
        return UpgradeKind.PATH
    hops = cluster.get("hops_needed")
    if hops is None:
        hops = 1
        with suppress(RefusedError):
            hops = len(client.post("clusters", cluster["cluster_id"], "route", "checks", body=body)["hops"])
    return UpgradeKind.PATH if hops > 1 else UpgradeKind.TASK


def check_upgrade_path(client: NativeApiClient, ref: str, body: Document) -> api.UpgradePathReportDocument:
    print_notice(f"looking for an upgrade path to {body['image']} ...")
    report: api.UpgradePathReportDocument = post_and_show_progress(client, ref, "route", "checks", body=body)
    return report


def start_upgrade_path(
    session: Session, ref: str, body: Document, *, yes: bool, watch: bool, as_json: bool
) -> CommandResult:
    """Show the upgrade path, and start it once the operator confirms."""
    client = session.get_client()
    report = check_upgrade_path(client, ref, body | {"rehearse": None})  # each hop is rehearsed when it starts
    if not as_json:
        name = client.get("clusters", ref, states=False)["name"]
        render_check_report(report, name, reindex=body["reindex"]).print()
        select_new_warnings(session, (finding for hop in report["hops"] for finding in hop["findings"]))
    hops = report["hops"]
    if not report["ok"]:
        findings = [finding for hop in hops for finding in list_findings(hop) if finding["severity"] == "block"]
        raise RefusedError(
            f"the upgrade path of {len(hops)} hops cannot start now",
            tuple(map(Finding.from_dict, findings)) if as_json else (),  # otherwise they were just printed
            remedy="fix the blocking issues, then run the command again",
        )
    if not yes and not _confirm_upgrade_path(report, as_json=as_json):
        raise typer.Exit(_report_missing_confirmation(ref, body, report, as_json=as_json))
    if not yes and any(hop.get("can_snapshot") for hop in hops):
        offer_snapshot(client, ref)
    pull_upgrade_image(client, ref, hops[0]["image_id"])
    started: api.StartedPathDocument = post_and_show_progress(
        client, ref, "route", body=body, announce=partial(announce_progress, session, ref)
    )
    announce_snapshot_warnings(session, started)
    if watch:
        outcome = follow_upgrade_path(session, ref, can_prompt=not as_json, is_new=True)
        if not as_json:
            print_upgrade_path_after_watch(client, outcome)
        return outcome
    if not as_json:
        print_upgrade_path(client, started, as_json=False)
    print_notice(format_watch_hint(session, format_path_watch_command(started, ref), started["cluster_id"]))
    return CommandResult(0, started)


def _confirm_upgrade_path(report: api.UpgradePathReportDocument, *, as_json: bool) -> bool:
    """Prompt the user to confirm the hops. Return False if the session is not interactive."""
    if as_json or not is_interactive():
        return False
    return typer.confirm(f"Run these {len(report['hops'])} hops in order?", default=False, err=True)


def _report_missing_confirmation(
    ref: str, body: Document, report: api.UpgradePathReportDocument, *, as_json: bool
) -> int:
    begin = format_upgrade_command(ref, body, "--yes")
    remedy = advise("to run them without a prompt, use `{}`", begin)
    message = f"this requires an upgrade path of {len(report['hops'])} hops; nothing was started"
    if as_json:
        print_json({"error": RefusedError.code, "message": message, "remedy": remedy, "route": report})
    else:
        print_notice(message)
    print_notice("remedy: " + remedy)
    return RefusedError.exit_code


def describe_upgrade_path(document: api.UpgradePathDocument) -> str:
    """Describe an upgrade path in one line, such as "hop 2 of 3 to opensearch:3.4.0, RUNNING: waiting for ..."."""
    hops = document["hops"]
    last = hops[-1]["to"] or hops[-1]["image_id"]
    wait_text = f": waiting for {document['waiting_for']}" if document["waiting_for"] else ""
    position = f"hop {document['hop']} of {document['hops_total']} " if len(hops) > 1 else ""
    return f"{position}to {last}, {document['status']}{wait_text}"
