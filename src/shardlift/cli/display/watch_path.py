"""The upgrade path watcher, which follows each hop and also runs the path if there is no server."""

import math
import time
from contextlib import nullcontext
from datetime import UTC, datetime
from typing import TYPE_CHECKING, cast

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.session import Session, describe_runner, format_watch_hint
from shardlift.cli.display.activities import HEARTBEAT_S
from shardlift.cli.display.announcements import announce_stages, announce_task
from shardlift.cli.display.interruption import report_interruption, run_with_graceful_shutdown
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult, report_breakages
from shardlift.cli.display.output import make_stderr_console, make_stdout_console, print_notice
from shardlift.cli.display.screen import (
    LiveDisplay,
    add_progress_bar,
    add_status_row,
    can_redraw,
    get_spinner_frame,
    print_log_line,
)
from shardlift.cli.display.summary import add_next_steps, get_summary_detail
from shardlift.cli.display.task_tracker import TaskTracker, get_wait_kind
from shardlift.cli.display.task_view import add_cluster_health
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch import (
    OperatorIsNeededError,
    add_or_log_headline,
    follow_task_and_recovery,
    print_task_result,
    report_operator_wait,
)
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration, format_timestamp, pluralize
from shardlift.messages.quoting import command
from shardlift.model import TaskStatus, UpgradePathStatus, WaitKind
from shardlift.model.wait import OPERATOR_WAITS, STAGES

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_MAX_POLLS = 600  # a hop's checks can take minutes
_POLL_INTERVAL_S = 1.0
_PATH_SUMMARY_S = 10.0


def follow_upgrade_path(
    session: Session, ref: str, *, can_prompt: bool, is_new: bool = False, last_hop: int | None = None
) -> CommandResult:
    """Follow an upgrade path until it ends. If there is no server, run its tasks in this process.

    The exit code is 0 on success, and 1 otherwise, including when the path is waiting for an operator. Set `is_new` if
    the path has just started. If `last_hop` is given, stop after that hop and report its result. It must be a hop that
    has not started yet.
    """
    client = session.get_client()
    watch_command, abort_command = (
        command("shardlift task watch {}", ref),
        command("shardlift task abort {} --watch", ref),
    )
    cluster_id = None
    try:
        path = client.get("clusters", ref, "route")
        cluster_id = path["cluster_id"]
        if path["hops_total"] > 1:
            watch_command = format_path_watch_command(path, ref)
        if (
            path["status"] == UpgradePathStatus.RUNNING
            and not session.has_server()
            and not session.has_shown_no_server_notice
        ):
            print_notice(describe_runner(session, path["cluster_id"]))
            session.has_shown_no_server_notice = True
        with run_with_graceful_shutdown(session, path["cluster_id"], path=True):
            path = _follow_upgrade_path_tasks(session, path, can_prompt=can_prompt, is_new=is_new, last_hop=last_hop)
        has_succeeded = last_hop is not None and path["hops"][last_hop - 1]["status"] == TaskStatus.SUCCESS
        if not has_succeeded:
            _print_upgrade_path_result(client, ref, path)
    except OperatorIsNeededError as waiting:
        return report_operator_wait(session, waiting.tracker, client.get("clusters", ref, "route"))
    except KeyboardInterrupt:
        return report_interruption(
            session, cluster_id, watch_command, abort_command, lambda: client.get("clusters", ref, "route")
        )
    has_failed = any(hop["status"] == TaskStatus.FAILED for hop in path["hops"])  # then the next command is a retry
    has_more = not has_succeeded or last_hop != path["hops_total"]
    if path["status"] == UpgradePathStatus.RUNNING and has_more and not (has_failed and session.has_server()):
        print_notice(
            ("its upgrade path has more hops; " if has_succeeded else "")
            + format_watch_hint(session, watch_command, path["cluster_id"])
        )
    is_done = has_succeeded or path["status"] == UpgradePathStatus.SUCCESS
    return CommandResult(report_breakages(client, [path["cluster_id"]]) if is_done else 1, path)


