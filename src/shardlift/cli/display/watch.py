"""The task watcher, which follows a task until it ends and also runs it if there is no server."""

import math
import sys
import time
from collections.abc import Mapping
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.lookups import find_upgrade_path
from shardlift.cli.connection.session import Session, describe_runner, format_watch_hint
from shardlift.cli.display.announcements import announce_notices, announce_stages
from shardlift.cli.display.interruption import report_interruption, run_with_graceful_shutdown
from shardlift.cli.display.key_input import KeyReader, open_key_reader
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.outcome import CommandResult
from shardlift.cli.display.output import make_stderr_console, print_notice
from shardlift.cli.display.prompts import is_interactive
from shardlift.cli.display.screen import LiveDisplay, can_redraw, print_log_line
from shardlift.cli.display.snapshots import start_snapshot
from shardlift.cli.display.summary import add_aftermath, add_next_steps, add_rollback_options, add_summary
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_references import shorten_task_reference
from shardlift.cli.display.task_tracker import WAIT_S, TaskTracker
from shardlift.cli.display.task_view import SNAPSHOT_KEY, TaskView, add_result_details, describe_task_result
from shardlift.errors import ShardliftError
from shardlift.messages.quoting import command
from shardlift.model import TaskKind, TaskStatus, WaitAction, WaitKind
from shardlift.model.stages import SNAPSHOT_STAGE
from shardlift.model.wait import REPOSITORY_FAILURE, CanaryProblem

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_KEY_POLL_S = 0.1
_TASK_POLL_S = 2.0


class OperatorIsNeededError(Exception):
    """Raised to stop watching at a wait for the operator, with `--until approval` or without `--watch`.

    A normal return would block: `run_with_graceful_shutdown` would wait for the runner, which is waiting for the
    operator. An exception skips that wait.
    """

    def __init__(self, tracker: TaskTracker) -> None:
        super().__init__()
        self.tracker = tracker


def follow_task(
    session: Session, ref: str, *, can_prompt: bool, since: int | None = None, undoing: bool = False
) -> CommandResult:
    """Follow a task until it ends. If there is no server, run the task in this process.

    The exit code is 0 on success, otherwise 1. `since` is the last task revision that the operator has seen. Set
    `undoing` if the operator asked to undo the task. The result of the recovery task is then reported instead.
    """
    client = session.get_client()
    cluster_id = None
    tracker = None
    task_id = ref
    try:
        task = client.get("tasks", ref)
        cluster_id, task_id = task["cluster_id"], task["task_id"]
        if task["status"] == TaskStatus.RUNNING and not session.has_server():
            print_notice(describe_runner(session, task["cluster_id"]))
        with run_with_graceful_shutdown(
            session, task["cluster_id"], path=not session.has_server() and _is_last_hop(client, task)
        ):
            # The runner has started, so the summary describes a running task. Show any events since `task` was read.
            tracker = TaskTracker(client.get("tasks", task_id, summary=True))
            if since is None and task["status"] == TaskStatus.RUNNING and task["revision"] != tracker.task["revision"]:
                since = task["revision"]
            last = follow_task_and_recovery(session, tracker, since, can_prompt=can_prompt)
    except OperatorIsNeededError as waiting:
        return report_operator_wait(session, waiting.tracker, waiting.tracker.get_full_task())
    except KeyboardInterrupt:
        if tracker is not None and not tracker.is_running:  # the watch may have moved on to the recovery task
            task_id = tracker.summarized_task["undone_by"] or task_id
        watch_command = command("shardlift task watch {}", task_id)
        end = command("shardlift task abort {} --watch", task_id)
        watch_command, end = (
            _shorten_reference_if_terminal(watch_command, tracker),
            _shorten_reference_if_terminal(end, tracker),
        )
        return report_interruption(session, cluster_id, watch_command, end, lambda: client.get("tasks", task_id))
    if undoing and (recovery_id := tracker.summarized_task["undone_by"]):
        last = tracker = TaskTracker(client.get("tasks", recovery_id, summary=True))
    print_task_result(last)
    is_upgraded = (tracker.task["kind"], tracker.task["status"]) == (TaskKind.UPGRADING, TaskStatus.SUCCESS)
    is_waiting = tracker.summary and tracker.summary["state"] in {"waiting", "needs_operator"}
    if is_upgraded and is_waiting and not tracker.task["broken"]:
        follow_path = command("shardlift route watch {}", tracker.summarized_task["cluster_name"] or cluster_id)
        print_notice(
            "its upgrade path has more hops; " + format_watch_hint(session, follow_path, tracker.task["cluster_id"])
        )
    has_harmed = tracker.task["has_unrotated_repositories"] or tracker.task["broken"]
    is_done = tracker.task["status"] == TaskStatus.SUCCESS and not has_harmed
    return CommandResult(0 if is_done else 1, tracker.get_full_task())


