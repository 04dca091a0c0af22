"""What follows an abort: the rest of its task, the rejection of a canary, and the cleanup."""

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from shardlift.cli.connection.session import Session
from shardlift.cli.display.interruption import clean_up_after_abort
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.watch import follow_task
from shardlift.model import TaskStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def announce_canceled_upgrades(response: Mapping[str, Any]) -> None:
    if canceled := response.get("canceled"):
        print_notice(f"this also cancels the upgrade of {', '.join(canceled)}")


def follow_abort(session: Session, task: api.TaskDocument, *, watch: bool, as_json: bool) -> CommandResult | None:
    """Follow an aborted task to its end, and then the rejection of its canary. Return None if nothing is followed.

    The aborted task does not succeed, so only an unsuccessful rejection fails the command.
    """
    if task["status"] != TaskStatus.RUNNING and not task["rejected"] and not watch:
        clean_up_after_abort(session, task["cluster_id"])
        return None
    if not session.must_follow(watch=watch):
        return None
    outcome = follow_task(session, task["task_id"], can_prompt=not as_json)
    if outcome.left_early:
        return outcome
    client = session.get_client()
    if not outcome.document or not outcome.document["rejected"]:
        return replace(outcome, code=0)
    rejection = client.get("tasks", client.get("tasks", task["task_id"], summary=True)["undone_by"] or "")
    return replace(outcome, code=int(rejection["status"] != TaskStatus.SUCCESS))
