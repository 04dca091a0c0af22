"""Rendering of the server's summary of a cluster, task or check."""

from __future__ import annotations

from collections.abc import Iterable

from shardlift.cli.connection.client import Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.naming import by_name
from shardlift.text.readable import release_name
from shardlift.text.remedy import Remedy


def add_summary(sheet: Sheet, summary: Document, first: str = "") -> Sheet:
    """Add a summary's headline and detail, with `first` as an optional opening sentence."""
    sheet.headline(summary["state"], f"{first} {summary['sentence']}.".lstrip())
    return sheet.text(detail_of(summary), indent=2) if summary["detail"] else sheet


def detail_of(summary: Document) -> Remedy:
    return Remedy(summary["detail"], summary.get("detail_commands", ()))


def add_next_steps(sheet: Sheet, summary: Document | None, task: Document, *, but: str = "") -> Sheet:
    """Add the operator's next steps, with each command on its own line. Steps whose command is `but` are omitted."""
    if summary is None:
        return sheet
    if summary["commands"]:
        sheet.text("On the host:")
    for line in summary["commands"]:
        sheet.command(line)
    steps = [one for one in summary["steps"] if not but or one["command"] != but]
    for number, step in enumerate(steps, 1):
        lead = f"{number}. " if len(steps) > 1 else ""
        commands = list(filter(None, (step["command"], *(one["command"] for one in step["actions"]))))
        sheet.text(step["title"] + ("" if step["text"] else ":" if commands else "."), lead=lead)
        if step["text"]:
            sheet.text(Remedy(step["text"], step.get("commands", ())), indent=len(lead) or 2)
        for line in commands:
            sheet.command(by_name(line, task), indent=len(lead) + 2)
    for action in summary["actions"]:
        if (action["main"] or action["kind"] == "reject") and action["command"]:  # a canary also offers rejection
            sheet.text(f"{action['label']}:").command(by_name(action["command"], task))
    return add_way_back(sheet, summary, task)


def add_way_back(sheet: Sheet, summary: Document, task: Document) -> Sheet:
    """Add the rollback and finalize commands, if the hosts still have rollback data."""
    for step in summary.get("way_back", ()):
        sheet.blank().text(f"{step['title']}. {step['text']}")
        for action in step["actions"]:
            sheet.command(by_name(action["command"], task))
    return sheet


def fields_of(facts: Iterable[Document]) -> dict[str, object]:
    """Convert summary facts to a mapping from lowercase label to text."""
    return {one["label"].lower(): ", ".join(filter(None, (one["answer"], one["why"]))) for one in facts}


def release_of(cluster: Document) -> str:
    """Return the cluster's engine and version, such as "OpenSearch 3.8.0"."""
    return release_name(f"{cluster['engine']}:{cluster['version']}")