def _is_last_hop(client: NativeApiClient, task: api.TaskDocument) -> bool:
    """Return whether the task is the last hop of an upgrade path.

    A command that runs the last hop must also complete the path, because an unfinished path blocks the next upgrade.
    """
    path = find_upgrade_path(client, task["cluster_id"])
    return path is not None and path["hops"][-1]["task_id"] == task["task_id"]


def report_operator_wait(session: Session, tracker: TaskTracker, document: Mapping[str, Any]) -> CommandResult:
    """Print what the task is waiting for, unless the log output already has it.

    The command succeeds only at a wait that it has asked for: a canary that is up and has broken no repository, or
    the work of `--by-hand`. The task's own record is not enough, because no process may have been watching the canary.
    """
    status = session.get_client().get("tasks", tracker.task["task_id"], "status")
    problem = status["connection_problem"] or status["canary_problem"]
    is_canary = tracker.operator_wait_kind == WaitKind.APPROVAL
    if summary := status["summary"] if problem or not is_canary else can_redraw() and tracker.summary:
        output = add_summary(OutputBuffer(make_stderr_console()), summary).add_blank_line()
        add_next_steps(output, summary, tracker.summarized_task).print()
    if not is_canary:
        watch_command = command("shardlift task watch {}", tracker.task["task_id"])
        print_notice(format_watch_hint(session, watch_command, tracker.task["cluster_id"]))
    elif not session.has_server():
        print_notice("no server is running, so add --watch to the next command")
    is_by_hand = tracker.operator_wait_kind == WaitKind.HOST and tracker.task["policy"]["by_hand"]
    if is_canary and (waits := tracker.task["waits"]) and (failure := waits["evidence"].get(REPOSITORY_FAILURE)):
        error = ShardliftError(str(failure))
        return CommandResult(error.exit_code, document, left_early=True, error=error.as_dict())
    if is_by_hand or (is_canary and problem in {None, CanaryProblem.RESTARTED, CanaryProblem.REJOINED}):
        return CommandResult(0, document, left_early=True)
    error = ShardliftError(status["summary"]["sentence"])
    return CommandResult(error.exit_code, document, left_early=True, error=error.as_dict())


def follow_task_and_recovery(
    session: Session, tracker: TaskTracker, since: int | None, *, can_prompt: bool, hop: str = ""
) -> TaskTracker:
    """Follow a task, and then the recovery task that undoes it, if there is one.

    Return the tracker whose result should be shown. This is the original task's tracker, unless the recovery failed.
    """
    client = session.get_client()
    has_new_events = tracker.is_running or since is not None
    _Watcher(session, tracker, since, can_prompt=can_prompt, hop=hop).follow()
    if tracker.task["status"] == TaskStatus.SUCCESS or not (recovery_id := tracker.summarized_task["undone_by"]):
        return tracker
    recovery = TaskTracker(client.get("tasks", recovery_id, summary=True))
    if recovery.is_running and can_redraw():
        OutputBuffer(make_stderr_console()).add_headline(*describe_task_result(tracker)).print()
    if recovery.is_running or has_new_events:
        _Watcher(session, recovery, 0 if has_new_events else None, can_prompt=False).follow()
        tracker.refresh_summary(client)
    return tracker if recovery.task["status"] == TaskStatus.SUCCESS else recovery


