"""The `shardlift task report` command, and helpers shared by task reports and check reports."""

from __future__ import annotations

from pathlib import Path

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.output import print_json, say
from shardlift.errors import UsageError
from shardlift.model import Window


def save_task_report(client: Client, task: str, file: Path | None, *, as_json: bool) -> None:
    """Save a task's HTML report, which is the same one that the web UI offers."""
    found = client.get("tasks", task, "report")
    if file is None:
        cluster = client.get("tasks", found["task_id"], "status")["name"]
        file = Path(f"{cluster}-{found['task_id'][:8]}.html")
    save(found.pop("html"), file, "FILE")
    if as_json:
        print_json(found | {"file": str(file)})


def policy_facts(policy: Document, plan: Document | None) -> dict[str, str]:
    """Describe an accepted policy as labeled fields for a change request. `plan` is None if a check blocks."""
    windows = [str(one) for typed in policy["windows"] for one in Window.all_of(typed)]
    found = {
        "Maintenance window": " or ".join(windows) or "None (any time)",
        "Gates": ", ".join(f"{name}={limit}" for name, limit in (policy["gates"] or {}).items()) or "None",
    }
    if plan is not None:
        first = next((node["name"] for node in plan["batches"][0] if node["canary"]), None)
        found["Canary"] = "None" if first is None else f"{first} goes first, and waits for approval"
    return found


def save(html: str, file: Path, field: str) -> None:
    """Write a report to a file and print its path. Raises UsageError on failure."""
    try:
        file.write_text(html, "utf-8")
    except OSError as error:
        raise UsageError(
            f"{file} cannot be written: {error.strerror}",
            field=field,
            value=str(file),
            remedy="specify a file in a writable directory",
        ) from None
    say(f"wrote the report to {file}")
