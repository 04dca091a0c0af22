"""The `--if-needed` option of `shardlift upgrade`.

It skips clusters that already run the target version, and attaches to upgrades that are already in progress.
"""

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.session import Session, format_watch_hint
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult, report_breakages
from shardlift.cli.display.output import make_stdout_console, print_notice
from shardlift.cli.display.started_task import show_started_task
from shardlift.cli.display.upgrade_path import format_path_watch_command, print_upgrade_path
from shardlift.cli.display.watch import follow_task
from shardlift.cli.display.watch_cluster import follow_upgrade_path_in_group
from shardlift.errors import BusyError, RefusedError
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import read_remedy
from shardlift.model import TaskStatus
from shardlift.model.values.releases import normalize_release

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

Start = Callable[[Sequence[str]], CommandResult]
States = Sequence[tuple[str, "api.TargetStateDocument"]]  # each with the cluster as the operator named it
_PARTIAL_VERSION = re.compile(r"(?:[a-z]+:)?(?:latest|\d+(?:\.\d+)?)")


def upgrade_if_needed(
    session: Session, refs: Sequence[str], image: str, start: Start, *, watch: bool, as_json: bool
) -> CommandResult:
    """Upgrade only the clusters that still need it, by passing them to the `start` callback.

    Raises RefusedError before starting any upgrade if a cluster requires an operator's decision.
    """
    states = _fetch_upgrade_states(session.get_client(), refs, image)
    if _PARTIAL_VERSION.fullmatch(normalize_release(image)) and any(state["state"] == "reached" for _, state in states):
        print_notice(f"--to {image} covers only the releases that Shardlift knows; update it to find newer ones")
    try:
        return _attach_to_or_start_upgrade(session, states, start, watch=watch, as_json=as_json)
    except BusyError:  # a concurrent run of the same job may have started it
        latest = _fetch_upgrade_states(session.get_client(), refs, image)
        if latest == states:
            raise
        return _attach_to_or_start_upgrade(session, latest, start, watch=watch, as_json=as_json)


def _fetch_upgrade_states(client: NativeApiClient, refs: Sequence[str], image: str) -> States:
    states = [(ref, client.get("clusters", ref, "upgrade", to=image)) for ref in refs]
    for _, state in states:
        if state["state"] not in {"needed", "reached", "running"}:
            raise RefusedError(f"no upgrade was started: {state['reason']}", remedy=read_remedy(state))
    return states


def _attach_to_or_start_upgrade(
    session: Session, states: States, start: Start, *, watch: bool, as_json: bool
) -> CommandResult:
    running = [(ref, state) for ref, state in states if state["state"] == "running"]
    needed = [ref for ref, state in states if state["state"] == "needed"]
    if not running and not needed:
        if not as_json:
            _print_already_upgraded(states)
        code = report_breakages(session.get_client(), [ref for ref, _ in states])
        return CommandResult(code, {"changed": False, "status": TaskStatus.SUCCESS})
    if running and needed and not watch:
        raise BusyError(
            f"{running[0][1]['name']} is still being upgraded, and {format_names(needed)} must wait for that",
            remedy="add --watch, or repeat the command when that upgrade has succeeded",
        )
    for _, state in states:
        if state["state"] == "reached":
            print_notice(f"skipping {state['name']}, which already runs {format_release(state['target'])}")
    outcome = CommandResult(0)
    for ref, state in running if watch else running[:1]:
        print_notice(
            f"attaching to the running upgrade of {state['name']}, which keeps the options that it started with"
        )
        outcome = (
            _follow_running_upgrade(session, ref, state, as_json=as_json)
            if watch
            else _show_running_upgrade(session, ref, state, as_json=as_json)
        )
        if outcome.code or outcome.left_early:
            return outcome
    return start(needed) if needed else outcome


def _print_already_upgraded(states: States) -> None:
    output = OutputBuffer(make_stdout_console())
    for _, state in states:
        output.add_headline(
            "ok", f"All managed nodes of {state['name']} already run {format_release(state['target'])}."
        )
    output.text("Nothing was changed.", indent=2).print()


def _follow_running_upgrade(
    session: Session, ref: str, state: api.TargetStateDocument, *, as_json: bool
) -> CommandResult:
    if state["route_id"] is None and state["task_id"]:
        return follow_task(session, state["task_id"], can_prompt=not as_json)
    return follow_upgrade_path_in_group(session, ref, can_prompt=not as_json)


def _show_running_upgrade(
    session: Session, ref: str, state: api.TargetStateDocument, *, as_json: bool
) -> CommandResult:
    client = session.get_client()
    if state["route_id"] is None and state["task_id"]:
        return show_started_task(session, client.get("tasks", state["task_id"]), as_json=as_json)
    path = client.get("clusters", ref, "route")
    if not as_json:
        print_upgrade_path(client, path, as_json=False)
    print_notice(format_watch_hint(session, format_path_watch_command(path, ref), path["cluster_id"]))
    return CommandResult(0, path)
