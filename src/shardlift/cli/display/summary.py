"""Rendering of the server's summary of a cluster, task or check."""

from __future__ import annotations

from collections.abc import Iterable

from shardlift.cli.connection.client import Document
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.task_references import shorten_task_reference
from shardlift.messages.formatting import format_release
from shardlift.messages.remedy import Remedy


def add_summary(sheet: OutputBuffer, summary: Document, first: str = "") -> OutputBuffer:
    """Add a summary's headline and detail, with `first` as an optional opening sentence."""
    sheet.add_headline(summary["state"], f"{first} {summary['sentence']}.".lstrip())
    return sheet.text(get_summary_detail(summary), indent=2) if summary["detail"] else sheet


def get_summary_detail(summary: Document) -> Remedy:
    return Remedy(summary["detail"], summary.get("detail_commands", ()))


def add_next_steps(sheet: OutputBuffer, summary: Document | None, task: Document, *, but: str = "") -> OutputBuffer:
    """Add the operator's next steps, with each command on its own line.

    Pass a command as `but` to omit the steps that suggest it.
    """
    if summary is None:
        return sheet
    if summary["commands"]:
        sheet.text("On the host:")
    for number, line in enumerate(summary["commands"], 1):
        if len(summary["commands"]) > 1:
            sheet.add_blank_line().text(f"Command {number}:")
        sheet.command(line)
    steps = [candidate for candidate in summary["steps"] if not but or candidate["command"] != but]
    for number, step in enumerate(steps, 1):
        lead = f"{number}. " if len(steps) > 1 else ""
        commands = list(filter(None, (step["command"], *(candidate["command"] for candidate in step["actions"]))))
        sheet.text(step["title"] + ("" if step["text"] else ":" if commands else "."), lead=lead)
        if step["text"]:
            sheet.text(Remedy(step["text"], step.get("commands", ())), indent=len(lead) or 2)
        for line in commands:
            sheet.command(shorten_task_reference(line, task), indent=len(lead) + 2)
    for action in summary["actions"]:
        if (action["main"] or action["kind"] == "reject") and action["command"]:  # a canary also offers rejection
            sheet.text(f"{action['label']}:").command(shorten_task_reference(action["command"], task))
    return add_rollback_options(sheet, summary, task)


def add_rollback_options(sheet: OutputBuffer, summary: Document, task: Document) -> OutputBuffer:
    """Add the rollback and finalize commands, if the hosts still have rollback data."""
    for step in summary.get("way_back", ()):
        sheet.add_blank_line().text(f"{step['title']}. {step['text']}")
        for action in step["actions"]:
            sheet.command(shorten_task_reference(action["command"], task))
    return sheet


def convert_facts_to_fields(facts: Iterable[Document]) -> dict[str, object]:
    """Convert summary facts to a mapping from lowercase label to text."""
    return {fact["label"].lower(): ", ".join(filter(None, (fact["answer"], fact["why"]))) for fact in facts}


def format_cluster_release(cluster: Document) -> str:
    """Return the cluster's engine and version, such as "OpenSearch 3.8.0"."""
    return format_release(f"{cluster['engine']}:{cluster['version']}")
