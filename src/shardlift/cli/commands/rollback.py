"""Prompts and output of `shardlift task rollback` and `shardlift task finalize`."""

from typing import TYPE_CHECKING

import typer

from shardlift.cli.connection.session import Session
from shardlift.cli.display.activities import make_progress_post
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stderr_console, make_stdout_console, print_json, print_notice
from shardlift.cli.display.prompts import confirm_by_typing_name, is_interactive, require_terminal
from shardlift.errors import UsageError
from shardlift.messages.formatting import format_release, format_size, format_timestamp
from shardlift.messages.quoting import command

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def confirm_and_start_rollback(session: Session, ref: str, *, yes: bool, rehearse: bool) -> api.TaskDocument:
    """Show what a rollback would lose, prompt for confirmation, and return the new rollback task."""
    client = session.get_client()
    check = client.post("tasks", ref, "rollback", "checks")
    name = check["cluster_name"]
    rollback_data = check["kept"]
    if not yes:
        loss = (
            f"loses all writes since {format_timestamp(rollback_data['since'])}, "
            "including changes to users and passwords"
        )
        require_terminal(f"rolling back {name} {loss}", f"run `{command('shardlift task rollback {} --yes', ref)}`")
    output = OutputBuffer(make_stderr_console()).add_headline(
        "warn", f"All nodes of {name} will stop and roll back to {format_release(rollback_data['release'])}."
    )
    for line in check["losses"]:
        output.text(line, indent=2)
    output.print()
    if not yes:
        confirm_by_typing_name(name, f"Type {name} to roll back", "nothing was changed")
    post = make_progress_post(client, name)
    # Use the upgrade's ID, because `ref` may resolve to a different task by the time the user confirms.
    return post("tasks", rollback_data["task_id"], "rollback", body={"confirm": name, "rehearse": rehearse})


def finalize_upgrade(session: Session, ref: str, *, as_json: bool) -> None:
    """Delete an upgrade's rollback data and print the result. If that is the last way back, a terminal asks first."""
    client = session.get_client()
    if warning := client.post("tasks", ref, "finalize", "checks")["last_way_back"]:
        OutputBuffer(make_stderr_console()).add_headline("warn", warning).print()
        if is_interactive() and not as_json and not typer.confirm("Delete it?", default=False, err=True):
            raise UsageError("nothing was changed", remedy="finalize the upgrade once you trust the new version")
    result = client.post("tasks", ref, "finalize")
    if as_json:
        print_json(result)
        return
    name = result["cluster_name"]
    rollback_data = result["kept"]
    leftovers = result["left"]
    headline = (
        f"Finalized the upgrade of {name}. "
        f"A rollback to {format_release(rollback_data['release'])} is no longer possible."
    )
    output = OutputBuffer(make_stdout_console()).add_headline("warn" if leftovers else "ok", headline)
    if leftovers:
        output.text("These hosts have not deleted their rollback data yet:", indent=2)
    else:
        data = f" ({format_size(rollback_data['size_bytes'])})" if rollback_data["size_bytes"] else ""
        output.text(f"The rollback data{data} was deleted from its hosts.", indent=2)
    for line in leftovers:
        output.text(line, indent=4)
    output.print()
    if leftovers:
        print_notice(
            "the server will retry" if session.has_server() else "`shardlift serve` will retry when it is running"
        )
