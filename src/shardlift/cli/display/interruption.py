"""Handling of Ctrl-C, SIGTERM, timeouts and hangups while a command runs a task, so that no node is left stopped."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.lookups import find_unfinished_path
from shardlift.cli.connection.session import Session
from shardlift.cli.display.hangup import HangupHandler
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import print_notice
from shardlift.cli.display.screen import LiveDisplay, can_redraw
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_tracker import TaskTracker
from shardlift.cli.display.task_view import TaskView
from shardlift.cli.display.termination import InterruptedCommandError
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import SubStep, TaskStatus
from shardlift.model.job import JobKind
from shardlift.model.wait import OPERATOR_WAITS
from shardlift.summary.phase import Absence, Phase

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_UNATTENDED_POLL_S = 0.5


@contextmanager
def run_with_graceful_shutdown(session: Session, cluster_id: str, *, path: bool = False) -> Iterator[None]:
    """Run the cluster's tasks in this process if there is no server, and handle interruptions safely.

    The first Ctrl-C waits for stopped nodes to rejoin the cluster, and a second Ctrl-C exits immediately. If the
    terminal closes, the task continues until it ends or needs an operator. In each case, KeyboardInterrupt is raised
    afterward.
    """
    session.is_watching = True
    with HangupHandler() as hangup:
        try:
            with session.run_cluster_tasks(cluster_id, [JobKind.UPGRADE] if path else []):
                try:
                    with _continue_after_hangup(session, cluster_id, hangup):
                        yield
                except KeyboardInterrupt:
                    _shut_down_gracefully(session, cluster_id, hangup)
                else:
                    return
        except KeyboardInterrupt:
            if session.is_stopping:  # second Ctrl-C; the first can also arrive while the runner starts or finishes
                raise
        # The runner may stop another node between the last poll and its own shutdown, so check the final journal.
        while not session.has_server() and _has_stopped_nodes(session.get_client(), cluster_id):
            with session.run_cluster_tasks(cluster_id):
                _shut_down_gracefully(session, cluster_id, hangup)
    raise KeyboardInterrupt


def clean_up_after_abort(session: Session, cluster_id: str) -> None:
    """Remove what an aborted task has left in the cluster and on its hosts, unless a server does that.

    Does nothing while a task is running, because the runner would also continue it. The cleanup then follows its end.
    """
    if session.has_server():
        return
    if all(task["status"] != TaskStatus.RUNNING for task in _fetch_latest_task(session.get_client(), cluster_id)):
        with run_with_graceful_shutdown(session, cluster_id):
            print_notice("cleaning up after the task ...")


def _shut_down_gracefully(session: Session, cluster_id: str, hangup: HangupHandler) -> None:
    session.is_stopping = True
    session.deadline.cancel()
    _wait_for_stopped_nodes(session, cluster_id, hangup)
    session.stop_runner()


@contextmanager
def _continue_after_hangup(session: Session, cluster_id: str, hangup: HangupHandler) -> Iterator[None]:
    try:
        yield
    except (KeyboardInterrupt, OSError, SystemExit) as error:
        if not hangup.detect_hangup(error):
            raise
        if not (session.is_terminated or session.deadline.has_expired):
            _continue_unattended(session, cluster_id)
        raise KeyboardInterrupt from None


def _continue_unattended(session: Session, cluster_id: str) -> None:
    client = session.get_client()
    while not session.has_server() and any(map(_can_progress_unattended, _fetch_latest_task(client, cluster_id))):
        client.sleep(_UNATTENDED_POLL_S)


def _can_progress_unattended(task: api.TaskDocument) -> bool:
    return task["status"] == TaskStatus.RUNNING and not (task["waits"] and task["waits"]["kind"] in OPERATOR_WAITS)


def report_interruption(
    session: Session,
    cluster_id: str | None,
    watch_command: str,
    abort_command: str,
    read: Callable[[], Mapping[str, Any]],
) -> CommandResult:
    """Report the state of an interrupted task, with the commands to continue and abort it.

    `read` returns the document for --json.
    """
    state = _describe_interrupted_state(session, cluster_id, watch_command, abort_command)
    is_timeout = session.deadline.has_expired
    error = session.deadline.make_error() if is_timeout else InterruptedCommandError("the command was interrupted")
    print_notice(f"{error.message}; " + state if is_timeout else state)
    document: Mapping[str, Any] = {}
    with suppress(ShardliftError, KeyboardInterrupt):
        document = read()
    session.has_reported_interruption = True
    return CommandResult(error.exit_code, document, left_early=True, error=error.as_dict())


def _describe_interrupted_state(
    session: Session, cluster_id: str | None, watch_command: str, abort_command: str
) -> str:
    if session.has_server():
        return advise("the server continues the task; run `{}` to follow it again", watch_command)
    down = "a node may be down, and "
    with suppress(ShardliftError, KeyboardInterrupt):
        if cluster_id is not None:
            tasks = _fetch_latest_task(session.get_client(), cluster_id)
            names = [name for task in tasks for name in _list_possibly_down_nodes(task)]
            if not any(task["status"] == TaskStatus.RUNNING for task in tasks):
                if (path := find_unfinished_path(session.get_client(), cluster_id)) and not path["hop"]:
                    return advise(
                        "the upgrade is pending, and no node was changed{}. To continue, run `{}`. To abort, run `{}`",
                        ", but an index may be read-only" if path["reindex"] else "",
                        watch_command,
                        abort_command,
                    )
                down_note = f", and {format_names(names)} may be down" if names else ""
                return advise(
                    "no task is running{}. For the result, or to continue, run `{}`", down_note, watch_command
                )
            if all(map(_is_before_first_node, tasks)):
                return advise(
                    "the task was interrupted before it changed any node. To continue, run `{}`. To abort, run `{}`",
                    watch_command,
                    abort_command,
                )
            down = f"{format_names(names)} may be down, and " if names else "no node is left stopped, but "
    return advise(
        "the task was interrupted: {}the cluster settings are still changed. To continue, run `{}`. To abort and "
        "restore the settings, run `{}`",
        down,
        watch_command,
        abort_command,
    )


def _is_before_first_node(task: api.ListedTask) -> bool:
    return task["phase"] in {Phase.PREPARES, Phase.SNAPSHOT} and not any(row["begin"] for row in task["steps"])


def _wait_for_stopped_nodes(session: Session, cluster_id: str, hangup: HangupHandler) -> None:
    """Follow the task until its nodes have rejoined or it needs an operator, even if the terminal closes."""
    had_closed = hangup.has_hung_up
    try:
        with suppress(ShardliftError):  # a display error must not leave the node stopped
            _follow_task_until_nodes_rejoin(session, cluster_id)
        while not session.has_server() and _has_stopped_nodes(session.get_client(), cluster_id):
            session.get_client().sleep(_UNATTENDED_POLL_S)
    except (KeyboardInterrupt, OSError, SystemExit) as error:
        if had_closed or not hangup.detect_hangup(error):
            raise
        _wait_for_stopped_nodes(session, cluster_id, hangup)


def _follow_task_until_nodes_rejoin(session: Session, cluster_id: str) -> None:
    client = session.get_client()
    # After a failure, the rollback may follow automatically.
    while not session.has_server() and (tasks := _fetch_latest_task(client, cluster_id)):
        if not (names := _list_stopped_nodes(client, tasks[0])):
            return
        again = "" if session.is_terminated or session.deadline.has_expired else " again"
        print_notice(
            f"Bringing {format_names(names)} back into the cluster first. Press Ctrl-C{again} to stop immediately"
        )
        # Skip summaries and throttling: the task keeps running, and must not reach the next node.
        tracker = TaskTracker(tasks[0])
        lines = None if can_redraw() else TaskLog(tracker, verbose=session.verbose)
        with nullcontext() if lines else LiveDisplay(TaskView(tracker).draw):
            while _list_stopped_nodes(client, tracker.get_full_task()):
                tracker.wait_for_change(client, rest=False)
                if lines:
                    lines.print_new_events()


def _has_stopped_nodes(client: NativeApiClient, cluster_id: str) -> bool:
    with suppress(ShardliftError):
        return any(_list_stopped_nodes(client, task) for task in _fetch_latest_task(client, cluster_id))
    return False


def _fetch_latest_task(client: NativeApiClient, cluster_id: str) -> list[api.ListedTask]:
    tasks: list[api.ListedTask] = client.get("clusters", cluster_id, "tasks", limit=1)["tasks"]
    return tasks


def _list_stopped_nodes(client: NativeApiClient, task: api.TaskDocument) -> list[str]:
    """Return the nodes that the task has stopped and will restart automatically."""
    if not _can_progress_unattended(task):
        return []
    if task["automatic"]:
        return _list_nodes_awaiting_rollback(task)
    stopped = [name for name, absence in task["away_nodes"].items() if absence in {Absence.STOPPED, Absence.JOINING}]
    return stopped or _list_previously_stopped_nodes(client, task)


def _list_previously_stopped_nodes(client: NativeApiClient, task: api.TaskDocument) -> list[str]:
    """Return the nodes that are down although the task has not recorded them as stopped.

    This happens if a Shardlift process was killed after stopping a node, and the shutdown sub-step is being retried.
    """
    repeated = {row["node"] for row in task["steps"] if row["order"] == SubStep.NODE_SHUTDOWN and row["attempts"] > 1}
    due = {name for name, absence in task["away_nodes"].items() if absence == Absence.DUE} & repeated
    nodes = client.get("tasks", task["task_id"], "status")["nodes"] if due else ()
    return [node["name"] for node in nodes if node["name"] in due and node["version"] is None]


def _list_nodes_awaiting_rollback(rollback: api.TaskDocument) -> list[str]:
    """Return the nodes that are waiting for an automatic rollback to restart them.

    The failed upgrade stopped every node, so all nodes are returned until the rollback has succeeded.
    """
    return [name for batch in rollback["batches"] for name in batch] if rollback["status"] != TaskStatus.SUCCESS else []


def _list_possibly_down_nodes(task: api.TaskDocument) -> list[str]:
    if task["automatic"]:
        return _list_nodes_awaiting_rollback(task)
    return [name for name, absence in task["away_nodes"].items() if absence != Absence.JOINING]
