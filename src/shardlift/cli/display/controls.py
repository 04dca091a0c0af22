"""The output of an accepted control. The service has chosen the work: a task, an upgrade path or a rebuild."""

from dataclasses import replace
from typing import TYPE_CHECKING

from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.abort import announce_canceled_upgrades, follow_abort
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import add_task_fields
from shardlift.cli.display.output import make_stdout_console, print_json, print_notice
from shardlift.cli.display.rebuilds import follow_rebuild, follow_stopped_rebuild
from shardlift.cli.display.started_task import show_or_watch_task, show_started_task
from shardlift.cli.display.summary import add_next_steps
from shardlift.cli.display.upgrade_path import print_upgrade_path
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_cluster import follow_current_task
from shardlift.messages.quoting import command
from shardlift.model import TaskStatus
from shardlift.summary.phase import Phase

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def show_or_watch_work(session: Session, work: api.Controlled, *, watch: bool, as_json: bool) -> int:
    """Show the work or follow it, and return the exit code."""
    if work["target"] == "task":
        if watch and work["approval_pending"]:
            print_notice(work["message"])
        return show_or_watch_task(session, work, watch=watch, as_json=as_json, first=work["message"])
    if not watch:
        show_controlled_work(session, work, as_json=as_json)
        return 0
    if work["target"] == "reindex":
        return follow_rebuild(session, work, as_json=as_json)
    return follow_current_task(session, work["cluster_name"], can_prompt=not as_json).report(as_json=as_json)


def show_controlled_work(session: Session, work: api.Controlled, *, as_json: bool, hint: bool = True) -> None:
    """Print what the control has changed, the state of the work, and with `hint` how to follow it."""
    if work["target"] == "task":
        show_started_task(session, work, as_json=as_json, first=work["message"], hint=hint).report(as_json=as_json)
        return
    if as_json:
        print_json(add_task_fields(work, None) if work["target"] == "route" else work)
    else:
        status = session.get_client().get("clusters", work["cluster_id"], "status")
        summary = status["summary"]
        output = OutputBuffer(make_stdout_console())
        output.add_headline(summary["state"], f"{work['message']} {summary['sentence']}.")
        add_next_steps(output, summary, status).print()
        hint &= not status["interrupted"]  # its next step is the same
    if hint and work["target"] == "route":
        follow = command("shardlift task watch {}", work["cluster_name"])
        print_notice(format_watch_hint(session, follow, work["cluster_id"]))


def follow_paused_approval(session: Session, task: api.ControlledTask, *, as_json: bool) -> int:
    """Follow a paused task until its pending approval has taken effect, so that an abort can follow."""
    print_notice(task["message"])
    session.until_operator = True
    outcome = follow_task(session, task["task_id"], can_prompt=False, since=task["revision"])
    if outcome.document is not None and outcome.document["approved"] and outcome.document["phase"] == Phase.PAUSED:
        outcome = replace(outcome, code=0, error=None)
    return outcome.report(as_json=as_json)


def follow_aborted_work(session: Session, work: api.Controlled, *, watch: bool, as_json: bool) -> int:
    """Show or follow what is left to do after an abort, and return the exit code."""
    announce_canceled_upgrades(work)
    if work["target"] == "reindex":
        return follow_stopped_rebuild(session, work, as_json=as_json)
    if work["target"] == "route":
        return _follow_aborted_path(session, work, watch=watch, as_json=as_json)
    if (outcome := follow_abort(session, work, watch=watch, as_json=as_json)) is not None:
        return outcome.report(as_json=as_json)
    show_controlled_work(session, work, as_json=as_json)
    return 0


def _follow_aborted_path(session: Session, path: api.ControlledPath, *, watch: bool, as_json: bool) -> int:
    client = session.get_client()
    if path["reindex"]:
        with session.run_cluster_tasks(path["cluster_id"]):  # without a server, nothing else would allow writes again
            print_notice("stopping any rebuild, and allowing writes again ...")
    for hop in path["hops"]:
        if hop["task_id"] and hop["status"] == TaskStatus.RUNNING:  # it has started just before the abort
            follow_abort(session, client.get("tasks", hop["task_id"]), watch=watch, as_json=as_json)
    if as_json:
        print_json(add_task_fields(path, None))
    else:
        print_upgrade_path(client, path, as_json=False)
    return 0
