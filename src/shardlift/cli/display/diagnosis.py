"""The output of `shardlift diagnose`: the verdict, the facts about each node, and the numbered steps."""

from typing import TYPE_CHECKING

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console
from shardlift.messages.formatting import format_names, format_release, pluralize

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_STATES = {
    "running": "cannot join its cluster",
    "restarting": "is in a restart loop",
    "failed": "has failed",
    "held": "was stopped by Shardlift",
    "unknown": "is in an unknown state",
}
_RECOVERY_HEADLINES = {
    "back": "Go back to {}.",
    "forward": "Go forward to {}.",
    "repair": "Stay on {}.",
    "snapshot": "Restore a snapshot.",
}


def print_diagnosis(diagnosis: api.DiagnosisDocument) -> None:
    output = OutputBuffer(make_stdout_console())
    running = [node for node in diagnosis["nodes"] if node["way_out"] == "none"]
    for node in diagnosis["nodes"]:
        if node not in running:
            _add_node(output, node)
    for node in running:
        release = node["installed"] if node["is_upper_bound"] else node["written_by"]
        output.add_headline("ok", f"{_format_name(node)} is running{f' {format_release(release)}' if release else ''}.")
    for note in diagnosis["notes"]:
        output.add_blank_line().add_headline("warn", note)
    output.add_blank_line()
    if diagnosis["steps"]:
        output.text("Nothing was changed. Run these steps in order, and stop if one fails.", style="bold")
    elif diagnosis["ok"]:
        output.text("No node is down. `shardlift check` examines the cluster itself.")
    for number, step in enumerate(diagnosis["steps"], 1):
        _add_step(output, number, step)
    output.print()


def _add_node(output: OutputBuffer, node: api.NodeDiagnosisDocument) -> None:
    state = _STATES.get(node["state"], f"is {node['state']}")
    restarts = f" ({pluralize(node['restarts'], 'restart')})" if node["restarts"] else ""
    recovery = _RECOVERY_HEADLINES.get(node["way_out"], "").format(
        format_release(node["target"]) if node["target"] else ""
    )
    mark = "trouble" if node["state"] in {"running", "restarting", "failed", "stopped"} else "unknown"
    if not recovery and node["state"] not in {"starting", "stopping", "held"}:  # these need no way out
        recovery = "The way out is unknown."
    output.add_headline(mark, f"{_format_name(node)} {state}{restarts}. {recovery}".rstrip())
    output.text(node["reason"], indent=2).add_blank_line()
    old = [f"{name} ({format_release(release)})" for name, release in node["old_indices"].items()]
    fields = {
        "cause": "; ".join(cause["description"] for cause in node["causes"]),
        "log": node["log_cause"],
        "installed": f"{format_release(node['installed'])} ({node['installed_as']})"
        if node["installed"]
        else "unknown",
        "data path": node["data_paths"],
        "written by": _format_data_release(node),
        "old indices": format_names(old),
        "opens with": _format_compatible_releases(node),
        "not examined": "; ".join(node["gaps"]),
    }
    output.add_fields(fields, indent=2).add_blank_line()


def _add_step(output: OutputBuffer, number: int, step: api.RecoveryStepDocument) -> None:
    where = f"On {step['host']}: " if step["host"] else ""
    label, style = ("", "") if step["commands"] else ("MANUAL STEP. ", "bold yellow")
    output.add_blank_line().text(f"{label}{where}{step['text']}.", lead=f"{number:2}. ", style=style)
    if step["warning"]:
        output.text(step["warning"], indent=4, lead="Warning: ", hanging_indent=4, style="yellow")
    for line in step["commands"]:
        output.command(line, indent=4)


def _format_name(node: api.NodeDiagnosisDocument) -> str:
    service = " on ".join(filter(None, (node["service"], node["host"])))
    name = node["node"]
    return f"{name} ({service})" if name and name != service else service


def _format_data_release(node: api.NodeDiagnosisDocument) -> str:
    if node["written_by"] is None:
        return "unknown"
    return format_release(node["written_by"]) + " or earlier" * bool(node["is_upper_bound"])


def _format_compatible_releases(node: api.NodeDiagnosisDocument) -> str:
    """List the compatible releases that matter for the recovery."""
    relevant = {node["written_by"], node["installed"], node["target"]}
    return ", ".join(format_release(release) for release in node["compatible"] if release in relevant) or "unknown"
