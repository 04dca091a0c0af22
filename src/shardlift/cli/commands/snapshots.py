"""`shardlift snapshot ...`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Annotated

import typer

from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import client_of
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import AsJson, print_json, print_table, stdout
from shardlift.cli.options.common import ClusterRef
from shardlift.errors import NotFoundError
from shardlift.model import SnapshotState
from shardlift.text.printed import command
from shardlift.text.readable import counted, moment

app = typer.Typer(no_args_is_help=True)

_LOOK_S = 1.0
_STATES: Mapping[str, str] = {SnapshotState.RUNNING: "in progress", SnapshotState.SUCCESS: "complete"}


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
    if as_json:
        print_json(taken)
    else:
        _answer(taken, cluster)
    if taken["state"] in {SnapshotState.PARTIAL, SnapshotState.FAILED}:
        raise typer.Exit(1)


@app.command("list")
def list_(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """List the snapshots of a cluster, newest first."""
    found = client_of(context).get("clusters", cluster, "snapshots")
    if as_json:
        print_json(found)
        return
    rows = [(one["name"], moment(one["started_at"]), len(one["indices"]), _state(one)) for one in found["snapshots"]]
    empty = f"no snapshots: `{command('shardlift snapshot create {}', cluster)}` takes one"
    print_table(["NAME", "STARTED", "INDICES", "STATE"], rows, empty=empty, drop=("INDICES",))


@app.command("delete")
def delete(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: Annotated[str, typer.Argument(help="Name or id of the snapshot.")],
    as_json: AsJson = False,
) -> None:
    """Delete a snapshot. If it is still running, stop it first."""
    client_of(context).delete("clusters", cluster, "snapshots", snapshot)
    if as_json:
        print_json({"snapshot": snapshot, "status": "deleted"})
    else:
        Sheet(stdout()).headline("ok", f"The snapshot {snapshot} is deleted.").print()


def _found(wanted: Document, listed: list[Document]) -> Document:
    for one in listed:
        if one["snapshot_id"] == wanted["snapshot_id"]:
            return one
    raise NotFoundError(f"another client deleted snapshot {wanted['name']} while it ran", remedy="take another one")


def _answer(snapshot: Document, cluster: str) -> None:
    sheet, name, state = Sheet(stdout()), snapshot["name"], snapshot["state"]
    indices = f"{len(snapshot['indices'])} {'index' if len(snapshot['indices']) == 1 else 'indices'}"
    if state == SnapshotState.RUNNING:
        sheet.headline("running", f"The engine takes the snapshot {name} of {indices}.")
        sheet.text("See whether it is complete:").command(command("shardlift snapshot list {}", cluster))
    elif state == SnapshotState.SUCCESS:
        sheet.headline("ok", f"The snapshot {name} is complete, with {indices}.")
    else:
        sheet.headline("trouble", f"The snapshot {name} is not complete: {_state(snapshot)}.")
        sheet.text("See whether the cluster lacks shards:").command(command("shardlift status {}", cluster))
    sheet.print()


def _state(snapshot: Document) -> str:
    missing = f"{snapshot['failed_shards']} of {counted(snapshot['shards'], 'shard')} missing"
    words = _STATES.get(snapshot["state"], snapshot["state"].lower())
    return f"{words}, {missing}" if snapshot["failed_shards"] else words
