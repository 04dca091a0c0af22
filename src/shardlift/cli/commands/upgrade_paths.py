"""`shardlift route ...`, and what `shardlift upgrade` does if one upgrade is not enough."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from shardlift.cli.commands.groups import watch_in_turn
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, client_of, next_step, session_of
from shardlift.cli.display.activities import post_watched
from shardlift.cli.display.operations import pull_for
from shardlift.cli.display.output import AsJson, print_fields, print_findings, print_json, print_table, say
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.watch import watch_upgrade_path
from shardlift.cli.options.common import ClusterRef, Verbose
from shardlift.errors import RefusedError
from shardlift.model import Finding, TaskStatus
from shardlift.text.printed import command
from shardlift.text.readable import folded, moment, size, some

app = typer.Typer(no_args_is_help=True)

Via = Annotated[
    list[str] | None, typer.Option("--via", help="Image that the upgrade path must include. Repeatable, in order.")
]
Yes = Annotated[bool, typer.Option("--yes", help="Run an upgrade path without a question.")]
Reindex = Annotated[
    bool, typer.Option("--reindex", help="Between hops, rebuild the indices that the next version cannot open.")
]


@app.command("show")
def show(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Show the newest upgrade path of a cluster: its hops, their tasks, and what it waits for."""
    print_upgrade_path(client_of(context).get("clusters", cluster, "route"), as_json=as_json)


@app.command("watch")
def watch(context: typer.Context, cluster: ClusterRef, _: Verbose = False, as_json: AsJson = False) -> None:
    """Follow the newest upgrade path of a cluster to its end. Exit code 0 only if it succeeds.

    In a group, this first follows the clusters before it.
    """
    raise typer.Exit(watch_in_turn(session_of(context), cluster, as_json=as_json))


