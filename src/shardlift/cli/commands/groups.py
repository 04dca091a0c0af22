"""`shardlift upgrade` with several clusters or with --snapshot. The server stores both as an upgrade group."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated

import typer

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, next_step
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.outcome import Outcome
from shardlift.cli.display.output import print_snapshot_warnings, print_warnings, say, stdout
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.summary import add_summary
from shardlift.cli.display.watch_cluster import follow_members
from shardlift.cli.display.watch_path import follow_upgrade_path, print_followed_path
from shardlift.cli.options.completion import cluster_names
from shardlift.errors import RefusedError
from shardlift.model import UpgradePathStatus
from shardlift.summary.rebuilds import describe_missing_snapshots
from shardlift.text.printed import command
from shardlift.text.readable import some

Others = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[CLUSTER]...",
        help="Additional clusters. Each one starts after the previous one has succeeded.",
        autocompletion=cluster_names,
        show_default=False,
    ),
]
SnapshotFirst = Annotated[
    bool, typer.Option("--snapshot", help="Take a snapshot first. No node stops until it is complete.")
]


def upgrade_group(
    session: Session, refs: Sequence[str], body: Document, *, yes: bool, watch: bool, as_json: bool
) -> Outcome:
    """Check all clusters and start their upgrades. `body` is the request body of a single upgrade.

    Even a single cluster uses the groups endpoint, because on other endpoints an older server would silently ignore the
    snapshot field.
    """
    client, body = session.client(), body | {"clusters": list(refs)}
    say(f"checking {some(refs)} ...")
    if not yes and _has_hops(client, body):
        preview = client.post("groups", "checks", body=body | {"rehearse": None})
        _ask(preview, reindex=body["reindex"], as_json=as_json)
    group = client.post("groups", body=body)
    print_snapshot_warnings(group)
    if watch:
        return _watch_group(session, group, refs[-1], as_json=as_json)  # each task prints its warnings
    print_warnings(group, refs[0] if len(refs) == 1 else "")
    if not as_json:
        _print(group)
    say(next_step(session, command("shardlift route watch {}", refs[-1])))
    return Outcome(0, group if len(refs) > 1 else group["clusters"][0]["route"])


def _has_hops(client: Client, body: Document) -> bool:
    found = (client.get("clusters", ref, states=False, to=body["image"]) for ref in body["clusters"])
    return bool(body["via"]) or any(one.get("hops_needed") != 1 for one in found)


def _ask(found: Document, *, reindex: bool, as_json: bool) -> None:
    """Print the check result and prompt to confirm a multi-hop upgrade. Raises RefusedError unless confirmed."""
    if not as_json:
        _print(found)
    if not found["ok"]:
        stuck = [f"{one['name']}: {one['text']}" for one in found["clusters"] if not one["ok"]]
        remedy = "`shardlift check CLUSTER --to VERSION` shows all of a cluster's findings and remedies"
        raise RefusedError(
            f"no upgrade was started: {' '.join(stuck)}" if as_json else "no upgrade was started", remedy=remedy
        )
    if any(hop["rebuild_first"] for one in found["clusters"] for hop in one["hops"]):
        say(
            "Shardlift copies each old index into a new one, then deletes it. The index is read-only during the copy"
            if reindex
            else "with --reindex, Shardlift rebuilds the old indices. Otherwise you must rebuild them"
        )
    for one in found["clusters"] if reindex else ():
        warnings = (
            describe_missing_snapshots(hop.get("not_in_snapshot")) for hop in one["hops"] if hop["rebuild_first"]
        )
        for warning in dict.fromkeys(filter(None, warnings)):
            say(f"{one['name']}: {warning}")
    if as_json or not at_terminal() or not typer.confirm("Run these hops in order?", err=True):
        raise RefusedError(
            "this requires an upgrade path of several hops; nothing was started", remedy="add --yes to run these hops"
        )


def _watch_group(session: Session, group: Document, last: str, *, as_json: bool) -> Outcome:
    """Watch the group's upgrades. For a single cluster, the result is its upgrade path, as with `route watch`."""
    client = session.client()
    if len(group["clusters"]) == 1:
        outcome = follow_upgrade_path(session, last, may_ask=not as_json, is_new=True)
        if not as_json:
            print_followed_path(client, outcome)
        return outcome
    unfinished = follow_members(session, group["clusters"], last, may_ask=not as_json)
    if unfinished is not None and unfinished.document is None:
        return unfinished
    group = client.get("groups", group["group_id"])
    if not as_json:
        _print(group)
    if unfinished is not None and unfinished.left_early:
        return replace(unfinished, document=group)
    return Outcome(0 if group["status"] == UpgradePathStatus.SUCCESS else 1, group)


def _print(group: Document) -> None:
    """Print the summary of a group or its check, followed by one line per cluster."""
    sheet = add_summary(Sheet(stdout()), group["summary"])
    rows = [(sheet.mark(one["state"]), one["name"], one["text"]) for one in group["clusters"]]
    if group.get("status") != UpgradePathStatus.SUCCESS:  # after success, all rows would be identical
        sheet.blank().table(("", "", ""), rows, indent=2)
    sheet.print()
