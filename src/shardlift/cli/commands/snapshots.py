"""`shardlift snapshot ...`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

import typer

from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import client_of
from shardlift.cli.display.output import AsJson, print_fields, print_json, print_table
from shardlift.cli.options.common import ClusterRef
from shardlift.errors import NotFoundError
from shardlift.model import SnapshotState
from shardlift.text.printed import command
from shardlift.text.readable import moment

app = typer.Typer(no_args_is_help=True)

_LOOK_S = 1.0


@app.command("create")
def create(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    name: Annotated[str | None, typer.Option(help="Name of the snapshot. By default it contains the time.")] = None,
    indices: Annotated[str, typer.Option(help="Indices, such as books,logs-*. By default all.")] = "",
    description: Annotated[str, typer.Option(help="Up to 256 characters.")] = "",
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Return while the snapshot runs.")] = False,
    as_json: AsJson = False,
) -> None:
    """Take a snapshot and wait for its end. Exit code 1 if it failed or if shards are missing."""
    client = client_of(context)
    called = name or f"snapshot-{datetime.now(UTC):%Y%m%d-%H%M%S}"
    body = {"name": called, "description": description, "indices": indices}
    taken = client.post("clusters", cluster, "snapshots", body=body)
    while taken["state"] == SnapshotState.RUNNING and not no_wait:  # the engine ends each snapshot
        client.sleep(_LOOK_S)
        taken = _found(taken, client.get("clusters", cluster, "snapshots")["snapshots"])
    _print(taken, as_json=as_json)
    if taken["state"] in {SnapshotState.PARTIAL, SnapshotState.FAILED}:
        raise typer.Exit(1)


@app.command("list")
def list_(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """List the snapshots of a cluster, newest first."""
    found = client_of(context).get("clusters", cluster, "snapshots")
    if as_json:
        print_json(found)
        return
    rows = [
        (one["name"], one["state"], len(one["indices"]), one["failed_shards"], moment(one["started_at"]))
        for one in found["snapshots"]
    ]
    empty = f"no snapshots: `{command('shardlift snapshot create {}', cluster)}` takes one"
    print_table(["NAME", "STATE", "INDICES", "FAILED SHARDS", "STARTED"], rows, empty=empty)


@app.command("delete")
def delete(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: Annotated[str, typer.Argument(help="Name or id of the snapshot.")],
    as_json: AsJson = False,
) -> None:
    """Delete a snapshot. If it is still running, stop it first."""
    client_of(context).delete("clusters", cluster, "snapshots", snapshot)
    gone = {"snapshot": snapshot, "status": "deleted"}
    if as_json:
        print_json(gone)
    else:
        print_fields(gone)


def _found(wanted: Document, listed: list[Document]) -> Document:
    for one in listed:
        if one["snapshot_id"] == wanted["snapshot_id"]:
            return one
    raise NotFoundError(f"another client deleted snapshot {wanted['name']} while it ran", remedy="take another one")


def _print(snapshot: Document, *, as_json: bool) -> None:
    if as_json:
        print_json(snapshot)
        return
    shown = snapshot | {name: moment(snapshot[name]) for name in ("started_at", "ended_at")}
    print_fields({name: value for name, value in shown.items() if value not in ("", False)})
