"""Task progress as a log on stderr, with one timestamped line per significant event."""

from __future__ import annotations

import time

from shardlift.cli.connection.client import Document
from shardlift.cli.display.following import Followed, between, is_done
from shardlift.cli.display.screen import log
from shardlift.model import StepStatus, SubStep, WaitAction, WaitKind, commands_for
from shardlift.summary.wording import count
from shardlift.text.readable import counted, size

_SILENT_MAX_S = 120  # after this long without output, log what the task is waiting for


class TaskLog:
    """Prints a task's events as log lines.

    `verbose` includes every sub-step. `since` is the revision after which events are logged, by default the current
    one.
    """

    def __init__(self, followed: Followed, *, verbose: bool, since: int | None = None) -> None:
        self._followed = followed
        self._verbose = verbose
        since = followed.task["revision"] if since is None else since
        begun = [row for rows in followed.nodes.values() for row in rows if row["status"] != StepStatus.WAITING]
        self._first = [row for row in begun if row.get("revision", 0) > since or not is_done(row)]
        self._is_new = all(row.get("revision", 0) > since for row in begun)
        self._done = {name for name, rows in followed.nodes.items() if is_done(rows[-1])}
        self._done -= {row["node"] for row in self._first}
        self._said: dict[str, set[object]] = {}
        self._state, self._said_s = "", time.monotonic()

    def begin(self) -> None:
        task, live = self._followed.task, self._followed.live
        what = f"{self._followed.told['cluster_name']}: {live['title']}" if live else "the task"
        how = "started" if self._is_new else f"is at {len(self._done)} of {counted(task['nodes_total'], 'node')}"
        log(f"{what} {how}, task {task['task_id']} (times in UTC)")

    def show(self) -> None:
        """Print the events since the last call."""
        rows, self._first = [*self._first, *self._followed.take_changes()], []
        for row in sorted(rows, key=lambda row: (row["status"] == StepStatus.RUNNING, row["end"] or "")):
            if self._verbose:
                self._sub_step(row)
            if event := self._event(row):
                self._once(row, "event", event)
        if self._followed.runs:
            self._of_task(self._followed.task)

    def _sub_step(self, row: Document) -> None:
        name, reason = f"{row['order']} {row['name']}", row["progress"].get("waiting_for")
        if row["status"] == StepStatus.SUCCESS:
            self._once(row, "ends", f"{name}: done in {between(row['begin'], row['end'])}")
        elif row["status"] == StepStatus.RUNNING:
            self._once(row, "begins", f"{name}: started")
            if reason:
                self._once(row, reason, f"{name}: waiting for {reason}")

    def _event(self, row: Document) -> str:
        order, progress = row["order"], row["progress"]
        if row["status"] == StepStatus.FAILED:
            return f"{row['name']} failed: {row['desc']}"
        if row["status"] == StepStatus.RUNNING and order == SubStep.DATA_MIGRATION and progress.get("shards_left"):
            copies, left = count(progress["shards_left"], "copy", "copies"), progress.get("bytes_left")
            return f"relocating {copies}{f' ({size(left)})' if left else ''} to other nodes"
        return self._describe_result(row) if is_done(row) else ""

    def _describe_result(self, row: Document) -> str:
        followed, order = self._followed, row["order"]
        if order == SubStep.NODE_START:
            away = followed.away(row["node"])
            return f"started{away and f' after {away}'}"
        if order == SubStep.CLUSTER_REJOIN:
            version = row["evidence"].get("version")  # as reported by the node
            return f"rejoined running {version}" if version else "rejoined"
        if order == SubStep.TASK_STATUS_UPDATE and row["node"] not in self._done:
            self._done.add(row["node"])
            return f"done, {len(self._done)} of {followed.task['nodes_total']}"
        return "stopped" if order == SubStep.NODE_SHUTDOWN else ""

    def _once(self, row: Document, what: str, words: str) -> None:
        said, key = self._said.setdefault(row["node"], set()), (row["order"], row["attempts"], row["status"], what)
        if key not in said:
            said.add(key)
            self._say(f"{row['node']}: {words}")

    def _of_task(self, task: Document) -> None:
        waits, state, commands = task.get("waits"), "", tuple[str, ...]()
        if waits and (waits["kind"] != WaitKind.OTHER or task["at_rest"] or task["waiting_for"]):
            # Overrides for other waits, such as --no-windows, are not suggested as the next step.
            if waits["kind"] in {WaitKind.APPROVAL, WaitKind.PAUSE}:
                answers = [one for at, one in enumerate(waits["actions"]) if not at or one == WaitAction.REJECT]
                commands = commands_for(answers, waits["evidence"])
            state = f"waiting for {waits['reason']}"
        elif task["aborting"]:
            state = "aborting at the next safe point"
        elif task.get("paused"):
            state = "pausing before the next node"
        if state != self._state:
            self._state = state
            self._say(state or "continuing", *commands[:1])
            for line in commands[1:]:
                self._say("or reject the canary", line)
        elif waits and not state and time.monotonic() > self._said_s + _SILENT_MAX_S:
            self._say(f"still waiting for {waits['reason']}")

    def _say(self, words: str, command: str = "") -> None:
        self._said_s = time.monotonic()
        log(words, command)
