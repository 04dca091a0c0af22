"""Watching a task until it ends, and running it if no server does."""

from __future__ import annotations

import math
import sys
import time
from contextlib import nullcontext

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import HERE, Session, next_step
from shardlift.cli.display.following import WAIT_S, Followed
from shardlift.cli.display.interruption import report_interruption, working
from shardlift.cli.display.keys import Keys, listening
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.naming import by_name
from shardlift.cli.display.outcome import Outcome
from shardlift.cli.display.output import say, stderr
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.screen import Screen, can_redraw, log
from shardlift.cli.display.summary import add_next_steps, add_summary, add_way_back
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_view import TaskView, after_verdict, verdict
from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.model import TaskStatus, WaitAction, WaitKind
from shardlift.text.printed import command

_KEY_S, _ASKING_S = 0.1, 2.0


class CanaryIsWaitingError(Exception):
    """Raised to stop watching when `--until approval` reaches a waiting canary.

    An exception exits `working` without waiting for the runner, which is itself waiting for the operator.
    """

    def __init__(self, followed: Followed) -> None:
        super().__init__()
        self.followed = followed


def follow_task(
    session: Session, ref: str, *, may_ask: bool, since: int | None = None, undoing: bool = False
) -> Outcome:
    """Follow a task until it ends, running it if no server does. The exit code is 0 on success, otherwise 1.

    `since`: the last revision that the operator has seen.
    `undoing`: the operator requested an undo, so the result is that of the task that performs it.
    """
    client, cluster_id, followed, task_id = session.client(), None, None, ref
    try:
        task = client.get("tasks", ref)
        cluster_id, task_id = task["cluster_id"], task["task_id"]
        if task["status"] == TaskStatus.RUNNING and not session.served():
            say(HERE)
        with working(session, task["cluster_id"], path=not session.served() and _is_last_hop(client, task)):
            # The runner has started, so the summary describes a running task. Show any events since `task` was read.
            followed = Followed(client.get("tasks", task_id, summary=True))
            if since is None and task["status"] == TaskStatus.RUNNING and task["revision"] != followed.task["revision"]:
                since = task["revision"]
            last = follow_with_recovery(session, followed, since, may_ask=may_ask)
    except CanaryIsWaitingError as waiting:
        print_waiting_canary(session, waiting.followed)
        return Outcome(0, waiting.followed.whole(), left_early=True)
    except KeyboardInterrupt:
        if followed is not None and not followed.runs:  # the watch may have moved on to the recovery task
            task_id = followed.told.get("undone_by") or task_id
        again, end = command("shardlift task watch {}", task_id), command("shardlift task abort {} --watch", task_id)
        again, end = _named(again, followed), _named(end, followed)
        return report_interruption(session, cluster_id, again, end, lambda: client.get("tasks", task_id))
    if undoing and (back_id := followed.told.get("undone_by")):
        last = followed = Followed(client.get("tasks", back_id, summary=True))
    print_end(last)
    if followed.task["status"] == TaskStatus.SUCCESS and followed.summary.get("state") in {"waiting", "needs_operator"}:
        follow_path = command("shardlift route watch {}", followed.told.get("cluster_name") or cluster_id)
        say("its upgrade path has more hops; " + next_step(session, follow_path))
    return Outcome(0 if followed.task["status"] == TaskStatus.SUCCESS else 1, followed.whole())


def find_upgrade_path(client: Client, ref: str) -> Document | None:
    """Return the latest upgrade path of a cluster. None if it has none, or if `ref` does not identify a cluster."""
    try:
        return client.get("clusters", ref, "route")
    except (NotFoundError, UsageError):
        return None


def _is_last_hop(client: Client, task: Document) -> bool:
    """Return whether the task is the last hop of an upgrade path.

    If so, this command must also finish the path, which would otherwise block the next upgrade.
    """
    path = find_upgrade_path(client, task["cluster_id"])
    return path is not None and path["hops"][-1]["task_id"] == task["task_id"]


def print_waiting_canary(session: Session, followed: Followed) -> None:
    """Print the decision that the canary is waiting for, unless the log output already contains it."""
    if can_redraw() and followed.summary:
        add_next_steps(add_summary(Sheet(stderr()), followed.summary).blank(), followed.summary, followed.told).print()
    if not session.served():
        say("no server is running, so add --watch to the next command")


def follow_with_recovery(
    session: Session, followed: Followed, since: int | None, *, may_ask: bool, hop: str = ""
) -> Followed:
    """Follow a task and then its recovery task, if any. Return the one whose result should be shown."""
    client, is_news = session.client(), followed.runs or since is not None
    _Watcher(session, followed, since, may_ask=may_ask, hop=hop).follow()
    if followed.task["status"] == TaskStatus.SUCCESS or not (back_id := followed.told.get("undone_by")):
        return followed
    back = Followed(client.get("tasks", back_id, summary=True))
    if back.runs and can_redraw():
        Sheet(stderr()).headline(*verdict(followed)).print()
    if back.runs or is_news:
        _Watcher(session, back, 0 if is_news else None, may_ask=False).follow()
        followed.ask_summary(client)
    return followed if back.task["status"] == TaskStatus.SUCCESS else back


