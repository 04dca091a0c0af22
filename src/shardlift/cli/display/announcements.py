"""The warnings and finished stages of a request. Each is printed once, as soon as any response contains it."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeAlias

from shardlift.cli.connection.session import Session
from shardlift.cli.display.findings import add_findings
from shardlift.cli.display.key_input import open_key_reader
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stderr_console, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.screen import LiveDisplay, can_redraw, print_log_line
from shardlift.errors import RefusedError
from shardlift.messages.formatting import collapse_findings, merge_repeated_findings, pluralize
from shardlift.model.finding import Severity, Timing

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_HOLD_S = 60
_KEY_POLL_S = 0.1

FindingDocument = Mapping[str, Any]
_CheckOrStart: TypeAlias = (
    "api.UpgradeCheckAnswer | api.GroupCheckDocument | api.StartedTaskDocument | api.StartedPathDocument "
    "| api.StartedGroupDocument"
)


def select_new_warnings(session: Session, findings: Iterable[FindingDocument]) -> list[FindingDocument]:
    """Return the warnings that this command has not shown yet, and remember them as shown.

    The evidence is not compared, because it can change between two checks.
    """
    warnings = collapse_findings(finding for finding in findings if finding["severity"] == Severity.WARN)
    new = [warning for warning in warnings if _get_key(warning) not in session.shown_warnings]
    session.shown_warnings.update(map(_get_key, new))
    return new


def _get_key(finding: FindingDocument) -> tuple[str, str, str]:
    return finding["rule"], finding["subject"], finding["reason"]


def announce_warnings(session: Session, findings: Iterable[FindingDocument], cluster: str) -> list[FindingDocument]:
    """Print and return the new warnings of an upgrade."""
    more = "more " if session.shown_warnings else ""
    if new := select_new_warnings(session, findings):
        count = pluralize(len(merge_repeated_findings(new)), f"{more}warning")
        output = OutputBuffer(make_stderr_console()).text(f"{count}:", style="bold")
        add_findings(output, new, cluster=cluster, by_timing=True).print()
    return new


def announce_snapshot_warnings(session: Session, response: _CheckOrStart) -> bool:
    """Warn about clusters without a snapshot, and return whether there is one. Older servers omit these warnings."""
    warnings = response.get("snapshot_warnings", ())
    for warning in warnings:
        if warning not in session.shown_snapshot_warnings:
            session.shown_snapshot_warnings.add(warning)
            print_notice(warning, lead="warning: ")
    return bool(warnings)


def announce_stages(session: Session, stages: Iterable[str]) -> None:
    """Print one line for each newly finished stage."""
    for line in stages:
        if line not in session.shown_stages:
            session.shown_stages.add(line)
            if can_redraw():
                output = OutputBuffer(make_stderr_console())
                output.text(line, lead=output.get_status_symbol("ok") + " ").print()
            else:
                print_log_line(line)


def announce_task(session: Session, task: api.TaskDocument, cluster: str) -> None:
    """Print what remains to be said about a task that has just started. The next hop has its own stages."""
    announce_stages(session, task.get("stages", ()))
    session.shown_stages.clear()
    announce_warnings(session, task.get("findings", ()), cluster)


def can_hold(*, yes: bool, as_json: bool) -> bool:
    """Return whether an operator is at a terminal, and has not asked to go ahead."""
    return not (yes or as_json) and is_interactive() and sys.stdout.isatty() and can_redraw()


def hold_for_warnings(session: Session, check: _CheckOrStart, warnings: Iterable[FindingDocument]) -> None:
    """Give the operator time to act on the warnings of a check that are due first, or on a missing snapshot.

    Raises RefusedError if they cancel. An older server sends no timing, so nothing is due.
    """
    lacks_snapshot = announce_snapshot_warnings(session, check)
    if not lacks_snapshot and all(warning.get("timing") != Timing.BEFORE for warning in warnings):
        return
    end_s = time.monotonic() + _HOLD_S

    def draw(output: OutputBuffer) -> None:
        left_s = math.ceil(max(end_s - time.monotonic(), 0))
        output.text(f"The upgrade starts in {left_s} s. Press Enter to start now, or q to cancel.", style="bold")

    with open_key_reader(sys.stdin) as keys, LiveDisplay(draw):
        while time.monotonic() < end_s and (key := keys.poll_key()) not in {"\n", "\r"}:
            if key == "q":
                raise RefusedError(
                    "the upgrade was canceled, and nothing was changed", remedy="run it again when ready"
                )
            session.get_client().sleep(_KEY_POLL_S)


def announce_progress(session: Session, cluster: str, progress: api.ActivityList) -> None:
    """Print the stages and warnings of a request that has no response yet."""
    announce_stages(session, progress.get("stages", ()))
    announce_warnings(session, progress.get("findings", ()), cluster)
