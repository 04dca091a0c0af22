"""Takes a snapshot, waits for it and describes it."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import print_notice
from shardlift.errors import NotFoundError, ShardliftError
from shardlift.messages.formatting import pluralize
from shardlift.messages.quoting import command, quote_name, request
from shardlift.model import SnapshotState
from shardlift.model.snapshot import VerificationStatus

if TYPE_CHECKING:
    from rich.console import Console

    from shardlift.cli.connection import responses as api

UPGRADE_DOCS = "shardlift docs backups#during-an-upgrade"
_POLL_INTERVAL_FIRST_S = 0.25
_POLL_INTERVAL_LAST_S = 5.0
_STATE_LABELS: Mapping[str, str] = {SnapshotState.RUNNING: "in progress", SnapshotState.SUCCESS: "complete"}
_VERIFICATIONS: Mapping[str, str] = {
    VerificationStatus.FAILED: ", failed verification",
    VerificationStatus.UNVERIFIED: ", unverified",
}


def start_snapshot(
    client: NativeApiClient, cluster: str, name: str | None = None, **fields: str
) -> api.SnapshotDocument:
    """Start a snapshot, and return it. `fields` are added to the request."""
    body = {"name": name or f"snapshot-{datetime.now(UTC):%Y%m%d-%H%M%S}", **fields}
    snapshot: api.SnapshotDocument = client.post("clusters", cluster, "snapshots", body=body)
    if skipped := snapshot.get("skipped"):
        print_notice(f"warning: could not save the {' and '.join(skipped)}; see `shardlift docs backups#permissions`")
    if error := snapshot["verification_error"]:
        print_notice(f"warning: could not verify the repository: {error}; see `shardlift docs backups#verification`")
    return snapshot


def wait_for_snapshot(
    client: NativeApiClient, cluster: str, snapshot: api.SnapshotDocument, *, only_watch: bool = False
) -> api.SnapshotDocument:
    """Return the snapshot once it has ended, or with `only_watch` once it can no longer fill a data disk."""
    skipped = snapshot.get("skipped")
    pause_s = _POLL_INTERVAL_FIRST_S
    # The engine always finishes a snapshot.
    while snapshot["state"] == SnapshotState.RUNNING and (snapshot["needs_watch"] or not only_watch):
        client.sleep(pause_s)
        pause_s = min(1.2 * pause_s, _POLL_INTERVAL_LAST_S)
        try:
            snapshot = client.get("clusters", cluster, "snapshots", snapshot["name"])
        except NotFoundError as error:  # it has failed, and is not an invalid argument
            raise ShardliftError(error.message, remedy=error.remedy) from None
    if skipped:
        snapshot["skipped"] = skipped
    return snapshot


def is_no_backup(snapshot: api.SnapshotDocument) -> bool:
    """Return whether it is already known that the snapshot cannot be relied on."""
    is_incomplete = snapshot["state"] in {SnapshotState.PARTIAL, SnapshotState.FAILED}
    return is_incomplete or bool(snapshot["unsafe"]) or _has_failed_verification(snapshot)


def print_snapshot_result(snapshot: api.SnapshotDocument, cluster: str, console: Console) -> None:
    output = OutputBuffer(console)
    name = snapshot["name"]
    state = snapshot["state"]
    indices = pluralize(len(snapshot["indices"] or ()), "index", "indices")
    where = f"repository {quote_name(snapshot['repository'])}"
    if snapshot["unsafe"]:
        output.add_headline("trouble", f"The snapshot {name} does not count as a backup.")
        output.text("It may reuse files from a rolled-back upgrade. Rotate the repository, then take a new snapshot:")
        output.command(command("shardlift snapshot rotate {}", cluster))
    elif _has_failed_verification(snapshot):
        output.add_headline("trouble", f"The snapshot {name} does not count as a backup.")
        output.text("Its repository failed verification, and has not passed since:")
        output.command("shardlift docs backups#verification")
    elif state == SnapshotState.RUNNING:
        output.add_headline("running", f"Taking the snapshot {name} of {indices}, in {where}.")
        output.text("Check its progress:").command(command("shardlift snapshot list {}", cluster))
    elif state == SnapshotState.SUCCESS:
        output.add_headline("ok", f"The snapshot {name} is complete, with {indices}, in {where}.")
        if needs_new_version(snapshot):
            output.text(f"It needs version {snapshot['required_version']}, and cannot be used for a rollback:")
            output.command(UPGRADE_DOCS)
    else:
        output.add_headline("trouble", f"The snapshot {name} is incomplete: {format_snapshot_state(snapshot)}.")
        output.text("The field `failures` has the engine's cause for each shard:")
        output.command(request("GET _snapshot/{}/{}", snapshot["repository"], name))
    output.print()


def _has_failed_verification(snapshot: api.SnapshotDocument) -> bool:
    return bool(snapshot["verification"] == VerificationStatus.FAILED)


def needs_new_version(snapshot: api.SnapshotDocument) -> bool:
    """Return whether to show the required version. An unsafe snapshot does not count for any version."""
    return bool(snapshot["required_version"]) and not snapshot["unsafe"]


def format_snapshot_state(snapshot: api.SnapshotDocument) -> str:
    missing = f"{snapshot['failed_shards']} of {pluralize(snapshot['shards'], 'shard')} missing"
    label = "unreadable" if snapshot["unreadable"] else _STATE_LABELS.get(snapshot["state"], snapshot["state"].lower())
    label += ", unsafe after rollback" if snapshot["unsafe"] else ""
    label += ", archived" if snapshot["archive"] else ""
    label += f", needs {snapshot['required_version']}" if needs_new_version(snapshot) else ""
    if snapshot["state"] == SnapshotState.SUCCESS:
        label += _VERIFICATIONS.get(snapshot["verification"], "")
    return f"{label}, {missing}" if snapshot["failed_shards"] else label
