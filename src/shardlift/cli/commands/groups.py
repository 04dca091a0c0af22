"""What `shardlift upgrade` does for several clusters, or with --snapshot. The server stores both as a group."""

from __future__ import annotations

import io
from collections.abc import Sequence
from contextlib import redirect_stdout
from typing import Annotated

import typer

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, next_step
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import INTERRUPTED, print_json, print_warnings, say, stdout
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.summary import add_summary
from shardlift.cli.display.watch import watch_upgrade_path
from shardlift.cli.options.completion import cluster_names
from shardlift.errors import NotFoundError, RefusedError, UsageError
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
    session: Session, refs: Sequence[str], body: Document, *, commands: bool, yes: bool, watch: bool, as_json: bool
) -> int:
    """Check all clusters, and begin their upgrades. Return the exit code. `body`: that of a single upgrade.

    Even one cluster goes to `groups`: an older server would take `snapshot` elsewhere as an unknown key, and ignore it.
    """
    if commands:
        raise UsageError(
            "--commands prints the upgrade of one cluster, without a snapshot",
            remedy="specify one cluster, and omit --snapshot",
        )
    client, body = session.client(), body | {"clusters": list(refs)}
    say(f"checking {some(refs)} ...")
    if not yes and _has_hops(client, body):
        _ask(client.post("groups", "checks", body=body), reindex=body["reindex"], as_json=as_json)
    group = client.post("groups", body=body)
    if watch:
        return _watch_group(session, group, refs[-1], as_json=as_json)  # each task prints its warnings
    print_warnings(group, refs[0] if len(refs) == 1 else "")
    _print_begun(group, as_json=as_json)
    say(next_step(session, command("shardlift route watch {}", refs[-1])))
    return 0


def _has_hops(client: Client, body: Document) -> bool:
    found = (client.get("clusters", ref, states=False, to=body["image"]) for ref in body["clusters"])
    return bool(body["via"]) or any(one.get("hops_needed") != 1 for one in found)


def _ask(found: Document, *, reindex: bool, as_json: bool) -> None:
    """Show the check. Raise RefusedError unless the person agrees to several hops, as for a single cluster."""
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


def watch_in_turn(session: Session, ref: str, *, as_json: bool) -> int:
    """Follow the upgrade path of a cluster, and first those that it waits for. Return the exit code of the last one.

    Without a server, nobody else would run them.
    """
    client = session.client()
    path = client.get("clusters", ref, "route")
    if path["status"] == UpgradePathStatus.RUNNING and not path["hop"] and path.get("group_id"):
        members = client.get("groups", path["group_id"])["clusters"]
        before = members[: [one["cluster_id"] for one in members].index(path["cluster_id"])]
        if code := _follow(session, before, ref, as_json=as_json):
            if as_json and code != INTERRUPTED:
                print_json(client.get("clusters", ref, "route"))
            return code
    return watch_upgrade_path(session, ref, as_json=as_json)


def _watch_group(session: Session, group: Document, last: str, *, as_json: bool) -> int:
    if len(group["clusters"]) == 1:
        return watch_upgrade_path(session, last, as_json=as_json, is_new=True)
    if _follow(session, group["clusters"], last, as_json=as_json) == INTERRUPTED:
        return INTERRUPTED
    group = session.client().get("groups", group["group_id"])
    _print_begun(group, as_json=as_json)
    return 0 if group["status"] == UpgradePathStatus.SUCCESS else 1


def _follow(session: Session, members: Sequence[Document], last: str, *, as_json: bool) -> int:
    """Follow each path that still runs. Return 0 once all have ended, well or not, and else the exit code.

    After an abort it goes on, because each later path ends only when a runner looks at it.
    """
    client = session.client()
    for one in members:
        if not _runs(client, one):
            continue
        with redirect_stdout(io.StringIO()):  # stdout gets only the result of the whole command
            code = watch_upgrade_path(session, _ref(client, one), as_json=as_json, is_new=not one["route"]["hop"])
        if code == INTERRUPTED or _runs(client, one):
            if last not in {one["name"], one["cluster_id"]}:
                say(f"to follow the whole group, run `{command('shardlift route watch {}', last)}`")
            return code
    return 0


def _runs(client: Client, member: Document) -> bool:
    """Return whether its path runs, or the task of its aborted path, which may have a node to bring back."""
    path = client.get("clusters", member["cluster_id"], "route")
    runs = any(one["status"] == UpgradePathStatus.RUNNING for one in (path, *path["hops"]))
    return runs and path["route_id"] == member["route"]["route_id"]


def _ref(client: Client, member: Document) -> str:
    """Return the cluster's name for printed commands, or its id if another project has the same name."""
    try:
        client.get("clusters", member["name"], states=False)
    except NotFoundError:
        return str(member["cluster_id"])
    return str(member["name"])


def _print_begun(group: Document, *, as_json: bool) -> None:
    """Print the group. For one cluster, the document is its upgrade path, as after `route watch`."""
    if as_json:
        print_json(group if len(group["clusters"]) > 1 else group["clusters"][0]["route"])
    else:
        _print(group)


def _print(group: Document) -> None:
    """Print a group or its check: the answer, then a line for each cluster."""
    sheet = add_summary(Sheet(stdout()), group["summary"])
    rows = [(sheet.mark(one["state"]), one["name"], one["text"]) for one in group["clusters"]]
    if group.get("status") != UpgradePathStatus.SUCCESS:  # then all lines would say the same
        sheet.blank().table(("", "", ""), rows, indent=2)
    sheet.print()