@app.command("resume")
def resume(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Let a waiting upgrade path check now whether it can continue. It does so every half minute anyway."""
    print_upgrade_path(client_of(context).post("clusters", cluster, "route", "resume"), as_json=as_json)


@app.command("abort")
def abort(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Abort an upgrade path: abort its running task, and start no further hop."""
    path = client_of(context).post("clusters", cluster, "route", "abort")
    print_upgrade_path(path, as_json=as_json)
    if any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"]):
        say(next_step(session_of(context), command("shardlift route watch {}", cluster)))


def upgrade_path_or_none(client: Client, ref: str, body: Document) -> Document | None:
    """Return the upgrade path to offer. None if one upgrade is enough, or if no upgrade path leads to the target."""
    if not body["via"] and client.get("clusters", ref, states=False, to=body["image"]).get("hops_needed") == 1:
        return None
    say(f"looking for an upgrade path to {body['image']} ...")
    try:
        path = client.post("clusters", ref, "route", "checks", body=body)
    except RefusedError:
        if body["via"]:
            raise
        return None
    return path if body["via"] or len(path["hops"]) > 1 else None  # an older server lacks `hops_needed`


def upgrade_by_path(
    session: Session, ref: str, body: Document, report: Document, *, yes: bool, watch: bool, as_json: bool
) -> int:
    """Show the upgrade path, and run it once the person agrees. Return the exit code."""
    if not as_json:
        print_upgrade_path_report(report, reindex=body["reindex"])
    hops = report["hops"]
    if not report["ok"]:
        findings = [finding for hop in hops for finding in hop["findings"] if finding["severity"] == "block"]
        raise RefusedError(
            f"the upgrade path of {len(hops)} hops cannot start now",
            tuple(Finding(**one) for one in findings) if as_json else (),  # a person has just read the findings
            remedy="fix the findings above that are marked `block`, then run the command again",
        )
    if not yes and not _approved(report, as_json=as_json):
        return _how(ref, body, report, as_json=as_json)
    client = session.client()
    pull_for(client, ref, hops[0]["image_id"])
    begun = post_watched(client, ref, "route", body=body)
    if watch:
        return watch_upgrade_path(session, ref, as_json=as_json, is_new=True)
    print_upgrade_path(begun, as_json=as_json)
    say(next_step(session, command("shardlift route watch {}", ref)))
    return 0


def _approved(report: Document, *, as_json: bool) -> bool:
    """Return the answer of the person at the terminal, False if there is none."""
    if as_json or not at_terminal():
        return False
    return typer.confirm(f"Run these {len(report['hops'])} hops one after the other?", default=False, err=True)


def _how(ref: str, body: Document, report: Document, *, as_json: bool) -> int:
    options = " --via {}" * len(body["via"]) + (" --reindex" if body["reindex"] else "") + " --yes"
    begin = command("shardlift upgrade {} --to {}" + options, ref, body["image"], *body["via"])
    remedy = f"`{begin}` runs these hops"
    message = f"this needs an upgrade path of {len(report['hops'])} hops; nothing was started"
    if as_json:
        print_json({"error": RefusedError.code, "message": message, "remedy": remedy, "route": report})
    else:
        say(message)
    say(f"remedy: {remedy}")
    return RefusedError.exit_code


def print_upgrade_path_report(report: Document, *, reindex: bool = False) -> None:
    """Print the hops, then the findings of each."""
    hops = list(enumerate(report["hops"], 1))
    rows = [
        (
            number,
            hop["from"],
            hop["to"],
            hop["strategy"],
            hop["nodes"],
            None if hop["bytes_to_copy"] is None else size(hop["bytes_to_copy"]),
            size(hop["download_bytes"]) if hop["download_bytes"] else None,
            _in_the_way(hop),
        )
        for number, hop in hops
    ]
    columns = ["HOP", "FROM", "TO", "STRATEGY", "NODES", "TO COPY", "DOWNLOAD", "IN THE WAY"]
    print_table(columns, rows, empty="")
    print_findings(one for _, hop in hops for one in hop["findings"])
    for number, hop in hops:
        if hop["rebuild_first"]:
            say(rebuild_text(number, hop["from"], hop["to"], hop["rebuild_first"], reindex=reindex))


def _in_the_way(hop: Document) -> str:
    blocking = sum(finding["severity"] == "block" for finding in folded(hop["findings"]))
    words = [f"{blocking} findings"] if blocking else []
    if hop["rebuild_first"]:
        words.append(f"{len(hop['rebuild_first'])} indices to reindex first")
    return ", ".join(words) or "nothing"


def rebuild_text(number: int, source: str, target: str, rebuild: Sequence[str], *, reindex: bool) -> str:
    """Return what happens before that hop, or what a person must do."""
    why = f"before hop {number}, on {source}: {target} cannot open {some(rebuild)}."
    if reindex:
        return (
            f"{why} Shardlift copies each into a new index, then deletes the old one. Until then, clients cannot write"
            " to it"
        )
    return (
        f"{why} With --reindex, Shardlift rebuilds them. Otherwise the upgrade path waits until you have run"
        f" `{command('shardlift reindex CLUSTER --for {}', target)}`"
    )


def print_upgrade_path(document: Document, *, as_json: bool) -> None:
    """Print the document of an upgrade path."""
    if as_json:
        print_json(document)
        return
    hops = document["hops"]
    print_fields(
        {
            "upgrade path": document["route_id"],
            "status": document["status"],
            "hop": f"{document['hop']} of {document['hops_total']}",
            "waits for": document["waiting_for"],
            "strategy": document["strategy"] or "the cluster's own",
            "created": moment(document["created_at"]),
            "ended": moment(document["ended_at"]),
        }
    )
    rows = [(number, hop["to"] or hop["image_id"], hop["status"], hop["task_id"]) for number, hop in enumerate(hops, 1)]
    print_table(["HOP", "TO", "STATUS", "TASK"], rows, empty="")


def upgrade_path_words(document: Document) -> str:
    """One line about it: `hop 2 of 3 to opensearch:3.4.0, RUNNING: waits for ...`."""
    hops = document["hops"]
    last = hops[-1]["to"] or hops[-1]["image_id"]
    waits = f": waits: {document['waiting_for']}" if document["waiting_for"] else ""
    return f"hop {document['hop']} of {document['hops_total']} to {last}, {document['status']}{waits}"
