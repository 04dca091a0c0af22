"""Progress display for long-running operations, such as downloads and comparisons."""

import time
from contextlib import nullcontext
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.screen import (
    LiveDisplay,
    add_progress_bar,
    add_status_row,
    can_redraw,
    get_spinner_frame,
    print_log_line,
)
from shardlift.errors import ShardliftError, deserialize_error
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_duration, format_size
from shardlift.model.values.releases import normalize_release

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_WAIT_S = 1
_LINES_MAX = 4  # progress log lines per stage


def wait_for_operation(client: NativeApiClient, operation: api.OperationDocument) -> api.OperationDocument:
    """Wait for an operation while showing its stages and progress. Raises the operation's error if it fails."""
    redraws = can_redraw()
    logged = ("", 0)
    started_s = time.monotonic()
    with LiveDisplay(lambda output: _draw_progress(output, operation, started_s)) if redraws else nullcontext():
        while True:  # the server guarantees that every operation ends
            stage, (part, amount) = operation["stage"], _measure_progress(operation)
            if not redraws and stage and (now := (stage, int((part or 0) * _LINES_MAX))) != logged:
                logged = now
                print_log_line(f"{stage}: {amount}" if part else f"{stage} ...")
            if operation["status"] != "RUNNING":
                break
            operation = client.get("operations", operation["operation_id"], wait_s=_WAIT_S)
    if operation["error"] is not None:
        raise deserialize_error(operation["error"])
    return operation


def wait_for_operation_or_abort(
    client: NativeApiClient, operation: api.OperationDocument, stopping: str, stopped: str = "", unfinished: str = ""
) -> api.OperationDocument:
    """Wait for an operation, and abort it on Ctrl-C.

    The `stopping` message is printed before the abort request, and the `stopped` message after it. If the cleanup has
    not finished by then, `unfinished` is printed instead.
    """
    try:
        return wait_for_operation(client, operation)
    except KeyboardInterrupt:
        print_notice(stopping)
        is_running = client.delete("operations", operation["operation_id"])["status"] == "RUNNING"
        if message := unfinished if is_running else stopped:
            print_notice(message)
        raise


def _draw_progress(output: OutputBuffer, operation: api.OperationDocument, started_s: float) -> None:
    part, amount = _measure_progress(operation)
    label = f"{operation['stage']}: {amount}" if amount and part is None else operation["stage"]
    add_status_row(
        output, get_spinner_frame(output), "", label, format_duration(time.monotonic() - started_s), indent=0
    )
    if part is not None:
        add_progress_bar(output, part, amount)


def _measure_progress(operation: api.OperationDocument) -> tuple[float | None, str]:
    """Return the completed fraction (None if the total is unknown) and a text such as "3 of 10 queries"."""
    counters = (
        ("bytes", operation["done_bytes"], operation["total_bytes"]),
        ("documents", operation["done_documents"], operation["total_documents"]),
        ("queries", operation["done_queries"], operation["total_queries"]),
    )
    unit, done, total = next((counter for counter in counters if counter[1] is not None), counters[0])
    if done is None:
        return None, ""
    in_bytes = unit == "bytes"
    amount = " of ".join(
        format_size(value) if in_bytes else f"{value:,}" for value in ((done, total) if total else (done,))
    )
    return done / total if total else None, amount if in_bytes else f"{amount} {unit}"


def pull_upgrade_image(client: NativeApiClient, cluster: str, image: str) -> None:
    """Download the target image with a progress bar before upgrading real nodes.

    Otherwise the upgrade would download the image itself, without showing any progress.
    """
    cluster_info = client.get("clusters", cluster, states=False)
    kind = get_cluster_type(cluster_info["driver"])
    if not (kind.is_provisioned and kind.real) or cluster_info["busy_with"] is not None:
        return
    image = normalize_release(image, cluster_info["engine"])
    if client.get("images", image)["pulled"]:
        return
    try:
        wait_for_operation(client, client.post("images", image, "pull"))
    except ShardliftError as error:
        if error.code != "not_permitted":  # only administrators can request a download
            raise
