"""`shardlift task report`, and the file of any report."""

from __future__ import annotations

from pathlib import Path

from shardlift.cli.connection.client import Client
from shardlift.cli.display.output import print_json, say
from shardlift.errors import UsageError


def save_task_report(client: Client, task: str, file: Path, *, as_json: bool) -> None:
    """Write the report that the page offers for the task."""
    found = client.get("tasks", task, "report")
    save(found.pop("html"), file, "FILE")
    if as_json:
        print_json(found | {"file": str(file)})


def save(html: str, file: Path, field: str) -> None:
    """Write a report, and say so. Raises UsageError if it cannot."""
    try:
        file.write_text(html, "utf-8")
    except OSError as error:
        raise UsageError(
            f"{file} cannot be written: {error.strerror}",
            field=field,
            value=str(file),
            remedy="name a file in a folder that you can write to",
        ) from None
    say(f"the report is in {file}")
