"""The steps of `shardlift upgrade` for several clusters, which become an upgrade group on the server."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.announcements import (
    announce_recovery_warnings,
    announce_snapshot_warnings,
    announce_warnings,
    select_new_warnings,
)
from shardlift.cli.display.check import describe_hop_rebuilds, list_old_indices
from shardlift.cli.display.hold import can_hold, hold_for_warnings
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult, report_breakages
from shardlift.cli.display.output import make_stdout_console, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.summary import add_summary
from shardlift.cli.display.watch_cluster import follow_group_members
from shardlift.cli.options.completion import complete_cluster_name
from shardlift.errors import RefusedError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise, list_findings
from shardlift.model import UpgradePathStatus
from shardlift.summary.rebuilds import STOP_DASHBOARDS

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


def upgrade_group(
    session: Session, refs: Sequence[str], body: Document, *, yes: bool, watch: bool, as_json: bool
) -> CommandResult:
    """Check all clusters and start their upgrades. `body` is the request body of a single upgrade."""
    client, body = session.get_client(), body | {"clusters": list(refs)}
    if body["system_indices"]:
        print_notice(STOP_DASHBOARDS)
    print_notice(f"checking {format_names(refs)} ...")
    if not yes:
        clusters = _preview_group(session, body, as_json=as_json)
        if body["reindex"]:
            body["confirmed_by_cluster"] = {entry["cluster_id"]: list_old_indices(entry["hops"]) for entry in clusters}
    group = client.post("groups", body=body)
    _announce_group_warnings(session, group)
    announce_snapshot_warnings(session, group)
    if watch:
        return _watch_group(session, group, refs[-1], as_json=as_json)
    if not as_json:
        _print_group(group)
    watch_command = command("shardlift route watch {}", refs[-1])
    print_notice(format_watch_hint(session, watch_command, group["clusters"][0]["cluster_id"]))
    return CommandResult(0, group)


def _preview_group(session: Session, body: Document, *, as_json: bool) -> list[api.CheckedClusterDocument]:
    """Ask for a confirmation of several hops or a rebuild, or else hold for the warnings. Raises RefusedError.

    Returns the checks that the operator has seen.
    """
    client = session.get_client()
    has_path = _needs_multiple_hops(client, body)
    holds = can_hold(yes=False, as_json=as_json)
    if not (has_path or holds or body["reindex"]):
        return []
    preview = client.post("groups", "checks", body=body | {"rehearse": None})
    if not (preview["ok"] or has_path):  # the request to start reports all findings
        return []
    clusters = preview["clusters"]
    warnings = _announce_preview_warnings(session, preview) if preview["ok"] else []
    plans = [hop["plan"] for cluster in clusters for hop in cluster["hops"][:1]]
    has_risks = announce_recovery_warnings(session, plans, body["policy"])
    if has_path or any(hop["rebuild_first"] for cluster in clusters for hop in cluster["hops"]):
        _confirm_group(preview, has_path=has_path, reindex=body["reindex"], as_json=as_json)
    elif holds:
        hold_for_warnings(session, warnings, lacks_recovery=announce_snapshot_warnings(session, preview) or has_risks)
    return clusters


def _announce_preview_warnings(session: Session, preview: api.GroupCheckDocument) -> list[Mapping[str, Any]]:
    """Print the warnings as the response to the start will name them, which is with their cluster."""
    findings = [
        finding | {"subject": f"{finding['subject']} of {cluster['name']}"}
        if finding["subject"] != cluster["name"]
        else finding
        for cluster in preview["clusters"]
        for hop in cluster["hops"]
        for finding in list_findings(hop)
    ]
    return announce_warnings(session, findings, "")


def _announce_group_warnings(session: Session, group: api.StartedGroupDocument) -> None:
    """Print the new warnings of a started group, and keep its tasks from repeating them without the cluster's name."""
    findings = group["findings"]
    announce_warnings(session, findings, "")
    for cluster in group["clusters"]:
        suffix = f" of {cluster['name']}"
        own = (finding for finding in findings if finding["subject"].endswith((suffix, cluster["name"])))
        select_new_warnings(session, (entry | {"subject": entry["subject"].removesuffix(suffix)} for entry in own))


def _needs_multiple_hops(client: NativeApiClient, body: Document) -> bool:
    clusters = (client.get("clusters", ref, states=False, to=body["image"]) for ref in body["clusters"])
    return bool(body["via"]) or any(cluster["hops_needed"] != 1 for cluster in clusters)


def _confirm_group(group: api.GroupCheckDocument, *, has_path: bool, reindex: bool, as_json: bool) -> None:
    """Print the check result and the old indices, and prompt. Raises RefusedError unless confirmed."""
    if not as_json:
        _print_group(group)
    if not group["ok"]:
        reasons = " ".join(f"{entry['name']}: {entry['text']}" for entry in group["clusters"] if not entry["ok"])
        remedy = advise("`shardlift check CLUSTER --to VERSION` shows all of a cluster's findings and remedies")
        raise RefusedError(f"no upgrade was started: {reasons}" if as_json else "no upgrade was started", remedy=remedy)
    for cluster in group["clusters"]:
        hops = [hop for hop in cluster["hops"] if hop["rebuild_first"]]
        for note in dict.fromkeys(note for hop in hops for note in describe_hop_rebuilds(hop, reindex=reindex)):
            print_notice(f"{cluster['name']}: {note}")
    question, need = "Rebuild these indices, and then upgrade?", "the upgrade must rebuild old indices first"
    if has_path:
        question, need = "Run these hops in order?", "this requires an upgrade path of several hops"
    if as_json or not is_interactive() or not typer.confirm(question, err=True):
        raise RefusedError(f"{need}; nothing was started", remedy="add --yes to start without a prompt")


def _watch_group(session: Session, group: api.GroupDocument, last: str, *, as_json: bool) -> CommandResult:
    client = session.get_client()
    unfinished = follow_group_members(session, group["clusters"], last, can_prompt=not as_json)
    group = client.get("groups", group["group_id"])
    if not as_json:
        _print_group(group, has_succeeded=group["status"] == UpgradePathStatus.SUCCESS)
    if unfinished is not None and unfinished.left_early:
        return replace(unfinished, document=group)
    if group["status"] != UpgradePathStatus.SUCCESS:
        return CommandResult(1, group)
    return CommandResult(report_breakages(client, [member["cluster_id"] for member in group["clusters"]]), group)


def _print_group(group: api.GroupDocument | api.GroupCheckDocument, *, has_succeeded: bool = False) -> None:
    """Print the summary of a group or its check, followed by one line per cluster."""
    output = add_summary(OutputBuffer(make_stdout_console()), group["summary"])
    rows = [
        (output.get_status_symbol(cluster["state"]), cluster["name"], cluster["text"]) for cluster in group["clusters"]
    ]
    if not has_succeeded:  # after success, all rows would be identical
        output.add_blank_line().add_table(("", "", ""), rows, indent=2)
    output.print()
