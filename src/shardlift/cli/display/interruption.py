"""Handling of Ctrl-C, SIGTERM, timeouts and hangups while a command runs a task, so that no node is left stopped."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import Session
from shardlift.cli.display.following import Followed
from shardlift.cli.display.hangup import Hangup
from shardlift.cli.display.outcome import Outcome
from shardlift.cli.display.output import INTERRUPTED, say
from shardlift.cli.display.screen import Screen, can_redraw
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_view import TaskView
from shardlift.errors import ShardliftError
from shardlift.model import SubStep, TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.wait import FOR_PEOPLE
from shardlift.summary.phase import Absence
from shardlift.text.readable import some
from shardlift.text.remedy import advise

_UNATTENDED_POLL_S = 0.5


@contextmanager
def working(session: Session, cluster_id: str, *, path: bool = False) -> Iterator[None]:
    """Run the cluster's tasks unless a server does, and wait for stopped nodes to rejoin if interrupted.

    A second Ctrl-C exits immediately. If the terminal closes, the task continues until it ends or needs an operator. In
    each case, KeyboardInterrupt is raised afterward.
    """
    with Hangup() as hangup:
        try:
            with session.working(cluster_id, [JobKind.UPGRADE] if path else []):
                try:
                    with _surviving_hangup(session, cluster_id, hangup):
                        yield
                except KeyboardInterrupt:
                    _wind_down(session, cluster_id, hangup)
                else:
                    return
        except KeyboardInterrupt:
            if session.is_stopping:  # second Ctrl-C; the first can also arrive while the runner starts or finishes
                raise
        # The runner may stop another node between the last poll and its own shutdown, so check the final journal.
        while not session.served() and _has_away_nodes(session.client(), cluster_id):
            with session.working(cluster_id):
                _wind_down(session, cluster_id, hangup)
    raise KeyboardInterrupt


def _wind_down(session: Session, cluster_id: str, hangup: Hangup) -> None:
    session.is_stopping = True
    session.deadline.cancel()
    _bring_back(session, cluster_id, hangup)
    session.stop_work()


@contextmanager
def _surviving_hangup(session: Session, cluster_id: str, hangup: Hangup) -> Iterator[None]:
    try:
        yield
    except (KeyboardInterrupt, OSError, SystemExit) as error:
        if not hangup.explains(error):
            raise
        if not (session.is_terminated or session.deadline.has_expired):
            _continue_unattended(session, cluster_id)
        raise KeyboardInterrupt from None


def _continue_unattended(session: Session, cluster_id: str) -> None:
    client = session.client()
    while not session.served() and any(map(_makes_progress, _newest(client, cluster_id))):
        client.sleep(_UNATTENDED_POLL_S)


def _makes_progress(task: Document) -> bool:
    return task["status"] == TaskStatus.RUNNING and not (task["waits"] and task["waits"]["kind"] in FOR_PEOPLE)


def report_interruption(
    session: Session, cluster_id: str | None, again: str, end: str, read: Callable[[], Document]
) -> Outcome:
    """Report the state of an interrupted task, with the commands to continue and abort it.

    `read` returns the document for --json, which is printed only after a timeout.
    """
    if not session.deadline.has_expired:
        say(_describe_rest(session, cluster_id, again, end))
        return Outcome(INTERRUPTED, left_early=True)
    error = session.deadline.make_error()
    say(f"{error.message}; " + _describe_rest(session, cluster_id, again, end))
    document: Document = {}
    with suppress(ShardliftError):
        document = read()
    return Outcome(error.exit_code, document, left_early=True, error=error.as_dict())


def _describe_rest(session: Session, cluster_id: str | None, again: str, end: str) -> str:
    if session.served():
        return advise("the server continues the task; run `{}` to follow it again", again)
    down = "a node may be down, and "
    with suppress(ShardliftError, KeyboardInterrupt):
        if cluster_id is not None:
            tasks = _newest(session.client(), cluster_id)
            names = [name for task in tasks for name in _may_be_down(task)]
            if not any(task["status"] == TaskStatus.RUNNING for task in tasks):
                left = f", and {some(names)} may be down" if names else ""
                return advise("no task is running{}. For the result, or to continue, run `{}`", left, again)
            down = f"{some(names)} may be down, and " if names else "no node is left stopped, but "
    return advise(
        "the task was interrupted: {}the cluster settings are still changed. To continue, run `{}`. To abort and "
        "restore the settings, run `{}`",
        down,
        again,
        end,
    )


def _bring_back(session: Session, cluster_id: str, hangup: Hangup) -> None:
    """Follow the task until its nodes have rejoined or it needs an operator, even if the terminal closes."""
    had_closed = hangup.happened
    try:
        with suppress(ShardliftError):  # a display error must not leave the node stopped
            _follow_until_rejoined(session, cluster_id)
        while not session.served() and _has_away_nodes(session.client(), cluster_id):
            session.client().sleep(_UNATTENDED_POLL_S)
    except (KeyboardInterrupt, OSError, SystemExit) as error:
        if had_closed or not hangup.explains(error):
            raise
        _bring_back(session, cluster_id, hangup)


def _follow_until_rejoined(session: Session, cluster_id: str) -> None:
    client = session.client()
    # After a failure, the rollback may follow automatically.
    while not session.served() and (tasks := _newest(client, cluster_id)):
        if not (names := _away(client, tasks[0])):
            return
        again = "" if session.is_terminated or session.deadline.has_expired else " again"
        say(f"Bringing {some(names)} back into the cluster first. Press Ctrl-C{again} to stop immediately")
        # Skip summaries and throttling: the task keeps running, and must not reach the next node.
        followed = Followed(tasks[0])
        lines = None if can_redraw() else TaskLog(followed, verbose=session.verbose)
        with nullcontext() if lines else Screen(TaskView(followed).draw):
            while _away(client, followed.whole()):
                followed.wait(client, rest=False)
                if lines:
                    lines.show()


def _has_away_nodes(client: Client, cluster_id: str) -> bool:
    with suppress(ShardliftError):
        return any(_away(client, task) for task in _newest(client, cluster_id))
    return False


def _newest(client: Client, cluster_id: str) -> list[Document]:
    tasks: list[Document] = client.get("clusters", cluster_id, "tasks", limit=1)["tasks"]
    return tasks


def _away(client: Client, task: Document) -> list[str]:
    """Return the nodes that the task has stopped and will restart without an operator."""
    if not _makes_progress(task):
        return []
    if task.get("automatic"):
        return _of_failed_upgrade(task)
    stopped = [name for name, why in task["away_nodes"].items() if why in {Absence.STOPPED, Absence.JOINING}]
    return stopped or _list_stopped_earlier(client, task)


def _list_stopped_earlier(client: Client, task: Document) -> list[str]:
    """Return the nodes that a killed process stopped, which the retried shutdown has not recorded yet."""
    repeated = {row["node"] for row in task["steps"] if row["order"] == SubStep.NODE_SHUTDOWN and row["attempts"] > 1}
    due = {name for name, why in task["away_nodes"].items() if why == Absence.DUE} & repeated
    nodes = client.get("tasks", task["task_id"], "status")["nodes"] if due else ()
    return [node["name"] for node in nodes if node["name"] in due and node["version"] is None]


def _of_failed_upgrade(back: Document) -> list[str]:
    """Return all nodes of an unfinished automatic rollback, since the failed upgrade has already stopped them."""
    return [name for batch in back["batches"] for name in batch] if back["status"] != TaskStatus.SUCCESS else []


def _may_be_down(task: Document) -> list[str]:
    if task.get("automatic"):
        return _of_failed_upgrade(task)
    return [name for name, why in task["away_nodes"].items() if why != Absence.JOINING]
