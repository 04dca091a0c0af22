"""The output of `shardlift status`. All sentences come from the server."""

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from rich.text import Text

from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console, print_notice
from shardlift.cli.display.summary import add_next_steps, add_summary, convert_facts_to_fields
from shardlift.cli.display.task_references import shorten_task_reference
from shardlift.errors import BusyError, ShardliftError
from shardlift.messages.quoting import command, to_printable
from shardlift.messages.remedy import advise

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

NODES_MAX = 20  # above this, similar nodes share a line
_MAX_SIMILAR_ROWS = 3
_COLUMNS = ("NODE", "ZONE", "ROLES", "VERSION", "HEAP", "DISK", "NOW")


def print_status_overview(status: api.AllStatus) -> None:
    """Print one line for each cluster in the status response."""
    output = OutputBuffer(make_stdout_console()).text(f"{status['sentence']}.", style="bold").add_blank_line()
    names = Counter(entry["name"] for entry in status["clusters"])
    rows = []
    for cluster in status["clusters"]:
        state = cluster["now"]["state"]
        is_degraded = state in {"ok", "upgradable"} and not cluster["needs_nothing"]  # such as a yellow cluster
        id_suffix = (
            f" (id {cluster['cluster_id']})" if names[cluster["name"]] > 1 else ""
        )  # same name in another project
        name = Text.assemble(
            output.get_status_symbol("warn" if is_degraded else state), " ", to_printable(cluster["name"])
        )
        rows.append((name, cluster["now"]["text"] + id_suffix))
    output.add_table(("", ""), rows)
    if status["others"]:
        output.text(f"{status['others']} (--all lists them)", lead=Text.assemble(output.get_status_symbol("ok"), " "))
    if not status["total"]:
        output.text("Add one. This does not change the cluster:").command("shardlift cluster adopt NAME URL")
    elif status["clusters"] and (first := status["clusters"][0])["now"]["state"] in {"trouble", "needs_operator"}:
        can_use_name = names[first["name"]] == 1 and not first["name"].startswith("-")
        output.add_blank_line().text("Show details:")
        output.command(command("shardlift status {}", first["name"] if can_use_name else first["cluster_id"]))
    output.print()


def print_cluster_status(status: api.Status, *, everything: bool) -> None:
    """Print a cluster's summary, facts, nodes and next steps."""
    output = (
        add_summary(OutputBuffer(make_stdout_console()), status["summary"])
        .add_blank_line()
        .add_fields(convert_facts_to_fields(status["facts"]), indent=2)
        .add_blank_line()
    )
    nodes = status["nodes"]
    groups = [[node] for node in nodes] if everything or len(nodes) <= NODES_MAX else _group_similar_nodes(nodes)
    show_zone = len({node["zone"] for node in nodes}) > 1
    output.add_table(
        _COLUMNS,
        [_build_node_row(output, group, show_zone=show_zone) for group in groups],
        drop=("ROLES", "ZONE"),
        indent=2,
    )
    if len(groups) < len(nodes):
        output.text("Use --all to list every node.", indent=2, style="dim")
    add_next_steps(output.add_blank_line(), status["summary"], status).print()


def warn_if_no_server(session: Session, task: api.TaskDocument | api.Status) -> None:
    """Print the command that continues the task if no server is running.

    A task keeps its RUNNING status after its terminal closes, even if no process is running it.
    """
    if not session.has_server():
        print_notice(
            format_watch_hint(
                session,
                shorten_task_reference(command("shardlift task watch {}", task["task_id"]), task),
                task["cluster_id"],
            )
        )


def explain_busy_cluster(session: Session, error: BusyError) -> None:
    """Update a BusyError to explain how to resume the cluster's task, if it was interrupted.

    No process is running an interrupted task, so the usual advice to wait would not help.
    """
    with suppress(ShardliftError):
        status = session.get_client().get("clusters", str(error.value), "status")
        if status["interrupted"]:
            sentence, (step, *_) = status["summary"]["sentence"], status["summary"]["steps"]
            error.message = f"{sentence[:1].lower()}{sentence[1:]}"
            error.remedy = advise("start a server, or run `{}`", shorten_task_reference(step["command"], status))


def _group_similar_nodes(nodes: Sequence[api.NodeLineDocument]) -> list[list[api.NodeLineDocument]]:
    """Group similar nodes into rows, with unusual nodes first. Small groups keep one row per node."""
    similar: dict[object, list[api.NodeLineDocument]] = {}
    for node in nodes:
        similar.setdefault((node["roles"], node["version"], node["now"]), []).append(node)
    groups = [
        part
        for group in similar.values()
        for part in ([[member] for member in group] if _should_list_individually(group) else [group])
    ]
    return sorted(groups, key=lambda group: (group[0]["state"] is None, len(group) > 1))


def _should_list_individually(group: Sequence[api.NodeLineDocument]) -> bool:
    return len(group) <= (_MAX_SIMILAR_ROWS if group[0]["state"] is None else NODES_MAX // 2)


def _build_node_row(
    output: OutputBuffer, group: Sequence[api.NodeLineDocument], *, show_zone: bool
) -> tuple[object, ...]:
    first = group[0]
    zones = sorted({node["zone"] for node in group})
    return (
        first["name"] if len(group) == 1 else f"{len(group)} nodes",
        "" if not show_zone else zones[0] if len(zones) == 1 else f"{len(zones)} zones",
        first["roles"],
        first["version"],
        _format_percent_range(node["heap_percent"] for node in group),
        _format_percent_range(node["disk_percent"] for node in group),
        Text(to_printable(first["now"]), output.get_status_symbol(first["state"]).style if first["state"] else ""),
    )


def _format_percent_range(values: Iterable[int | None]) -> str:
    known = [value for value in values if value is not None]
    return "" if not known else f"{known[0]:>2}%" if min(known) == max(known) else f"{min(known)}-{max(known)}%"
