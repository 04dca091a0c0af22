"""Follows a task or an upgrade path to its end, and does the work if no server does."""

from __future__ import annotations

import math
import sys
import time
from contextlib import nullcontext
from datetime import UTC, datetime

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.connection.session import HERE, Session, next_step
from shardlift.cli.display.following import WAIT_S, Followed
from shardlift.cli.display.interruption import what_is_left, working
from shardlift.cli.display.keys import listening
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.naming import by_name
from shardlift.cli.display.output import INTERRUPTED, print_json, print_warnings, say, stderr, stdout
from shardlift.cli.display.questions import at_terminal
from shardlift.cli.display.screen import Screen, bar, can_redraw, log
from shardlift.cli.display.summary import add_next_steps, add_way_back
from shardlift.cli.display.task_log import TaskLog
from shardlift.cli.display.task_view import TaskView, after_verdict, of_cluster, verdict
from shardlift.cli.display.upgrade_path import print_upgrade_path
from shardlift.errors import ShardliftError
from shardlift.model import TaskStatus, UpgradePathStatus, WaitAction, WaitKind
from shardlift.model.wait import FOR_PEOPLE
from shardlift.text.printed import command
from shardlift.text.readable import moment

_LOOKS_MAX = 600  # the checks of a hop can take minutes
_LOOK_S, _KEY_S, _ASKING_S, _PATH_SUMMARY_S = 1.0, 0.1, 2.0, 10.0


def watch_task(
    session: Session, task_id: str, *, as_json: bool, since: int | None = None, undoing: bool = False
) -> int:
    """Follow the task to its end, and run it if no server does. `since`: the last revision that the person knows.

    Returns 0 if the task succeeded, 1 if not, and 130 after Ctrl-C. `undoing`: the person has asked to turn the task
    round, so exit code and JSON are those of the task that does it.
    """
    client, cluster_id, followed = session.client(), None, None
    try:
        followed = Followed(client.get("tasks", task_id, summary=True))
        cluster_id, task_id = followed.task["cluster_id"], followed.task["task_id"]
        if followed.runs and not session.served():
            say(HERE)
        with working(session, followed.task["cluster_id"]):
            last = _follow(session, followed, since, may_ask=not as_json)
    except KeyboardInterrupt:
        if followed is not None and not followed.runs:  # it may have gone on with the task that turns this one round
            task_id = followed.told.get("undone_by") or task_id
        again, end = command("shardlift task watch {}", task_id), command("shardlift task abort {} --watch", task_id)
        say(_named(what_is_left(session, cluster_id, again, end), followed))
        return INTERRUPTED
    if undoing and (back_id := followed.told.get("undone_by")):
        last = followed = Followed(client.get("tasks", back_id, summary=True))
    _print_end(last)
    if followed.task["status"] == TaskStatus.SUCCESS and followed.summary.get("state") in {"waiting", "needs_operator"}:
        follow_path = command("shardlift route watch {}", followed.told.get("cluster_name") or cluster_id)
        say(f"its upgrade path has more hops; {next_step(session, follow_path)}")
    if as_json:
        print_json(followed.whole())
    return 0 if followed.task["status"] == TaskStatus.SUCCESS else 1


