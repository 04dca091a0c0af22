"""Rendering of the server's summary of a cluster, task or check."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from shardlift.cli.display.findings import add_remedy
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.task_references import shorten_task_reference
from shardlift.messages.formatting import format_release
from shardlift.messages.remedy import Remedy

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def add_summary(output: OutputBuffer, summary: api.SummaryDocument, first: str = "") -> OutputBuffer:
    """Add a summary's headline and detail, with `first` as an optional opening sentence."""
    output.add_headline(summary["state"], f"{first} {summary['sentence']}.".lstrip())
    return output.text(get_summary_detail(summary), indent=2) if summary["detail"] else output


def get_summary_detail(summary: api.SummaryDocument) -> Remedy:
    return Remedy(summary["detail"], summary["detail_commands"])


def add_next_steps(
    output: OutputBuffer,
    summary: api.SummaryDocument | None,
    task: api.TaskDocument | api.Status | None,
    *,
    excluded: str = "",
    verbose: bool = False,
) -> OutputBuffer:
    """Add the operator's next steps, with each command on its own line.

    Pass a command as `excluded` to omit the steps that suggest it.
    """
    if summary is None:
        return output
    if summary["commands"]:
        output.text("On the host:")
    for number, line in enumerate(summary["commands"], 1):
        if len(summary["commands"]) > 1:
            output.add_blank_line().text(f"Command {number}:")
        output.command(line)
    steps = [candidate for candidate in summary["steps"] if not excluded or candidate["command"] != excluded]
    add_steps(output, steps, task)
    for action in summary["actions"]:
        if (action["main"] or action["kind"] in {"reject", "stop_rebuild"}) and action["command"]:
            output.text(f"{action['label']}:").command(shorten_task_reference(action["command"], task))
    return add_aftermath(add_rollback_options(output, summary, task), summary, task, verbose=verbose)


def add_steps(
    output: OutputBuffer, steps: Sequence[api.NextStepDocument], task: api.TaskDocument | api.Status | None = None
) -> None:
    for number, step in enumerate(steps, 1):
        lead = f"{number}. " if len(steps) > 1 else ""
        commands = list(filter(None, (step["command"], *(candidate["command"] for candidate in step["actions"]))))
        output.text(step["title"] + ("" if step["text"] else ":" if commands else "."), lead=lead)
        if step["text"]:
            output.text(Remedy(step["text"], step["commands"]), indent=len(lead) or 2)
        for line in commands:
            output.command(shorten_task_reference(line, task), indent=len(lead) + 2)


def add_aftermath(
    output: OutputBuffer,
    summary: api.SummaryDocument,
    task: api.TaskDocument | api.Status | None = None,
    *,
    verbose: bool = False,
) -> OutputBuffer:
    """Add the summary of a whole upgrade: its changes, what is left, and the ways back, if `verbose` with commands."""
    for changes in summary["changes"]:
        output.add_blank_line().text(f"{changes['title']}:", style="bold")
        for line in changes["lines"]:
            output.text(line, indent=2, hanging_indent=4)
        if changes["note"]:
            output.text(changes["note"])
    if steps := summary["afterward"]:
        output.add_blank_line().text("Left to do:", style="bold")
        for step in steps:
            output.text(f"{step['title']}.", lead="- ")
            add_remedy(output, step["text"], step["commands"], indent=2)
    return _add_ways_back(output, summary, task, verbose=verbose)


def _add_ways_back(
    output: OutputBuffer, summary: api.SummaryDocument, task: api.TaskDocument | api.Status | None, *, verbose: bool
) -> OutputBuffer:
    ways_back = summary["ways_back"]
    if (latest := summary["last_resort"]) and not ways_back[1:]:
        add_remedy(output.add_blank_line(), f"{latest['title']}: {latest['text']}", latest["commands"], indent=0)
    elif ways_back:
        output.add_blank_line().text("Ways back, newest first:" if ways_back[1:] else "The way back:", style="bold")
        for way_back in reversed(ways_back):
            output.text(Remedy(way_back["text"], way_back["commands"]), lead="- ")
    for way_back in (way_back for way_back in reversed(ways_back) if way_back["steps"]):
        if way_back["steps_command"] and not verbose:
            output.text("Show the commands:").command(shorten_task_reference(way_back["steps_command"], task))
            break
        output.add_blank_line().text(f"The way back to {format_release(way_back['version'])}:", style="bold")
        add_steps(output, way_back["steps"])
    return output


def add_rollback_options(
    output: OutputBuffer, summary: api.SummaryDocument, task: api.TaskDocument | api.Status | None
) -> OutputBuffer:
    """Add the rollback and finalize commands, if the hosts still have rollback data."""
    for step in summary["way_back"]:
        output.add_blank_line().text(f"{step['title']}. {step['text']}")
        for action in step["actions"]:
            output.command(shorten_task_reference(action["command"], task))
    return output


def convert_facts_to_fields(facts: Iterable[api.FactDocument]) -> dict[str, object]:
    """Convert summary facts to a mapping from lowercase label to text."""
    return {fact["label"].lower(): ", ".join(filter(None, (fact["answer"], fact["why"]))) for fact in facts}


def format_cluster_release(cluster: api.ClusterDocument) -> str:
    """Return the cluster's engine and version, such as "OpenSearch 3.8.0"."""
    return format_release(f"{cluster['engine']}:{cluster['version']}")
