"""Progress display for long-running operations, such as downloads and comparisons."""

from __future__ import annotations

import time
from contextlib import nullcontext

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import say
from shardlift.cli.display.screen import Screen, bar, can_redraw, log, row, spinner
from shardlift.errors import ShardliftError, error_of
from shardlift.hosts.kinds import kind_of
from shardlift.model.values.releases import release
from shardlift.text.readable import duration, size

_WAIT_S = 1
_LINES_MAX = 4  # progress log lines per stage


def finished(client: Client, operation: Document) -> Document:
    """Wait for an operation while showing its stages and progress. Raises the operation's error if it fails."""
    redraws, said, begun_s = can_redraw(), ("", 0), time.monotonic()
    with Screen(lambda sheet: _draw(sheet, operation, begun_s)) if redraws else nullcontext():
        while True:  # the server guarantees that every operation ends
            stage, (part, amount) = operation["stage"], _counted(operation)
            if not redraws and stage and (now := (stage, int((part or 0) * _LINES_MAX))) != said:
                said = now
                log(f"{stage}: {amount}" if part else f"{stage} ...")
            if operation["status"] != "RUNNING":
                break
            operation = client.get("operations", operation["operation_id"], wait_s=_WAIT_S)
    if operation["error"] is not None:
        raise error_of(operation["error"])
    return operation


def follow_or_abort(client: Client, operation: Document, stopping: str, stopped: str = "") -> None:
    """Wait for an operation, and abort it on Ctrl-C, printing `stopping` before and `stopped` after."""
    try:
        finished(client, operation)
    except KeyboardInterrupt:
        say(stopping)
        client.delete("operations", operation["operation_id"])
        if stopped:
            say(stopped)
        raise


def _draw(sheet: Sheet, operation: Document, begun_s: float) -> None:
    part, amount = _counted(operation)
    words = f"{operation['stage']}: {amount}" if amount and part is None else operation["stage"]
    row(sheet, spinner(sheet), "", words, duration(time.monotonic() - begun_s), indent=0)
    if part is not None:
        bar(sheet, part, amount)


def _counted(operation: Document) -> tuple[float | None, str]:
    """Return the completed fraction (None if the total is unknown) and a text such as "3 of 10 queries"."""
    unit = next((one for one in ("bytes", "documents", "queries") if operation.get(f"done_{one}") is not None), None)
    if unit is None:
        return None, ""
    in_bytes, done, total = unit == "bytes", operation[f"done_{unit}"], operation[f"total_{unit}"]
    amount = " of ".join(size(one) if in_bytes else f"{one:,}" for one in ((done, total) if total else (done,)))
    return done / total if total else None, amount if in_bytes else f"{amount} {unit}"


def pull_for(client: Client, cluster: str, image: str) -> None:
    """Download the image with a progress bar before upgrading real nodes. The upgrade would do it silently."""
    found = client.get("clusters", cluster, states=False)
    kind = kind_of(found["driver"])
    if not (kind.created and kind.real) or found["busy_with"] is not None:
        return
    image = release(image, found["engine"])
    if client.get("images", image)["pulled"]:
        return
    try:
        finished(client, client.post("images", image, "pull"))
    except ShardliftError as error:
        if error.code != "not_permitted":  # only administrators can request a download
            raise