class _Watcher:
    """Shows one task until it ends, either as a live view or as a log."""

    def __init__(
        self, session: Session, tracker: TaskTracker, since: int | None, *, can_prompt: bool, hop: str = ""
    ) -> None:
        self._client, self._tracker = session.get_client(), tracker
        self._can_prompt = can_prompt and is_interactive()
        self._has_explained_approval = False
        self._session = session
        stages = tracker.task["stage_results"]
        self._earlier_stages = [stage for stage in stages if since is None or stage["name"] != SNAPSHOT_STAGE]
        self._view = TaskView(tracker, hop)
        self._screen = LiveDisplay(self._view.draw) if can_redraw() and tracker.is_running else None
        logs = (session.verbose or not can_redraw()) and (tracker.is_running or since is not None)
        self._log = TaskLog(tracker, verbose=session.verbose, since=since) if logs else None

    def follow(self) -> None:
        tracker = self._tracker
        self._show_warnings()
        if self._log:
            self._log.print_header()
        with self._screen or nullcontext():
            self._update_display()
            while tracker.is_running:  # terminates, because every sub-step has a timeout
                if self._must_stop():
                    raise OperatorIsNeededError(tracker)
                if self._can_prompt and tracker.operator_wait_kind == WaitKind.APPROVAL:
                    self._prompt_for_approval()
                elif self._screen:
                    tracker.wait_for_change(
                        self._client, wait_s=min(max(math.ceil(tracker.get_summary_delay_s()), 1), WAIT_S)
                    )
                else:
                    tracker.wait_for_change(self._client)
                self._update_display()

    def _must_stop(self) -> bool:
        kind, session = self._tracker.operator_wait_kind, self._session
        return bool(kind) if session.until_operator else session.until_approval and kind == WaitKind.APPROVAL

    def _update_display(self) -> None:
        tracker = self._tracker
        is_waiting = tracker.operator_wait_kind == WaitKind.APPROVAL
        explains = is_waiting and not (self._screen or self._has_explained_approval)
        if explains or ((self._screen or not tracker.is_running) and not tracker.get_summary_delay_s()):
            tracker.refresh_summary(self._client)
        if self._log:
            self._log.print_new_events()
        else:
            tracker.pop_changed_steps()
        if explains and tracker.operator_wait_kind == WaitKind.APPROVAL and tracker.summary:
            self._has_explained_approval = True
            print_log_line(tracker.summary["detail"])
            add_aftermath(OutputBuffer(make_stderr_console()), tracker.summary).print()
        self._show_warnings()

    def _show_warnings(self) -> None:
        task = self._tracker.task
        # A task that prepares its own hosts finishes these stages while it is being watched.
        announce_stages(self._session, (stage for stage in task["stage_results"] if stage not in self._earlier_stages))
        announce_notices(self._session, task["warnings"])

    def _prompt_for_approval(self) -> None:
        """Prompt for the canary's approval until the user presses a key or the wait is resolved elsewhere."""
        tracker = self._tracker
        next_poll_s = time.monotonic() + _TASK_POLL_S
        action = None
        with open_key_reader(sys.stdin) as keys:
            while tracker.operator_wait_kind == WaitKind.APPROVAL:
                if action := self._read_key_action(keys):
                    break
                self._set_prompt_visible(is_open=keys.ready)
                self._client.sleep(_KEY_POLL_S)
                if time.monotonic() > next_poll_s:
                    tracker.wait_for_change(self._client, rest=False, wait_s=0)
                    self._update_display()
                    next_poll_s = time.monotonic() + _TASK_POLL_S
        self._view.is_confirming = False
        self._set_prompt_visible(is_open=False)
        if action is not None:
            rejects = action is WaitAction.REJECT
            if rejects:  # may require a download
                print_notice("Checking the cluster and preparing the old version for the canary ...")
            post, task_id = self._client.post, tracker.task["task_id"]
            try:
                tracker.update(post("tasks", task_id, "reject") if rejects else post("tasks", task_id, "approve"))
            except ShardliftError as error:  # another user may have just ended the task
                remedy = f"; {error.remedy}" if error.remedy else ""
                print_notice(f"not {'rejected' if rejects else 'approved'}: {error.message}{remedy}")
                tracker.wait_for_change(self._client, rest=False, wait_s=0)

    def _read_key_action(self, keys: KeyReader) -> WaitAction | None:
        """Return the action selected by a key press, if any.

        An approval without a snapshot needs a second `y`. Any other key returns to the first prompt. The snapshot key
        selects no action, because the wait continues.
        """
        view = self._view
        key = keys.poll_key()
        if key == SNAPSHOT_KEY and view.offers_snapshot:
            self._set_prompt_visible(is_open=False)
            self._start_snapshot()
            view.is_confirming, keys.ready = False, False  # keys pressed in the meantime must not approve
            return None
        action = view.key_bindings.get(key)
        if view.is_confirming and action is WaitAction.APPROVE:
            return action
        if key and (view.is_confirming or (action is WaitAction.APPROVE and view.confirmation_reason)):
            self._set_prompt_visible(is_open=False)
            view.is_confirming, keys.ready = (
                not view.is_confirming,
                False,
            )  # a double press must not confirm the new prompt
            return None
        return action

    def _start_snapshot(self) -> None:
        """Start a snapshot without waiting for it, so that the operator can still approve or reject the canary."""
        tracker = self._tracker
        print_notice("Verifying the repository and starting a snapshot ...")
        try:
            snapshot = start_snapshot(self._client, tracker.task["cluster_id"])
        except ShardliftError as error:
            print_notice("the snapshot request failed: " + error.explanation)
        else:
            print_notice(f"Started the snapshot {snapshot['name']}. An approval takes effect once it has ended.")
        tracker.wait_for_change(self._client, rest=False, wait_s=0)
        tracker.refresh_summary(self._client)

    def _set_prompt_visible(self, *, is_open: bool) -> None:
        if is_open != self._view.is_prompting:
            self._view.is_prompting = is_open
            if self._screen:
                self._screen.refresh()
            elif is_open and self._view.prompt_text:
                print_notice(self._view.prompt_text)


