"""The steps of `shardlift upgrade` for one cluster: preview, hold or confirm, start, and watch.

What the operator sees depends on what the upgrade does: one hop, a rebuild before it, or several hops.
"""

from functools import partial
from typing import TYPE_CHECKING

import typer

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.connection.lookups import find_unfinished_path
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.activities import make_progress_post
from shardlift.cli.display.announcements import (
    announce_progress,
    announce_recovery_warnings,
    announce_snapshot_warnings,
    announce_task,
    announce_warnings,
    select_new_warnings,
)
from shardlift.cli.display.check import list_old_indices, render_check_report
from shardlift.cli.display.hold import can_hold, hold_for_warnings
from shardlift.cli.display.operations import pull_upgrade_image
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import print_json, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.started_task import show_started_task
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_path import follow_upgrade_path, print_upgrade_path_after_watch
from shardlift.errors import BusyError, RefusedError
from shardlift.messages.remedy import advise, list_findings
from shardlift.model import Finding, TaskStatus
from shardlift.model.requests import UpgradeKind
from shardlift.model.upgrade_command import format_upgrade_command
from shardlift.summary.rebuilds import STOP_DASHBOARDS

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def upgrade_cluster(
    session: Session, ref: str, body: Document, *, yes: bool, watch: bool, as_json: bool
) -> CommandResult:
    """Start the upgrade in `body`. Raises RefusedError if it is blocked, canceled or not confirmed."""
    client = session.get_client()
    kind = resolve_upgrade_kind(client, ref, body)
    _require_no_waiting_path(client, ref)
    first_image = body["image"]
    if kind is UpgradeKind.TASK:
        warn_about_unused_rebuild(body, "the server has found no index to rebuild")
        if can_hold(yes=yes, as_json=as_json):
            _preview_and_hold(session, ref, body)
    else:
        hops = _preview_and_confirm(session, ref, body, yes=yes, as_json=as_json)["hops"]
        first_image = hops[0]["image_id"]
        if body["reindex"]:
            body = body | {"confirmed_indices": list_old_indices(hops)}
    pull_upgrade_image(client, ref, first_image)
    if kind is UpgradeKind.TASK:
        return _start_task(session, ref, body, watch=watch, as_json=as_json)
    path = _start_path(session, ref, body)
    if watch:
        outcome = follow_upgrade_path(session, ref, can_prompt=not as_json, is_new=True)
        if not as_json:
            print_upgrade_path_after_watch(client, outcome)
        return outcome
    if not as_json:
        print_upgrade_path(client, path, as_json=False)
    print_notice(format_watch_hint(session, format_path_watch_command(path, ref), path["cluster_id"]))
    return CommandResult(0, path)


def resolve_upgrade_kind(client: NativeApiClient, ref: str, body: Document) -> UpgradeKind:
    """Query the server for the kind of the upgrade."""
    options = {"has_via": bool(body["via"]), "reindex": bool(body.get("reindex"))}
    kind = client.get("clusters", ref, states=False, to=body["image"], **options)["upgrade_kind"]
    assert kind is not None, "the request has a target"
    return UpgradeKind(kind)


def strip_upgrade_path_fields(body: Document) -> Document:
    """Return the request body without the fields that apply only to upgrade paths."""
    return {name: value for name, value in body.items() if name not in {"via", "reindex", "system_indices"}}


def warn_about_unused_rebuild(body: Document, reason: str) -> None:
    if body["reindex"]:
        print_notice(f"--reindex has no effect, because {reason}")
    if body["system_indices"]:
        print_notice("--system-indices has no effect either")


def _require_no_waiting_path(client: NativeApiClient, ref: str) -> None:
    """Raise BusyError before the preview, which passes while a path waits. The server reports a running task itself."""
    path = find_unfinished_path(client, ref)
    if path is not None and all(hop["status"] != TaskStatus.RUNNING for hop in path["hops"]):
        raise BusyError(
            f"an upgrade of cluster {ref} is already in progress",
            field="cluster",
            value=path["cluster_id"],
            remedy=advise("continue that one with `{}`", format_path_watch_command(path, ref)),
        )


# Preview