def print_upgrade_path_after_watch(client: NativeApiClient, outcome: CommandResult) -> None:
    """Print the upgrade path after watching it, unless the live view has already shown all hops."""
    if outcome.document and not outcome.left_early and not (can_redraw() and make_stdout_console().is_terminal):
        print_upgrade_path(client, cast("api.UpgradePathDocument", outcome.document), as_json=False)


def _follow_upgrade_path_tasks(
    session: Session, path: api.UpgradePathDocument, *, can_prompt: bool, is_new: bool, last_hop: int | None
) -> api.UpgradePathDocument:
    """Follow the task of each hop in turn, and return the updated upgrade path.

    Stop when the path ends or needs an operator, or when hop number `last_hop` has finished.
    """
    client = session.get_client()
    known = 0 if is_new else path["hop"] if last_hop is None else last_hop - 1
    is_past = known and known < path["hops_total"] and path["hops"][known - 1]["status"] == TaskStatus.SUCCESS
    shown = known if is_past else max(known - 1, 0)
    path = path if is_new else _request_new_check(client, path)
    while shown != last_hop:  # terminates, because every task has timeouts
        path = _wait_for_next_upgrade_task(session, path, shown)
        if path["hop"] <= shown:
            break
        shown += 1
        if shown == last_hop and shown < path["hops_total"]:
            session.stop_jobs()
        task_id = path["hops"][shown - 1]["task_id"]
        assert task_id is not None, "this hop has started"
        tracker = TaskTracker(client.get("tasks", task_id, summary=True))
        hop = f"hop {shown} of {path['hops_total']}" if path["hops_total"] > 1 else ""
        if shown > known:
            announce_task(session, tracker.task, tracker.summarized_task["cluster_name"] or "")
        last = follow_task_and_recovery(session, tracker, 0 if shown > known else None, can_prompt=can_prompt, hop=hop)
        print_task_result(last, hop, path_goes_on=shown < path["hops_total"])
        path = client.get("clusters", path["cluster_id"], "route")
    return path


def _is_next_hop_pending(session: Session, path: api.UpgradePathDocument, shown: int) -> bool:
    """Return whether the upgrade path is between two hops, and worth waiting for. A watch outlasts a pause."""
    kind = get_wait_kind(path)
    needs_operator = session.until_operator if kind == WaitKind.PAUSE else kind in OPERATOR_WAITS
    return path["status"] == UpgradePathStatus.RUNNING and path["hop"] <= shown and not needs_operator


def _request_new_check(client: NativeApiClient, path: api.UpgradePathDocument) -> api.UpgradePathDocument:
    """Request a new check of a blocked hop, since the operator may have fixed the cause."""
    if (next_check := _get_next_check_time(path)) is None or _is_recheck_due(path):
        return path
    try:
        client.post("tasks", path["route_id"], "retry")
        return client.get("clusters", path["cluster_id"], "route")
    except ShardliftError:  # a read-only key, or the path has just ended
        print_notice(f"showing the result of an earlier check; the next one is at {format_timestamp(next_check)}")
        return path


def _get_next_check_time(path: api.UpgradePathDocument) -> str | None:
    """Return when a blocked hop is checked again. None if no hop is blocked, or if a check has been requested."""
    wait = path["waits"]
    return wait["until"] if wait and wait["kind"] == WaitKind.HOP_BLOCKED else None


def _is_recheck_due(path: api.UpgradePathDocument) -> bool:
    """Return whether a blocked hop is due to be checked again, in which case its last result may be stale."""
    if (next_check := _get_next_check_time(path)) is None:
        return get_wait_kind(path) == WaitKind.HOP_BLOCKED
    return datetime.fromisoformat(next_check) <= datetime.now(UTC)


def _wait_for_recheck(client: NativeApiClient, path: api.UpgradePathDocument) -> api.UpgradePathDocument:
    print_notice("checking the upgrade again ...")
    for _ in range(_MAX_POLLS):
        client.sleep(_POLL_INTERVAL_S)
        if (now := client.get("clusters", path["cluster_id"], "route")) != path:
            return now
    return path


