"""The output of `upgrade --commands`."""

from __future__ import annotations

from shardlift.cli.connection.client import Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import print_json, stdout
from shardlift.text.printed import named


def print_runbook(found: Document, *, as_json: bool) -> None:
    """Print an upgrade's requests and commands under one heading per node, for a change request or manual use."""
    if as_json:
        print_json(found)
        return
    sheet, heading = Sheet(stdout()), None
    for action in found["actions"]:
        if action["node"] != heading:
            after = "Before the first node" if heading is None else "After the last node"
            sheet.blank().text(f"## {named(action['node']) if action['node'] else after}", style="bold").blank()
            heading = action["node"]
        where = named(action["where"]) if action["where"] == action["node"] else action["where"]
        if sheet.console.is_terminal and not action.get("in_words"):
            sheet.text(f"- {where}:").command(action["command"], indent=4)
        else:
            sheet.text(f"- {where}: {action['command']}", hang=2)
        if action["until"]:
            sheet.text(f"until {action['until']}", indent=2)
    sheet.print()
