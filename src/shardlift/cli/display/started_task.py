"""The output of a command that has started or changed a task, which it then shows or follows."""

from contextlib import suppress
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import make_stdout_console, print_notice
from shardlift.cli.display.summary import add_next_steps, convert_facts_to_fields
from shardlift.cli.display.task import add_task_summary, describe_task_policy
from shardlift.cli.display.task_references import shorten_task_reference
from shardlift.cli.display.watch_cluster import (
    follow_started_task,
)
from shardlift.errors import ShardliftError
from shardlift.messages.quoting import command
from shardlift.model import TaskStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def fetch_task_status(client: NativeApiClient, task: api.TaskDocument) -> api.Status | None:
    """Fetch the task's status, or return None if the request fails.

    Errors are suppressed because the command may already have changed the task, and must not appear to have failed.
    """
    with suppress(ShardliftError):
        return client.get("tasks", task["task_id"], "status")
    return None


def show_or_run_new_task(session: Session, task: api.TaskDocument, *, watch: bool, as_json: bool) -> int:
    return show_or_watch_task(session, task, watch=session.must_follow(watch=watch), as_json=as_json)


def show_or_watch_task(session: Session, task: api.TaskDocument, *, watch: bool, as_json: bool, first: str = "") -> int:
    """Report that the task has started, or watch it until it ends. Return the exit code.

    `first` is an opening sentence that names the action taken, such as "Resumed."
    """
    if watch:
        outcome = follow_started_task(session, task, can_prompt=not as_json, since=task["revision"])
    else:
        outcome = show_started_task(session, task, as_json=as_json, first=first, new=not first)
    return outcome.report(as_json=as_json)


def show_started_task(
    session: Session, task: api.TaskDocument, *, as_json: bool, first: str = "", new: bool = False, hint: bool = True
) -> CommandResult:
    """Print a task's current status and next steps. For a `new` task, also print its description and ID."""
    status = None if as_json and session.has_server() else fetch_task_status(session.get_client(), task)
    if as_json and status and status["interrupted"]:  # the response to a request does not know that nothing runs it
        task = task | {"interrupted": True, "summary": status["summary"]}
    if not as_json:
        if not first and status and status["summary"]["state"] == "trouble":
            first = "Accepted."  # the summary describes the problem and does not acknowledge the request
        output = add_task_summary(OutputBuffer(make_stdout_console()), task, status, first)
        if new:
            description = convert_facts_to_fields(status["facts"]).get("task") if status else None
            output.add_fields(
                {"task": description, "policy": describe_task_policy(task["policy"]), "id": task["task_id"]}, indent=2
            )
        if status and not (hint and status["interrupted"]):  # the hint shows the same command
            add_next_steps(output, status["summary"], status)
        output.print()
    if hint and task["status"] == TaskStatus.RUNNING:
        print_notice(
            format_watch_hint(
                session,
                shorten_task_reference(
                    command("shardlift task watch {}", task["task_id"]), task if as_json else status
                ),
                task["cluster_id"],
            )
        )
    return CommandResult(0, task)
