"""The `shardlift route` commands, and the multi-hop case of `shardlift upgrade`."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

import typer

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, client_of, next_step, session_of
from shardlift.cli.display.activities import post_watched
from shardlift.cli.display.check import check_sheet
from shardlift.cli.display.operations import pull_for
from shardlift.cli.display.outcome import Outcome
from shardlift.cli.display.output import AsJson, print_json, print_snapshot_warnings, say
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.upgrade_path import print_upgrade_path
from shardlift.cli.display.watch_cluster import follow_in_turn
from shardlift.cli.display.watch_path import follow_upgrade_path, print_followed_path
from shardlift.cli.options.common import ClusterRef, Verbose
from shardlift.errors import RefusedError
from shardlift.model import Finding, TaskStatus
from shardlift.model.requests import RULE_FLAGS, UpgradeKind, choose_upgrade_kind
from shardlift.text.printed import command
from shardlift.text.remedy import advise, list_findings

app = typer.Typer(no_args_is_help=True)

Via = Annotated[
    list[str] | None, typer.Option("--via", help="Image that the upgrade path must include. Repeatable, in order.")
]
Yes = Annotated[bool, typer.Option("--yes", help="Run an upgrade path without prompting for confirmation.")]
Reindex = Annotated[
    bool, typer.Option("--reindex", help="Between hops, rebuild the indices that the next version cannot open.")
]


@app.command("show")
def show(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Show a cluster's latest upgrade path: its hops, their tasks, and what it is waiting for."""
    client = client_of(context)
    print_upgrade_path(client, client.get("clusters", cluster, "route"), as_json=as_json)


@app.command("watch")
def watch(context: typer.Context, cluster: ClusterRef, _: Verbose = False, as_json: AsJson = False) -> None:
    """Follow a cluster's latest upgrade path until it ends. Exits with code 0 only if it succeeds.

    In a group, this first follows the preceding clusters.
    """
    outcome = follow_in_turn(session_of(context), cluster, may_ask=not as_json)
    if not as_json:
        print_followed_path(client_of(context), outcome)
    raise typer.Exit(outcome.report(as_json=as_json))


@app.command("resume")
def resume(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Check immediately whether a waiting upgrade path can continue. Shardlift also checks every 30 seconds."""
    client = client_of(context)
    print_upgrade_path(client, client.post("clusters", cluster, "route", "resume"), as_json=as_json)


@app.command("abort")
def abort(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Abort an upgrade path and its running task. No further hops are started."""
    path = client_of(context).post("clusters", cluster, "route", "abort")
    print_upgrade_path(client_of(context), path, as_json=as_json)
    if any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"]):
        say(next_step(session_of(context), command("shardlift route watch {}", cluster)))


def resolve_kind(client: Client, refs: Sequence[str], body: Document) -> UpgradeKind:
    """Determine whether the upgrade is a task, an upgrade path or a group. Each has its own endpoint and response."""
    hops = client.get("clusters", refs[0], states=False, to=body["image"]).get("hops_needed")
    if hops is None:  # an older server
        hops = 1
        with suppress(RefusedError):
            hops = len(client.post("clusters", refs[0], "route", "checks", body=body)["hops"])
    return choose_upgrade_kind(clusters=len(refs), hops=hops, via=body["via"], snapshot=body["snapshot"])


def check_path(client: Client, ref: str, body: Document) -> Document:
    say(f"looking for an upgrade path to {body['image']} ...")
    return post_watched(client, ref, "route", "checks", body=body)


def upgrade_by_path(session: Session, ref: str, body: Document, *, yes: bool, watch: bool, as_json: bool) -> Outcome:
    """Show the upgrade path, and start it once the operator confirms."""
    client = session.client()
    report = check_path(client, ref, body | {"rehearse": None})  # each hop is rehearsed when it starts
    if not as_json:
        name = client.get("clusters", ref, states=False)["name"]
        check_sheet(report, name, reindex=body["reindex"]).print()
    hops = report["hops"]
    if not report["ok"]:
        findings = [finding for hop in hops for finding in list_findings(hop) if finding["severity"] == "block"]
        raise RefusedError(
            f"the upgrade path of {len(hops)} hops cannot start now",
            tuple(map(Finding.from_dict, findings)) if as_json else (),  # otherwise they were just printed
            remedy="fix the blocking issues, then run the command again",
        )
    if not yes and not _approved(report, as_json=as_json):
        raise typer.Exit(_how(ref, body, report, as_json=as_json))
    pull_for(client, ref, hops[0]["image_id"])
    begun = post_watched(client, ref, "route", body=body)
    print_snapshot_warnings(begun)
    if watch:
        outcome = follow_upgrade_path(session, ref, may_ask=not as_json, is_new=True)
        if not as_json:
            print_followed_path(client, outcome)
        return outcome
    if not as_json:
        print_upgrade_path(client, begun, as_json=False)
    say(next_step(session, command("shardlift route watch {}", ref)))
    return Outcome(0, begun)


def _approved(report: Document, *, as_json: bool) -> bool:
    """Prompt the user to confirm the hops. Return False if the session is not interactive."""
    if as_json or not at_terminal():
        return False
    return typer.confirm(f"Run these {len(report['hops'])} hops in order?", default=False, err=True)


def _how(ref: str, body: Document, report: Document, *, as_json: bool) -> int:
    begin = upgrade_command(ref, body, "--yes")
    remedy = advise("to run them without a prompt, use `{}`", begin)
    message = f"this requires an upgrade path of {len(report['hops'])} hops; nothing was started"
    if as_json:
        print_json({"error": RefusedError.code, "message": message, "remedy": remedy, "route": report})
    else:
        say(message)
    say("remedy: " + remedy)
    return RefusedError.exit_code


def upgrade_command(ref: str, body: Document, last: str) -> str:
    """Return the `shardlift upgrade` command that matches a request body, with one extra flag appended."""
    policy = body["policy"]
    valued = [
        *(("--via", one) for one in body["via"]),
        ("--strategy", body["strategy"]),
        ("--batch-size", body["batch_size"] > 1 and body["batch_size"]),
        *(("--gate", f"{name}={value}") for name, value in (policy.get("gates") or {}).items()),
        *(("--window", one) for one in policy.get("windows", ())),
        ("--host-command", shlex.join(policy.get("host_command", ()))),
    ]
    flags = {
        "--downtime": policy.get("downtime"),
        "--canary": policy["canary"],
        "--no-canary": policy["canary"] is False,
        "--no-rehearse": body["rehearse"] is False,
        "--by-hand": policy.get("by_hand"),
        **{f"--{name.replace('_', '-')}": body.get(name) for name in (*RULE_FLAGS, "snapshot", "reindex")},
    }
    given = [(option, value) for option, value in valued if value]
    words = (*(f"{option} {{}}" for option, _ in given), *(flag for flag, on in flags.items() if on), last)
    return command("shardlift upgrade {} --to {} " + " ".join(words), ref, body["image"], *(one for _, one in given))


def upgrade_path_words(document: Document) -> str:
    """Describe an upgrade path in one line, such as "hop 2 of 3 to opensearch:3.4.0, RUNNING: waiting for ..."."""
    hops = document["hops"]
    last = hops[-1]["to"] or hops[-1]["image_id"]
    waits = f": waiting for {document['waiting_for']}" if document["waiting_for"] else ""
    return f"hop {document['hop']} of {document['hops_total']} to {last}, {document['status']}{waits}"