def _preview_and_hold(session: Session, ref: str, body: Document) -> None:
    """Show the warnings of a separate check, because a server starts the task as soon as its own check has passed."""
    post = make_progress_post(session.get_client(), ref)
    try:
        report = post("clusters", ref, "checks", body=strip_upgrade_path_fields(body) | {"rehearse": None})
    except RefusedError, BusyError:  # the request to start reports the same
        return
    if report["ok"]:
        warnings = announce_warnings(session, report["findings"], ref)
        has_risks = announce_recovery_warnings(session, [report["plan"]], body["policy"])
        hold_for_warnings(session, warnings, lacks_recovery=announce_snapshot_warnings(session, report) or has_risks)


def check_upgrade_path(client: NativeApiClient, ref: str, body: Document) -> api.UpgradePathReportDocument:
    print_notice(f"checking the upgrade to {body['image']} ...")
    post = make_progress_post(client, ref)
    return post("clusters", ref, "route", "checks", body=body)


def _preview_and_confirm(
    session: Session, ref: str, body: Document, *, yes: bool, as_json: bool
) -> api.UpgradePathReportDocument:
    """Show the hops and the rebuilds, and return their check once the operator has confirmed them."""
    client = session.get_client()
    if body["system_indices"]:
        print_notice(STOP_DASHBOARDS)
    report = check_upgrade_path(client, ref, body | {"rehearse": None})  # each hop is rehearsed when it starts
    hops = report["hops"]
    findings = [finding for hop in hops for finding in list_findings(hop)]
    if not as_json:
        name = client.get("clusters", ref, states=False)["name"]
        render_check_report(report, name, reindex=body["reindex"]).print()
        select_new_warnings(session, findings)
    if not report["ok"]:
        blocking = (Finding.from_dict(finding) for finding in findings if finding["severity"] == "block")
        raise RefusedError(
            f"the upgrade path of {len(hops)} hops cannot start now" if hops[1:] else "the upgrade cannot start now",
            tuple(blocking) if as_json else (),  # otherwise they were just printed
            remedy="fix the blocking issues, then run the command again",
        )
    announce_recovery_warnings(session, [hops[0]["plan"]], body["policy"])
    if not yes:
        _confirm_upgrade(ref, body, report, as_json=as_json)
    return report


def _confirm_upgrade(ref: str, body: Document, report: api.UpgradePathReportDocument, *, as_json: bool) -> None:
    hops = report["hops"]
    if hops[1:]:
        question, need = f"Run these {len(hops)} hops in order?", f"this requires an upgrade path of {len(hops)} hops"
    elif hops[0]["rebuild_first"]:
        question, need = "Rebuild these indices, and then upgrade?", "the upgrade must rebuild old indices first"
    else:
        question, need = "Start this upgrade?", "an upgrade with --via needs a confirmation"
    if not as_json and is_interactive() and typer.confirm(question, default=False, err=True):
        return
    remedy = advise("to start without a prompt, use `{}`", format_upgrade_command(ref, body, "--yes"))
    refusal = RefusedError(f"{need}; nothing was started", remedy=remedy)
    if as_json:
        print_json(refusal.as_dict() | {"route": report})
    print_notice(refusal.message)
    print_notice("remedy: " + remedy)
    raise typer.Exit(refusal.exit_code)


# Start


def _start_task(session: Session, ref: str, body: Document, *, watch: bool, as_json: bool) -> CommandResult:
    post = make_progress_post(session.get_client(), ref, announce=partial(announce_progress, session, ref))
    task = post("clusters", ref, "upgrade", body=strip_upgrade_path_fields(body))
    announce_task(session, task, ref)
    announce_snapshot_warnings(session, task)
    if watch:
        return follow_task(session, task["task_id"], can_prompt=not as_json, since=task["revision"])
    return show_started_task(session, task, as_json=as_json, new=True)


def _start_path(session: Session, ref: str, body: Document) -> api.UpgradePathDocument:
    post = make_progress_post(session.get_client(), ref, announce=partial(announce_progress, session, ref))
    path = post("clusters", ref, "route", body=body)
    announce_warnings(session, path["findings"], ref)
    announce_snapshot_warnings(session, path)
    return path
