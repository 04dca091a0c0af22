"""Ctrl-C or a closed terminal while a command runs a task itself. Neither leaves a node stopped."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session
from shardlift.cli.display.following import Followed
from shardlift.cli.display.hangup import Hangup
from shardlift.cli.display.output import say
from shardlift.cli.display.screen import Screen, can_redraw
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_view import TaskView
from shardlift.errors import ShardliftError
from shardlift.model import TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.wait import FOR_PEOPLE
from shardlift.summary.phase import Absence
from shardlift.text.readable import some

_UNATTENDED_POLL_S = 0.5


@contextmanager
def working(session: Session, cluster_id: str, *, path: bool = False) -> Iterator[None]:
    """Run the cluster's tasks while no server does. A second Ctrl-C ends this at once.

    If the terminal closes, the task continues until it ends or needs an operator. Then this raises KeyboardInterrupt.
    """
    with Hangup() as hangup, session.working(cluster_id, [JobKind.UPGRADE] if path else []):
        try:
            try:
                yield
            except KeyboardInterrupt:
                if not session.served() and not hangup.happened:
                    with suppress(ShardliftError):  # `what_is_left` names the nodes
                        _bring_back(session, cluster_id)
                raise
        except (KeyboardInterrupt, OSError, SystemExit) as error:
            if not hangup.explains(error):
                raise
            _continue_unattended(session, cluster_id)
        else:
            return
    raise KeyboardInterrupt


def _continue_unattended(session: Session, cluster_id: str) -> None:
    client = session.client()
    while not session.served() and any(map(_makes_progress, _newest(client, cluster_id))):
        client.sleep(_UNATTENDED_POLL_S)


def _makes_progress(task: Document) -> bool:
    return task["status"] == TaskStatus.RUNNING and not (task["waits"] and task["waits"]["kind"] in FOR_PEOPLE)


def what_is_left(session: Session, cluster_id: str | None, command: str, end: str) -> str:
    """Return what Ctrl-C did, and the next command: `command` follows the task, `end` ends it."""
    if session.served():
        return f"the server continues the task; run `{command}` to follow it again"
    down = "a node may be down, and "
    with suppress(ShardliftError, KeyboardInterrupt):
        if cluster_id is not None:
            names = [name for task in _newest(session.client(), cluster_id) for name in _may_be_down(task)]
            down = f"{some(names)} may be down, and " if names else "no node is left stopped, but "
    return (
        f"the task was interrupted: {down}the cluster settings are still changed. To continue, run `{command}`. To "
        f"abort and restore the settings, run `{end}`"
    )


def _bring_back(session: Session, cluster_id: str) -> None:
    """Follow the task until its nodes are in the cluster again, or until that needs a person."""
    client = session.client()
    while tasks := _newest(client, cluster_id):  # after a failure, the rollback may follow by itself
        task = tasks[0]
        if not (names := _away(task)):
            return
        say(f"Bringing {some(names)} back into the cluster first. Press Ctrl-C again to stop immediately")
        # No summary and no rest: the work goes on meanwhile, and must not reach the next node.
        followed = Followed(task)
        lines = None if can_redraw() else TaskLog(followed, verbose=session.verbose)
        with nullcontext() if lines else Screen(TaskView(followed).draw):
            while _away(followed.task):
                followed.wait(client, rest=False)
                if lines:
                    lines.show()


def _newest(client: Client, cluster_id: str) -> list[Document]:
    tasks: list[Document] = client.get("clusters", cluster_id, "tasks", limit=1)["tasks"]
    return tasks


def _away(task: Document) -> list[str]:
    """Return the nodes that the task has stopped, and will bring back without a person."""
    if not _makes_progress(task):
        return []
    if task.get("automatic"):
        return _of_failed_upgrade(task)
    return [name for name, why in task["away_nodes"].items() if why in {Absence.STOPPED, Absence.JOINING}]


def _of_failed_upgrade(back: Document) -> list[str]:
    """Its nodes are down before the rollback has touched them."""
    return [name for batch in back["batches"] for name in batch] if back["status"] != TaskStatus.SUCCESS else []


def _may_be_down(task: Document) -> list[str]:
    if task.get("automatic"):
        return _of_failed_upgrade(task)
    return [name for name, why in task["away_nodes"].items() if why != Absence.JOINING]
