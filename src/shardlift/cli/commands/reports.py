"""The `shardlift task report` command, and helpers shared by task reports and check reports."""

from pathlib import Path

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.display.output import print_json, print_notice
from shardlift.errors import UsageError
from shardlift.model import Window
from shardlift.summary.policy_summary import describe_policy


def save_task_report(client: NativeApiClient, task: str, file: Path | None, *, as_json: bool) -> None:
    """Save a task's HTML report, which is the same one that the web UI offers."""
    report = client.get("tasks", task, "report")
    if file is None:
        cluster = client.get("tasks", report["task_id"], "status")["name"]
        file = Path(f"{cluster}-{report['task_id'][:8]}.html")
    save_report(report["html"], file, "FILE")
    if as_json:
        print_json({name: value for name, value in report.items() if name != "html"} | {"file": str(file)})


def describe_policy_for_report(policy: Document, plan: Document | None) -> dict[str, str]:
    """Format a validated task policy as labeled fields for a change request.

    `plan` is None if the check found a blocking issue.
    """
    windows = [str(window) for typed in policy["windows"] for window in Window.parse_all(typed)]
    fields = describe_policy(policy | {"windows": windows})
    if plan is not None:
        first = next((node["name"] for node in plan["batches"][0] if node["canary"]), None)
        fields["Canary"] = "None" if first is None else f"{first} goes first, and waits for approval"
    return fields


def save_report(html: str, file: Path, field: str) -> None:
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
    print_notice(f"wrote the report to {file}")
