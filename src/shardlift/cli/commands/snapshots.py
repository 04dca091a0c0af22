"""The `shardlift snapshot` commands."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated

import typer

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import client_of
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import INTERRUPTED, AsJson, print_json, print_table, say, stderr, stdout
from shardlift.cli.display.questions import require_name, require_terminal
from shardlift.cli.display.restores import followed, print_outcome, print_standings
from shardlift.cli.options.common import ClusterRef
from shardlift.cli.options.completion import snapshot_names
from shardlift.errors import EngineError, NotFoundError, ShardliftError, UsageError
from shardlift.model import SnapshotState
from shardlift.model.snapshot import VerificationStatus
from shardlift.summary.wording import sentence
from shardlift.text.printed import command, named
from shardlift.text.readable import counted, moment

app = typer.Typer(no_args_is_help=True)

SnapshotRef = Annotated[str, typer.Argument(help="Snapshot name or ID.", autocompletion=snapshot_names)]

_LOOK_S = 1.0
_ENDS = {"ok": "SUCCESS", "trouble": "FAILED"}
_STATES: Mapping[str, str] = {SnapshotState.RUNNING: "in progress", SnapshotState.SUCCESS: "complete"}
_VERIFICATIONS: Mapping[str, str] = {
    VerificationStatus.FAILED: ", failed verification",
    VerificationStatus.UNVERIFIED: ", unverified",
}


@app.command("create")
def create(
    context: typer.Context,
    cluster: ClusterRef,
    *,
    name: Annotated[str | None, typer.Option(help="Snapshot name. Defaults to a name with the current time.")] = None,
    indices: Annotated[str, typer.Option(help="Indices, such as books,logs-*. Defaults to all.")] = "",
    description: Annotated[str, typer.Option(help="Description, up to 256 characters.")] = "",
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return without waiting for the snapshot to finish.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Take a snapshot and wait for it. Exits with code 1 if it fails, is incomplete or is unsafe after a rollback.

    It first verifies the repository, and exits with code 3 if that fails.
    """
    client = client_of(context)
    called = name or f"snapshot-{datetime.now(UTC):%Y%m%d-%H%M%S}"
    body = {"name": called, "description": description, "indices": indices}
    taken = client.post("clusters", cluster, "snapshots", body=body)
    if skipped := taken.get("skipped"):
        say(f"warning: could not save the {' and '.join(skipped)}; see `shardlift docs restore#permissions`")
    if error := taken.get("verification_error"):
        say(f"warning: could not verify the repository: {error}; see `shardlift docs snapshots#verification`")
    while taken["state"] == SnapshotState.RUNNING and not no_wait:  # the engine always finishes a snapshot
        client.sleep(_LOOK_S)
        taken = _found(taken, client.get("clusters", cluster, "snapshots")["snapshots"])
    if as_json:
        print_json(taken | ({"skipped": skipped} if skipped else {}))
    else:
        _answer(taken, cluster)
    if taken["state"] in {SnapshotState.PARTIAL, SnapshotState.FAILED} or taken.get("unsafe") or _is_discounted(taken):
        raise typer.Exit(1)


