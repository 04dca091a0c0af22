"""The output of `upgrade --commands`."""

from typing import TYPE_CHECKING

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console, print_json
from shardlift.messages.quoting import quote_name
from shardlift.messages.scripts import is_script

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def print_runbook(runbook: api.RunbookAnswer, *, as_json: bool) -> None:
    """Print an upgrade's requests and commands under one heading per node, for a change request or manual use."""
    if as_json:
        print_json(runbook)
        return
    output = OutputBuffer(make_stdout_console())
    heading = None
    for action in runbook["actions"]:
        if action["node"] != heading:
            after = "Before the first node" if heading is None else "After the last node"
            output.add_blank_line().text(
                f"## {quote_name(action['node']) if action['node'] else after}", style="bold"
            ).add_blank_line()
            heading = action["node"]
        where = quote_name(action["where"]) if action["where"] == action["node"] else action["where"]
        if (output.console.is_terminal or is_script(action["command"])) and not action["in_words"]:
            output.text(f"- {where}:").command(action["command"], indent=4)
        else:
            output.text(f"- {where}: {action['command']}", hanging_indent=2)
        if action["until"]:
            output.text(f"until {action['until']}", indent=2)
    output.print()
