"""`upgrade --if-needed`, which skips clusters that already run the target and attaches to running upgrades."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from shardlift.cli.commands.tasks import show_started
from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session, next_step
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.outcome import Outcome
from shardlift.cli.display.output import say, stdout
from shardlift.cli.display.upgrade_path import print_upgrade_path
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_cluster import follow_in_turn
from shardlift.errors import BusyError, RefusedError
from shardlift.model import TaskStatus
from shardlift.text.printed import command
from shardlift.text.readable import release_name, some
from shardlift.text.remedy import read_remedy

Start = Callable[[Sequence[str]], Outcome]


def upgrade_if_needed(
    session: Session, refs: Sequence[str], image: str, start: Start, *, watch: bool, as_json: bool
) -> Outcome:
    """Run the remaining part of the upgrade, calling `start` for the clusters that still need it.

    Raises RefusedError before anything starts if a cluster requires an operator's decision.
    """
    states = _read_states(session.client(), refs, image)
    try:
        return _continue(session, states, start, watch=watch, as_json=as_json)
    except BusyError:  # a concurrent run of the same job may have started it
        again = _read_states(session.client(), refs, image)
        if again == states:
            raise
        return _continue(session, again, start, watch=watch, as_json=as_json)


def _read_states(client: Client, refs: Sequence[str], image: str) -> list[Document]:
    states = [client.get("clusters", ref, "upgrade", to=image) | {"ref": ref} for ref in refs]
    for one in states:
        if one["state"] not in {"needed", "reached", "running"}:
            raise RefusedError(f"no upgrade was started: {one['reason']}", remedy=read_remedy(one))
        if one["reason"]:
            say(one["reason"], lead="warning: ")
    return states


def _continue(session: Session, states: Sequence[Document], start: Start, *, watch: bool, as_json: bool) -> Outcome:
    running = [one for one in states if one["state"] == "running"]
    needed = [one["ref"] for one in states if one["state"] == "needed"]
    if not running and not needed:
        if not as_json:
            _print_unchanged(states)
        return Outcome(0, {"changed": False, "status": TaskStatus.SUCCESS})
    if running and needed and not watch:
        raise BusyError(
            f"{running[0]['name']} is still being upgraded, and {some(needed)} must wait for that",
            remedy="add --watch, or repeat the command when that upgrade has succeeded",
        )
    for one in states:
        if one["state"] == "reached":
            say(f"skipping {one['name']}, which already runs {release_name(one['target'])}")
    outcome = Outcome(0)
    for one in running if watch else running[:1]:
        say(f"attaching to the running upgrade of {one['name']}, which keeps the options that it started with")
        outcome = _follow(session, one, as_json=as_json) if watch else _show(session, one, as_json=as_json)
        if outcome.code or outcome.left_early:
            return outcome
    return start(needed) if needed else outcome


def _print_unchanged(states: Sequence[Document]) -> None:
    sheet = Sheet(stdout())
    for one in states:
        sheet.headline("ok", f"All managed nodes of {one['name']} already run {release_name(one['target'])}.")
    sheet.text("Nothing was changed.", indent=2).print()


def _follow(session: Session, state: Document, *, as_json: bool) -> Outcome:
    if state["route_id"] is None:
        return follow_task(session, state["task_id"], may_ask=not as_json)
    return follow_in_turn(session, state["ref"], may_ask=not as_json)


def _show(session: Session, state: Document, *, as_json: bool) -> Outcome:
    client = session.client()
    if state["route_id"] is None:
        return show_started(session, client.get("tasks", state["task_id"]), as_json=as_json)
    path = client.get("clusters", state["ref"], "route")
    if not as_json:
        print_upgrade_path(client, path, as_json=False)
    say(next_step(session, command("shardlift route watch {}", state["ref"])))
    return Outcome(0, path)
