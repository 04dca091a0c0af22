"""The output of `shardlift status`. All sentences come from the server."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress

from rich.text import Text

from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import Session, next_step
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.naming import by_name
from shardlift.cli.display.output import say, stdout
from shardlift.cli.display.summary import add_next_steps, add_summary, fields_of
from shardlift.errors import BusyError, ShardliftError
from shardlift.text.printed import command, printable
from shardlift.text.remedy import advise

NODES_MAX = 20  # above this, similar nodes share a line
_ALIKE_MAX = 3
_COLUMNS = ("NODE", "ZONE", "ROLES", "VERSION", "HEAP", "DISK", "NOW")


def print_all(found: Document) -> None:
    """Print one line for each cluster in the status response."""
    sheet = Sheet(stdout()).text(f"{found['sentence']}.", style="bold").blank()
    names, rows = Counter(one["name"] for one in found["clusters"]), []
    for one in found["clusters"]:
        state = one["now"]["state"]
        odd = state in {"ok", "upgradable"} and not one["needs_nothing"]  # such as a yellow cluster
        twin = f" (id {one['cluster_id']})" if names[one["name"]] > 1 else ""  # same name in another project
        name = Text.assemble(sheet.mark("warn" if odd else state), " ", printable(one["name"]))
        rows.append((name, one["now"]["text"] + twin))
    sheet.table(("", ""), rows)
    if found["others"]:
        sheet.text(f"{found['others']} (--all lists them)", lead=Text.assemble(sheet.mark("ok"), " "))
    if not found["total"]:
        sheet.text("Add one. This does not change the cluster:").command("shardlift cluster adopt NAME URL")
    elif found["clusters"] and (first := found["clusters"][0])["now"]["state"] in {"trouble", "needs_operator"}:
        sure = names[first["name"]] == 1 and not first["name"].startswith("-")
        sheet.blank().text("Show details:")
        sheet.command(command("shardlift status {}", first["name"] if sure else first["cluster_id"]))
    sheet.print()


def print_cluster(found: Document, *, everything: bool) -> None:
    """Print a cluster's summary, facts, nodes and next steps."""
    sheet = add_summary(Sheet(stdout()), found["summary"]).blank().fields(fields_of(found["facts"]), indent=2).blank()
    nodes = found["nodes"]
    groups = [[node] for node in nodes] if everything or len(nodes) <= NODES_MAX else _grouped(nodes)
    zoned = len({node["zone"] for node in nodes}) > 1
    sheet.table(_COLUMNS, [_row(sheet, group, zoned=zoned) for group in groups], drop=("ROLES", "ZONE"), indent=2)
    if len(groups) < len(nodes):
        sheet.text("Use --all to list every node.", indent=2, style="dim")
    add_next_steps(sheet.blank(), found["summary"], found).print()


def say_who_works(session: Session, task: Document) -> None:
    """Print how to continue a task if no server is running, since it stays RUNNING after its terminal closes."""
    if not session.served():
        say(next_step(session, by_name(command("shardlift task watch {}", task["task_id"]), task)))


def explain_busy_cluster(session: Session, error: BusyError) -> None:
    """Rewrite a BusyError if no process is running the cluster's task, because waiting would not help."""
    with suppress(ShardliftError):
        status = session.client().get("clusters", str(error.value), "status")
        if status.get("interrupted"):
            sentence, (step, *_) = status["summary"]["sentence"], status["summary"]["steps"]
            error.message = f"{sentence[:1].lower()}{sentence[1:]}"
            error.remedy = advise("start a server, or continue it with `{}`", by_name(step["command"], status))


def _grouped(nodes: Sequence[Document]) -> list[list[Document]]:
    """Group similar nodes into rows, with unusual nodes first. Small groups keep one row per node."""
    alike: dict[object, list[Document]] = {}
    for node in nodes:
        alike.setdefault((node["roles"], node["version"], node["now"]), []).append(node)
    groups = [part for group in alike.values() for part in ([[one] for one in group] if _named(group) else [group])]
    return sorted(groups, key=lambda group: (group[0]["state"] is None, len(group) > 1))


def _named(group: Sequence[Document]) -> bool:
    return len(group) <= (_ALIKE_MAX if group[0]["state"] is None else NODES_MAX // 2)


def _row(sheet: Sheet, group: Sequence[Document], *, zoned: bool) -> tuple[object, ...]:
    first, zones = group[0], sorted({node["zone"] for node in group})
    return (
        first["name"] if len(group) == 1 else f"{len(group)} nodes",
        "" if not zoned else zones[0] if len(zones) == 1 else f"{len(zones)} zones",
        first["roles"],
        first["version"],
        _percent(node["heap_percent"] for node in group),
        _percent(node["disk_percent"] for node in group),
        Text(printable(first["now"]), sheet.mark(first["state"]).style if first["state"] else ""),
    )


def _percent(values: Iterable[int | None]) -> str:
    known = [one for one in values if one is not None]
    return "" if not known else f"{known[0]:>2}%" if min(known) == max(known) else f"{min(known)}-{max(known)}%"