@app.command("list")
def list_(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """List a cluster's snapshots, newest first, and the status of its restores."""
    client, restores = client_of(context), None
    found = client.get("clusters", cluster, "snapshots")
    with suppress(ShardliftError):  # not supported by older servers
        restores = client.get("clusters", cluster, "restores")["restores"]
    if as_json:
        print_json(found | {"restores": restores})
        return
    rows = [
        (one["name"], moment(one["started_at"]), one.get("version"), len(one["indices"]), _state(one))
        for one in found["snapshots"]
    ]
    empty = f"no snapshots yet; take one with `{command('shardlift snapshot create {}', cluster)}`"
    print_table(["NAME", "STARTED", "VERSION", "INDICES", "STATE"], rows, empty=empty, drop=("INDICES",))
    print_standings(cluster, restores or [])


@app.command("restore")
def restore(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: SnapshotRef,
    *,
    into: Annotated[str, typer.Option(help="A different cluster in the project that has the same repository.")] = "",
    indices: Annotated[str, typer.Option(help="Indices and data streams, such as '*,-logs-*'. Defaults to all.")] = "",
    rename: Annotated[
        str, typer.Option(help="New names, such as 'restored-*'. The asterisk stands for the old name.")
    ] = "",
    replace: Annotated[
        bool, typer.Option("--replace", help="Overwrite existing indices, after a safety snapshot.")
    ] = False,
    global_state: Annotated[
        bool, typer.Option("--global-state", help="Replace cluster settings, templates, pipelines and scripts.")
    ] = False,
    feature_states: Annotated[str, typer.Option(help="Elasticsearch feature states to replace, such as kibana.")] = "",
    yes: Annotated[bool, typer.Option("--yes", help="Replace without prompting for confirmation.")] = False,
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Return without waiting for the restore to finish.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Restore indices, and any missing aliases, templates, pipelines and scripts. Exits with code 1 if it fails."""
    client, path = client_of(context), ("clusters", cluster, "snapshots", snapshot, "restore")
    options = {"replace": replace, "global_state": global_state, "feature_states": feature_states}
    body: Document = {"into": into, "indices": indices, "rename": rename}
    body |= {name: value for name, value in options.items() if value}  # an older server rejects these fields
    try:
        begun = client.post(*path, body=body)
    except UsageError as error:
        if error.field != "confirm":
            raise
        target = into or client.get("clusters", cluster, states=False)["name"]
        if not yes:
            _confirm(error.message, target)
        begun = _post_confirmed(client, path, body, target)
    try:
        words = None if no_wait else followed(client, begun)
    except KeyboardInterrupt:
        shows = command("shardlift snapshot list {}", begun["cluster"])
        say(f"the restore continues in the cluster; `{shows}` shows its status")
        raise typer.Exit(INTERRUPTED) from None
    except EngineError as error:
        if "security" not in begun.get("feature_states", ()):
            raise
        say(f"warning: {error.message}. The snapshot may not contain Shardlift's account: create it again")
        words = None
    if as_json:
        status = "RUNNING" if words is None else _ENDS[words.state]
        print_json(begun | {"status": status, "problem": (words and words.advice) or None})
    else:
        print_outcome(begun, words)
    if words is not None and words.advice:
        raise typer.Exit(1)


@app.command("delete")
def delete(
    context: typer.Context,
    cluster: ClusterRef,
    snapshot: SnapshotRef,
    as_json: AsJson = False,
) -> None:
    """Delete a snapshot. If it is still running, stop it first."""
    client_of(context).delete("clusters", cluster, "snapshots", snapshot)
    if as_json:
        print_json({"snapshot": snapshot, "status": "deleted"})
    else:
        Sheet(stdout()).headline("ok", f"Deleted the snapshot {snapshot}.").print()


@app.command("rotate")
def rotate(context: typer.Context, cluster: ClusterRef, as_json: AsJson = False) -> None:
    """Point repositories at an empty subdirectory, so that snapshots after a rollback are safe. Deletes nothing."""
    result = client_of(context).post("clusters", cluster, "repositories", "rotate")
    if as_json:
        print_json(result)
        return
    sheet, rotated = Sheet(stdout()), result["rotated"]
    if not rotated:
        sheet.headline("ok", "No repository needs rotation.").print()
        return
    sheet.headline("ok", f"Rotated {counted(len(rotated), 'repository', 'repositories')}.")
    for one in rotated:
        name, location, archive = (named(one[key]) for key in ("repository", "location", "archive"))
        sheet.text(f"{name} now writes to {location}. Its earlier snapshots are in the read-only repository {archive}.")
    sheet.text("Take a new snapshot now. It will be a full copy:")
    sheet.command(command("shardlift snapshot create {}", cluster)).print()


def _post_confirmed(client: Client, path: tuple[str, ...], body: Document, target: str) -> Document:
    say("taking a safety snapshot of what is still readable")
    try:
        return client.post(*path, body=body | {"confirm": target})
    except KeyboardInterrupt:
        shows = command("shardlift snapshot list {}", target)
        say(f"the safety snapshot continues; `{shows}` shows whether the restore has started")
        raise typer.Exit(INTERRUPTED) from None


def _confirm(consequence: str, cluster: str) -> None:
    require_terminal(consequence, "repeat the command with --yes")
    Sheet(stderr()).headline("warn", sentence(consequence)).print()
    require_name(cluster, f"Type {cluster} to continue", "nothing was changed")


def _found(wanted: Document, listed: list[Document]) -> Document:
    for one in listed:
        if one["snapshot_id"] == wanted["snapshot_id"]:
            return one
    raise NotFoundError(f"another client deleted snapshot {wanted['name']} meanwhile", remedy="take a new snapshot")


def _answer(snapshot: Document, cluster: str) -> None:
    sheet, name, state = Sheet(stdout()), snapshot["name"], snapshot["state"]
    indices = counted(len(snapshot["indices"]), "index", "indices")
    if snapshot.get("unsafe"):
        sheet.headline("trouble", f"The snapshot {name} does not count as a backup.")
        sheet.text("It may reuse files from a rolled-back upgrade. Rotate the repository, then take a new snapshot:")
        sheet.command(command("shardlift snapshot rotate {}", cluster))
    elif _is_discounted(snapshot):
        sheet.headline("trouble", f"The snapshot {name} does not count as a backup.")
        sheet.text("Its repository failed verification, and has not passed since:")
        sheet.command("shardlift docs snapshots#verification")
    elif state == SnapshotState.RUNNING:
        sheet.headline("running", f"Taking the snapshot {name} of {indices}.")
        sheet.text("Check its progress:").command(command("shardlift snapshot list {}", cluster))
    elif state == SnapshotState.SUCCESS:
        sheet.headline("ok", f"The snapshot {name} is complete, with {indices}.")
    else:
        sheet.headline("trouble", f"The snapshot {name} is incomplete: {_state(snapshot)}.")
        sheet.text("Check the cluster for missing shards:").command(command("shardlift status {}", cluster))
    sheet.print()


def _is_discounted(snapshot: Document) -> bool:
    return bool(snapshot.get("verification") == VerificationStatus.FAILED)


def _state(snapshot: Document) -> str:
    missing = f"{snapshot['failed_shards']} of {counted(snapshot['shards'], 'shard')} missing"
    words = _STATES.get(snapshot["state"], snapshot["state"].lower())
    words += ", unsafe after rollback" if snapshot.get("unsafe") else ""
    if snapshot["state"] == SnapshotState.SUCCESS:
        words += _VERIFICATIONS.get(snapshot.get("verification", ""), "")
    return f"{words}, {missing}" if snapshot["failed_shards"] else words
