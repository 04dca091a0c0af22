"""The dry run of a plan, for the person at the terminal."""

from __future__ import annotations

import typer

from shardlift.cli.connection.client import Document
from shardlift.cli.display.output import print_fields, print_table, say
from shardlift.text.readable import size, some

_NAMED_MAX = 3
_ROWS_MAX = 12


def print_forecast(forecast: Document, plan: Document | None) -> None:
    """The first nodes of the plan with where their copies go, then the totals. `plan` None: something blocks it."""
    nodes = [node for batch in plan["batches"] for node in batch] if plan else []
    versions = {node["name"]: node["from_version"] for node in nodes}
    rows = [
        (one["batch"], one["name"], versions.get(one["name"]), one["copies"], size(one["size_bytes"]), _targets(one),
         _rest(one))
        for one in forecast["nodes"][:_ROWS_MAX]
    ]  # fmt: skip
    print_table(["BATCH", "NODE", "FROM", "COPIES", "SIZE", "TO", "BESIDES"], rows, empty="")
    if (more := len(forecast["nodes"]) - len(rows)) > 0:
        typer.echo(f"and {more} more; --json and --report have all nodes")
    print_fields(
        {
            "copies to move": forecast["copies"],
            "bytes to copy": size(forecast["size_bytes"]),
            "fullest disk": _fullest(forecast),
            "without a node at the end": forecast["waiting"],
        }
    )
    if empty := [node["name"] for node in nodes if node["fresh_data"] and not node["drained"]]:
        say(f"no copy leaves {some(empty)}: it returns empty, and its copies are rebuilt from others")
    first = next((node for node in nodes if node["spare_zone"]), None)
    if first is not None:
        say(
            f"while masters move, the temporary master {first['spare']} runs in {first['spare_zone']}:"
            " it joins first and leaves last"
        )
    if not forecast["ends"]:
        say("a node cannot be evacuated: see the findings of the rule drain_can_end")


def _fullest(forecast: Document) -> str | None:
    """Return the disk that becomes fullest at any time of the plan."""
    known = [one for one in forecast["peaks"] if one["total_bytes"]]
    shares = [(one["used_bytes"] / one["total_bytes"], one["node"], one["total_bytes"]) for one in known]
    if not shares:
        return None
    share, name, total_bytes = max(shares)
    return f"{share:.0%} of {size(total_bytes)} on {name}"


def _targets(node: Document) -> str:
    shown = [f"{one['node']} {one['copies']} ({size(one['size_bytes'])})" for one in node["targets"][:_NAMED_MAX]]
    more = len(node["targets"]) - len(shown) + node["other_targets"]
    return ", ".join(shown) + (f" and {more} more" if more else "")


def _rest(node: Document) -> str:
    """Return in words what happens to the copies that do not move."""
    said = (
        (node["held"], "cannot move, and are started nowhere else"),
        (node["kept"], "cannot move, but are started elsewhere"),
        (node["dropped"], "removed by the engine meanwhile"),
        (node["waiting"], "stay on its disk until it is back"),
        (node["alone"], "of these started nowhere else" if node["waiting"] else "started nowhere else"),
        (node["rebuilt"], "rebuilt once it is back"),
    )
    return ", ".join(f"{count} {words}" for count, words in said if count)
