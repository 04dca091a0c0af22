"""Follows a task or an upgrade path to its end, and does the work if no server does."""

from __future__ import annotations

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import HERE, Session, next_step
from shardlift.cli.display.interruption import what_is_left, working
from shardlift.cli.display.output import print_json, say
from shardlift.cli.display.progress import follow, task_view
from shardlift.model import TaskStatus, UpgradePathStatus
from shardlift.model.wait import FOR_PEOPLE
from shardlift.text.printed import command

INTERRUPTED = 130
_LOOK_S = 1.0


def watch_task(session: Session, task_id: str, *, as_json: bool) -> int:
    """Follow the task to its end, and run it if no server does.

    Returns 0 if the task succeeded, 1 if not, and 130 after Ctrl-C.
    """
    client, cluster_id = session.client(), None
    try:
        task = client.get("tasks", task_id)
        cluster_id = task["cluster_id"]
        if task["status"] == TaskStatus.RUNNING and not session.served():
            say(HERE)
        with working(session, cluster_id), task_view() as view:
            task = follow(client, task, view)
    except KeyboardInterrupt:
        again, end = command("shardlift task watch {}", task_id), command("shardlift task abort {} --watch", task_id)
        say(what_is_left(session, cluster_id, again, end))
        return INTERRUPTED
    if as_json:
        print_json(task)
    elif task["status"] == TaskStatus.FAILED and not task["aborting"]:
        again, end = (command("shardlift task {} {}", verb, task_id) for verb in ("retry", "abort"))
        say(f"remedy: fix the cause, then run `{again}`, or `{end}`")
    return 0 if task["status"] == TaskStatus.SUCCESS else 1


def watch_upgrade_path(session: Session, ref: str, *, as_json: bool) -> int:
    """Follow the tasks of an upgrade path to its end, and run them if no server does.

    Returns 0 if it succeeded, 130 after Ctrl-C, and else 1, also if the upgrade path waits for a person.
    """
    client = session.client()
    try:
        path = client.get("clusters", ref, "route")
        if path["status"] == UpgradePathStatus.RUNNING and not session.served():
            say(HERE)
        with working(session, path["cluster_id"], path=True):
            path = _follow_hops(client, path)
    except KeyboardInterrupt:
        follow_it = command("shardlift route watch {}", ref)
        say(what_is_left(session, ref, follow_it, f"{command('shardlift route abort {}', ref)}; {follow_it}"))
        return INTERRUPTED
    from shardlift.cli.commands.upgrade_paths import print_upgrade_path  # noqa: PLC0415 - that module imports this one

    print_upgrade_path(path, as_json=as_json)
    if path["status"] == UpgradePathStatus.RUNNING:
        say("the upgrade path waits for you: follow the remedy under `waits for`")
        say(next_step(session, command("shardlift route watch {}", ref)))
    return 0 if path["status"] == UpgradePathStatus.SUCCESS else 1


def _follow_hops(client: Client, path: Document) -> Document:
    """Show each hop's task. Return the path once it has ended or waits for a person."""
    shown, said = -1, ""
    # The task of an aborted path still runs to its next safe point. Each task is bounded in time.
    while any(one["status"] == UpgradePathStatus.RUNNING for one in (path, *path["hops"])):
        hop = path["hops"][path["hop"] - 1] if path["hop"] else None
        if hop is not None and path["hop"] != shown:
            shown = path["hop"]
            say(f"hop {path['hop']} of {path['hops_total']}: task {hop['task_id']}")
            with task_view() as view:
                follow(client, client.get("tasks", hop["task_id"]), view)
        elif path["waits"] is not None and path["waits"]["kind"] not in FOR_PEOPLE:
            if path["waiting_for"] != said:
                said = path["waiting_for"]
                say(said)
            client.sleep(_LOOK_S)
        elif path["waiting_for"] is not None and (hop is None or hop["status"] != TaskStatus.RUNNING):
            break
        else:
            client.sleep(_LOOK_S)
        path = client.get("clusters", path["cluster_id"], "route")
    return path
