"""The steps of `shardlift restart` before its task runs: preview, hold and start."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

import typer

from shardlift.cli.connection.session import Session
from shardlift.cli.display.activities import make_progress_post
from shardlift.cli.display.announcements import announce_stages, announce_warnings
from shardlift.cli.display.check import render_check_report
from shardlift.cli.display.hold import hold_for_warnings
from shardlift.errors import BusyError, RefusedError

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def preview_restart_and_hold(session: Session, ref: str, body: Mapping[str, object]) -> None:
    """Show the warnings of a separate check, because a server starts the task as soon as its own check has passed.

    The check includes the rehearsal, whose failure can be a mere warning. A rehearsal takes a while, so it runs only
    if the other rules pass, and a restart that it blocks is refused here instead of being rehearsed again.
    """
    client = session.get_client()
    post = make_progress_post(client, ref, summarize=False)
    unrehearsed = {name: value for name, value in body.items() if name != "rehearse"}
    try:
        report = post("clusters", ref, "restart", "checks", body=unrehearsed)
        if report["plan"] is None:
            return
        if body["rehearse"]:
            report = post("clusters", ref, "restart", "checks", body=body)
    except RefusedError, BusyError:  # the request to start reports the same
        return
    if report["plan"] is None:
        render_check_report(report, client.get("clusters", ref, states=False)["name"], is_upgrade=False).print()
        raise typer.Exit(RefusedError.exit_code)
    hold_for_warnings(session, announce_warnings(session, report["findings"], ref, is_upgrade=False), noun="restart")


def start_restart(session: Session, ref: str, body: Mapping[str, object]) -> api.TaskDocument:
    """Start the task, and print each stage and warning as soon as the server reports it."""

    def announce(progress: api.ActivityList | api.TaskDocument) -> None:
        announce_stages(session, progress["stage_results"])
        announce_warnings(session, progress["findings"], ref, is_upgrade=False)

    post = make_progress_post(session.get_client(), ref, announce=announce)
    task = post("clusters", ref, "restart", body=body)
    announce(task)
    return task