def _follow(session: Session, followed: Followed, since: int | None, *, may_ask: bool, hop: str = "") -> Followed:
    """Follow the task, and then the one that turns it round. Return the task whose end a person must read."""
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
    """Shows one task until it ends: as a view that redraws itself, or as a log."""

    def __init__(
        self, session: Session, followed: Followed, since: int | None, *, may_ask: bool, hop: str = ""
    ) -> None:
        self._client, self._followed = session.client(), followed
        self._may_ask = may_ask and at_terminal()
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
            while followed.runs:  # ends with the task; its sub-steps are bounded in time
                if self._may_ask and followed.waits_for_people == WaitKind.APPROVAL:
                    self._ask()
                elif self._screen:
                    followed.wait(self._client, wait_s=min(max(math.ceil(followed.summary_in_s()), 1), WAIT_S))
                else:
                    followed.wait(self._client)
                self._show()

    def _show(self) -> None:
        followed = self._followed
        if (self._screen or not followed.runs) and not followed.summary_in_s():
            followed.ask_summary(self._client)
        if self._log:
            self._log.show()
        else:
            followed.take_changes()
        self._show_warnings()

    def _show_warnings(self) -> None:
        for warning in self._followed.task.get("warnings", ()):
            if warning not in self._warned:
                self._warned.add(warning)
                say(f"warning: {warning}")

    def _ask(self) -> None:
        """Ask until the wait for the approval ends, by a key here or by somebody else."""
        followed, look_s, answer = self._followed, time.monotonic() + _ASKING_S, None
        with listening(sys.stdin) as keys:
            while followed.waits_for_people == WaitKind.APPROVAL:
                if answer := self._view.answers.get(keys.pressed()):
                    break
                self._set_question(is_open=keys.ready)
                self._client.sleep(_KEY_S)
                if time.monotonic() > look_s:
                    followed.wait(self._client, rest=False, wait_s=0)
                    self._show()
                    look_s = time.monotonic() + _ASKING_S
        self._set_question(is_open=False)
        if answer is not None:
            rejects = answer is WaitAction.REJECT
            if rejects:  # that may need a download
                say("Checking the cluster and preparing the old version for the canary ...")
            try:
                followed.update(self._client.post("tasks", followed.task["task_id"], answer))
            except ShardliftError as error:  # somebody else may just have ended the task
                remedy = f"; {error.remedy}" if rejects and error.remedy else ""
                say(f"not {'rejected' if rejects else 'approved'}: {error.message}{remedy}")
                followed.wait(self._client, rest=False, wait_s=0)

    def _set_question(self, *, is_open: bool) -> None:
        if is_open != self._view.asks:
            self._view.asks = is_open
            if self._screen:
                self._screen.refresh()
            elif is_open:
                say(self._view.question)


def _print_end(followed: Followed, hop: str = "", *, path_goes_on: bool = False) -> None:
    sheet, (state, sentence), name = Sheet(stderr()), verdict(followed), followed.task["task_id"]
    _headline(sheet, state, f"{hop}: {sentence}" if hop else sentence)
    retry, abort = command("shardlift task retry {} --watch", name), command("shardlift task abort {}", name)
    after_verdict(sheet, followed, _named(retry, followed), _named(abort, followed))
    if not (path_goes_on and followed.task["status"] == TaskStatus.SUCCESS):  # the wait of the path has it then
        add_way_back(sheet, followed.summary, followed.told if stderr().is_terminal else {})
    sheet.print()


def _named(words: str, followed: Followed | None) -> str:
    """A log keeps the id: when somebody reads it, the name of the cluster may mean a newer task."""
    return by_name(words, followed.told) if followed and stderr().is_terminal else words


def _headline(sheet: Sheet, state: str, sentence: str) -> None:
    if can_redraw():
        sheet.headline(state, sentence)
    else:
        log(sentence)


def watch_upgrade_path(session: Session, ref: str, *, as_json: bool, is_new: bool = False) -> int:
    """Follow the tasks of an upgrade path to its end, and run them if no server does. `is_new`: it has just begun.

    Returns 0 if it succeeded, 130 after Ctrl-C, and else 1, also if the upgrade path waits for a person.
    """
    client, again = session.client(), command("shardlift route watch {}", ref)
    try:
        path = client.get("clusters", ref, "route")
        if path["status"] == UpgradePathStatus.RUNNING and not session.served() and not session.works_here:
            say(HERE)
            session.works_here = True
        with working(session, path["cluster_id"], path=True):
            path = _follow_hops(session, path, may_ask=not as_json, is_new=is_new)
        _print_end_of_path(client, ref, path)
    except KeyboardInterrupt:
        say(what_is_left(session, ref, again, f"{command('shardlift route abort {}', ref)}; {again}"))
        return INTERRUPTED
    if as_json or not (can_redraw() and stdout().is_terminal):  # a person has just seen all hops
        print_upgrade_path(client, path, as_json=as_json)
    has_failed = any(hop["status"] == TaskStatus.FAILED for hop in path["hops"])  # the retry is the next command then
    if path["status"] == UpgradePathStatus.RUNNING and not (has_failed and session.served()):
        say(next_step(session, again))
    return 0 if path["status"] == UpgradePathStatus.SUCCESS else 1