def print_task_result(tracker: TaskTracker, hop: str = "", *, path_goes_on: bool = False) -> None:
    output, (state, sentence), name = (
        OutputBuffer(make_stderr_console()),
        describe_task_result(tracker),
        tracker.task["task_id"],
    )
    add_or_log_headline(output, state, f"{hop}: {sentence}" if hop else sentence)
    retry = command("shardlift task retry {} --watch", name)
    abort = command("shardlift task abort {}", name)
    add_result_details(
        output, tracker, _shorten_reference_if_terminal(retry, tracker), _shorten_reference_if_terminal(abort, tracker)
    )
    if summary := tracker.summary:
        if not (path_goes_on and tracker.task["status"] == TaskStatus.SUCCESS):  # otherwise the path's wait shows this
            task = tracker.summarized_task if make_stderr_console().is_terminal else None
            add_rollback_options(output, summary, task)
        add_aftermath(output, summary)
    output.print()


def _shorten_reference_if_terminal(text: str, tracker: TaskTracker | None) -> str:
    """Replace the task ID with a short reference, but only in a terminal.

    Logs keep the ID, because the cluster name may refer to a newer task by the time they are read.
    """
    return (
        shorten_task_reference(text, tracker.summarized_task) if tracker and make_stderr_console().is_terminal else text
    )


def add_or_log_headline(output: OutputBuffer, state: str, sentence: str) -> None:
    if can_redraw():
        output.add_headline(state, sentence)
    else:
        print_log_line(sentence)