class _Watcher:
    """Shows one task until it ends, either as a live view or as a log."""

    def __init__(
        self, session: Session, followed: Followed, since: int | None, *, may_ask: bool, hop: str = ""
    ) -> None:
        self._client, self._followed = session.client(), followed
        self._may_ask = may_ask and at_terminal()
        self._until_approval = session.until_approval
        self._has_explained_approval = False
        self._warned: set[str] = set()
        self._view = TaskView(followed, hop)
        self._screen = Screen(self._view.draw) if can_redraw() and followed.runs else None
        logs = (session.verbose or not can_redraw()) and (followed.runs or since is not None)
        self._log = TaskLog(followed, verbose=session.verbose, since=since) if logs else None

    def follow(self) -> None:
        followed = self._followed
        self._show_warnings()
        if self._log:
            self._log.begin()
        with self._screen or nullcontext():
            self._show()
            while followed.runs:  # terminates, because every sub-step has a timeout
                if self._until_approval and followed.waits_for_people == WaitKind.APPROVAL:
                    raise CanaryIsWaitingError(followed)
                if self._may_ask and followed.waits_for_people == WaitKind.APPROVAL:
                    self._ask()
                elif self._screen:
                    followed.wait(self._client, wait_s=min(max(math.ceil(followed.summary_in_s()), 1), WAIT_S))
                else:
                    followed.wait(self._client)
                self._show()

    def _show(self) -> None:
        followed = self._followed
        is_waiting = followed.waits_for_people == WaitKind.APPROVAL
        explains = is_waiting and not (self._screen or self._has_explained_approval)
        if explains or ((self._screen or not followed.runs) and not followed.summary_in_s()):
            followed.ask_summary(self._client)
        if self._log:
            self._log.show()
        else:
            followed.take_changes()
        if explains and followed.waits_for_people == WaitKind.APPROVAL and followed.summary:
            self._has_explained_approval = True
            log(followed.summary["detail"])
        self._show_warnings()

    def _show_warnings(self) -> None:
        for warning in self._followed.task.get("warnings", ()):
            if warning not in self._warned:
                self._warned.add(warning)
                say(f"warning: {warning}")

    def _ask(self) -> None:
        """Prompt for the canary's approval until the user presses a key or the wait is resolved elsewhere."""
        followed, look_s, answer = self._followed, time.monotonic() + _ASKING_S, None
        with listening(sys.stdin) as keys:
            while followed.waits_for_people == WaitKind.APPROVAL:
                if answer := self._read_answer(keys):
                    break
                self._set_question(is_open=keys.ready)
                self._client.sleep(_KEY_S)
                if time.monotonic() > look_s:
                    followed.wait(self._client, rest=False, wait_s=0)
                    self._show()
                    look_s = time.monotonic() + _ASKING_S
        self._view.confirms = False
        self._set_question(is_open=False)
        if answer is not None:
            rejects = answer is WaitAction.REJECT
            if rejects:  # may require a download
                say("Checking the cluster and preparing the old version for the canary ...")
            try:
                followed.update(self._client.post("tasks", followed.task["task_id"], answer))
            except ShardliftError as error:  # another user may have just ended the task
                remedy = f"; {error.remedy}" if rejects and error.remedy else ""
                say(f"not {'rejected' if rejects else 'approved'}: {error.message}{remedy}")
                followed.wait(self._client, rest=False, wait_s=0)

    def _read_answer(self, keys: Keys) -> WaitAction | None:
        """Return the action selected by a key press, if any.

        An approval without a snapshot needs a second `y`. Any other key returns to the first prompt.
        """
        view, key = self._view, keys.pressed()
        answer = view.answers.get(key)
        if view.confirms and answer is WaitAction.APPROVE:
            return answer
        if key and (view.confirms or (answer is WaitAction.APPROVE and view.confirmation)):
            self._set_question(is_open=False)
            view.confirms, keys.ready = not view.confirms, False  # a double press must not confirm the new prompt
            return None
        return answer

    def _set_question(self, *, is_open: bool) -> None:
        if is_open != self._view.asks:
            self._view.asks = is_open
            if self._screen:
                self._screen.refresh()
            elif is_open:
                say(self._view.question)


def print_end(followed: Followed, hop: str = "", *, path_goes_on: bool = False) -> None:
    sheet, (state, sentence), name = Sheet(stderr()), verdict(followed), followed.task["task_id"]
    add_headline(sheet, state, f"{hop}: {sentence}" if hop else sentence)
    retry, abort = command("shardlift task retry {} --watch", name), command("shardlift task abort {}", name)
    after_verdict(sheet, followed, _named(retry, followed), _named(abort, followed))
    if not (path_goes_on and followed.task["status"] == TaskStatus.SUCCESS):  # otherwise the path's wait shows this
        add_way_back(sheet, followed.summary, followed.told if stderr().is_terminal else {})
    sheet.print()


def _named(words: str, followed: Followed | None) -> str:
    """Replace the task ID with a short reference, but only in a terminal.

    Logs keep the ID, because the cluster name may refer to a newer task by the time they are read.
    """
    return by_name(words, followed.told) if followed and stderr().is_terminal else words


def add_headline(sheet: Sheet, state: str, sentence: str) -> None:
    if can_redraw():
        sheet.headline(state, sentence)
    else:
        log(sentence)