def _follow_hops(session: Session, path: Document, *, may_ask: bool, is_new: bool) -> Document:
    """Show each hop's task. Return the path once it has ended or waits for a person."""
    client, known = session.client(), 0 if is_new else path["hop"]
    is_past = known and known < path["hops_total"] and path["hops"][known - 1]["status"] == TaskStatus.SUCCESS
    shown = known if is_past else max(known - 1, 0)
    path = path if is_new else _request_new_check(client, path)
    while True:  # ends with the path; each task is bounded in time
        path = _wait_for_hop(client, path, shown)
        if path["hop"] <= shown:
            return path
        shown += 1
        followed = Followed(client.get("tasks", path["hops"][shown - 1]["task_id"], summary=True))
        hop = f"hop {shown} of {path['hops_total']}" if path["hops_total"] > 1 else ""
        if shown > known:
            print_warnings(followed.task, followed.told.get("cluster_name", ""))
        last = _follow(session, followed, 0 if shown > known else None, may_ask=may_ask, hop=hop)
        _print_end(last, hop, path_goes_on=shown < path["hops_total"])
        path = client.get("clusters", path["cluster_id"], "route")


def _goes_on(path: Document, shown: int) -> bool:
    """Return whether the path is between two hops, and comes further without a person."""
    for_people = path["waits"]["kind"] in FOR_PEOPLE if path.get("waits") else path["waiting_for"] is not None
    return path["status"] == UpgradePathStatus.RUNNING and path["hop"] <= shown and not for_people


def _request_new_check(client: Client, path: Document) -> Document:
    """Have a blocked hop checked again: the operator may have removed the cause since the last check."""
    if (path.get("waits") or {}).get("kind") != WaitKind.HOP_BLOCKED or _is_due(path):
        return path
    try:
        return client.post("clusters", path["cluster_id"], "route", "resume")
    except ShardliftError:  # a read-only key, or the path has just ended
        say(f"showing the result of an earlier check; the next one is at {moment(path['look_at'])}")
        return path


def _is_due(path: Document) -> bool:
    """Return whether Shardlift is about to try a blocked hop again. Its cause may be gone by now."""
    blocked = (path.get("waits") or {}).get("kind") == WaitKind.HOP_BLOCKED
    return blocked and (path["look_at"] is None or datetime.fromisoformat(path["look_at"]) <= datetime.now(UTC))


def _tried_again(client: Client, path: Document) -> Document:
    say("checking the next hop again ...")
    for _ in range(_LOOKS_MAX):
        client.sleep(_LOOK_S)
        if (now := client.get("clusters", path["cluster_id"], "route")) != path:
            return now
    return path


def _wait_for_hop(client: Client, path: Document, shown: int) -> Document:
    path = _tried_again(client, path) if _is_due(path) else path
    if not _goes_on(path, shown):
        return path
    told: Document = {}
    said, told_s, redraws = None, -math.inf, can_redraw()
    with Screen(lambda sheet: _draw_path(sheet, told)) if redraws else nullcontext():
        while _goes_on(path, shown):
            changed, said = path["waiting_for"] != said, path["waiting_for"]
            if redraws and (changed or time.monotonic() > told_s + _PATH_SUMMARY_S):
                told, told_s = client.get("clusters", path["cluster_id"], "route", summary=True), time.monotonic()
            elif changed and said:
                log(f"waiting for {said}")
            client.sleep(_LOOK_S)
            path = client.get("clusters", path["cluster_id"], "route")
    return path


def _draw_path(sheet: Sheet, path: Document) -> None:
    if summary := path.get("summary"):
        sheet.headline(summary["state"], summary["sentence"])
        if path["hops_total"] > 1:
            bar(sheet, path["hop"] / path["hops_total"], f"{path['hop']} of {path['hops_total']} hops")
        sheet.blank().text(summary["detail"], indent=2).blank()
        of_cluster(sheet, path["live"])
    elif path.get("waiting_for"):
        sheet.headline("waiting", f"The upgrade path is waiting for {path['waiting_for']}")


def _print_end_of_path(client: Client, ref: str, path: Document) -> None:
    sheet, hops = Sheet(stderr()), path["hops"]
    done = sum(hop["status"] == TaskStatus.SUCCESS for hop in hops)
    if path["status"] == UpgradePathStatus.SUCCESS:  # its last hop has said so
        return
    if path["status"] != UpgradePathStatus.RUNNING:
        _headline(sheet, "warn", f"The upgrade path of {ref} ended after {done} of {len(hops)} hops.")
    elif done == path["hop"]:  # a hop that has failed has said what to do
        if summary := client.get("clusters", path["cluster_id"], "route", summary=True).get("summary"):
            _headline(sheet, summary["state"], f"{summary['sentence']}.")
            add_next_steps(sheet.text(summary["detail"], indent=2).blank(), summary, {})
        else:
            _headline(sheet, "needs_operator", f"The upgrade path is waiting for {path['waiting_for']}")
    sheet.print()