def _wait_for_next_upgrade_task(session: Session, path: api.UpgradePathDocument, shown: int) -> api.UpgradePathDocument:
    client = session.get_client()
    path = _wait_for_recheck(client, path) if _is_recheck_due(path) else path
    if not _is_next_hop_pending(session, path, shown):
        return path
    summarized: api.UpgradePathDocument | None = None
    last_reason = None
    summarized_s = -math.inf
    redraws = can_redraw()
    changed_s = logged_s = time.monotonic()
    with LiveDisplay(lambda output: _draw_upgrade_path(output, summarized, changed_s)) if redraws else nullcontext():
        while _is_next_hop_pending(session, path, shown):
            announce_stages(session, path["waits"]["evidence"].get(STAGES, ()) if path["waits"] else ())
            if changed := path["waiting_for"] != last_reason:
                last_reason, changed_s = path["waiting_for"], time.monotonic()
            if redraws and (changed or time.monotonic() > summarized_s + _PATH_SUMMARY_S):
                summarized, summarized_s = (
                    client.get("clusters", path["cluster_id"], "route", summary=True),
                    time.monotonic(),
                )
            elif changed and last_reason:
                print_log_line(f"waiting for {last_reason}")
                logged_s = changed_s
            elif not redraws and last_reason and _is_working(path) and time.monotonic() > logged_s + HEARTBEAT_S:
                logged_s = time.monotonic()
                print_log_line(f"still waiting for {last_reason}, for {format_duration(logged_s - changed_s)}")
            client.sleep(_POLL_INTERVAL_S)
            path = client.get("clusters", path["cluster_id"], "route")
    return path


def _is_working(path: api.UpgradePathDocument) -> bool:
    """Return whether a stage is in progress. The wait for a window or another cluster can take days."""
    wait = path["waits"]
    if wait is None:
        return False
    return wait["kind"] in {WaitKind.PREPARE, WaitKind.SNAPSHOT, WaitKind.OTHER}


def _draw_upgrade_path(output: OutputBuffer, path: api.UpgradePathDocument | None, since_s: float) -> None:
    if path is None:
        return
    if path["hops"][-1]["status"] == TaskStatus.SUCCESS:
        return  # the result has been printed, and the path is about to end
    if summary := path["summary"]:
        output.add_headline(summary["state"], summary["sentence"])
        if path["hops_total"] > 1:
            add_progress_bar(
                output, path["hop"] / path["hops_total"], f"{path['hop']} of {pluralize(path['hops_total'], 'hop')}"
            )
        if _is_working(path):
            took = format_duration(time.monotonic() - since_s)
            add_status_row(output.add_blank_line(), get_spinner_frame(output), "", summary["detail"], took)
        else:
            output.add_blank_line().text(get_summary_detail(summary), indent=2)
        add_cluster_health(output.add_blank_line(), path["live"])
    elif path["waiting_for"]:
        output.add_headline("waiting", f"The upgrade is waiting for {path['waiting_for']}")


def _print_upgrade_path_result(client: NativeApiClient, ref: str, path: api.UpgradePathDocument) -> None:
    output = OutputBuffer(make_stderr_console())
    hops = path["hops"]
    done = sum(hop["status"] == TaskStatus.SUCCESS for hop in hops)
    if path["status"] == UpgradePathStatus.SUCCESS:  # already reported by the last hop
        return
    if path["status"] != UpgradePathStatus.RUNNING and len(hops) == 1:
        if not path["hop"]:  # otherwise, its task has reported its end
            add_or_log_headline(output, "warn", f"The upgrade of {ref} was aborted before any node was changed.")
    elif path["status"] != UpgradePathStatus.RUNNING:
        add_or_log_headline(
            output, "warn", f"The upgrade path of {ref} ended after {done} of {pluralize(len(hops), 'hop')}."
        )
    elif done == path["hop"]:  # a failed hop has already printed its next steps
        if summary := client.get("clusters", path["cluster_id"], "route", summary=True)["summary"]:
            add_or_log_headline(output, summary["state"], f"{summary['sentence']}.")
            add_next_steps(output.text(get_summary_detail(summary), indent=2).add_blank_line(), summary, None)
        else:
            add_or_log_headline(output, "needs_operator", f"The upgrade is waiting for {path['waiting_for']}")
    output.print()
