"""Prompts and output of `shardlift task rollback` and `shardlift task finalize`."""

from __future__ import annotations

from shardlift.cli.connection.client import Document
from shardlift.cli.connection.session import Session
from shardlift.cli.display.activities import post_watched
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import print_json, say, stderr, stdout
from shardlift.cli.display.questions import require_name, require_terminal
from shardlift.text.printed import command
from shardlift.text.readable import moment, release_name, size


def begin_rollback(session: Session, ref: str, *, yes: bool, rehearse: bool) -> Document:
    """Show what a rollback would lose, prompt for confirmation, and return the new rollback task."""
    client = session.client()
    found = client.post("tasks", ref, "rollback", "checks")
    name, kept = found["cluster_name"], found["kept"]
    if not yes:
        loss = f"loses all writes since {moment(kept['since'])}, including changes to users and passwords"
        require_terminal(f"rolling back {name} {loss}", f"run `{command('shardlift task rollback {} --yes', ref)}`")
    sheet = Sheet(stderr()).headline(
        "warn", f"All nodes of {name} will stop and roll back to {release_name(kept['release'])}."
    )
    for line in found["losses"]:
        sheet.text(line, indent=2)
    sheet.print()
    if not yes:
        require_name(name, f"Type {name} to roll back", "nothing was changed")
    skip = {} if rehearse else {"rehearse": False}  # older servers reject this field
    # Use the upgrade's ID, because `ref` may resolve to a different task by the time the user confirms.
    return post_watched(client, name, "rollback", body={"confirm": name, **skip}, task=kept["task_id"])


def finalize_upgrade(session: Session, ref: str, *, as_json: bool) -> None:
    """Delete an upgrade's rollback data and print the result."""
    done = session.client().post("tasks", ref, "finalize")
    if as_json:
        print_json(done)
        return
    name, kept, left = done["cluster_name"], done["kept"], done["left"]
    said = f"Finalized the upgrade of {name}. A rollback to {release_name(kept['release'])} is no longer possible."
    sheet = Sheet(stdout()).headline("warn" if left else "ok", said)
    if left:
        sheet.text("These hosts have not deleted their rollback data yet:", indent=2)
    else:
        data = f" ({size(kept['size_bytes'])})" if kept["size_bytes"] else ""
        sheet.text(f"The rollback data{data} was deleted from its hosts.", indent=2)
    for line in left:
        sheet.text(line, indent=4)
    sheet.print()
    if left:
        say("the server will retry" if session.served() else "`shardlift serve` will retry when it is running")
