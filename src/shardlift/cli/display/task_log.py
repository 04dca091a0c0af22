"""Task progress as a log on stderr, with one timestamped line per significant event."""

import time
from typing import TYPE_CHECKING

from shardlift.cli.display.screen import print_log_line
from shardlift.cli.display.task_tracker import TaskTracker, describe_host_work, format_elapsed_time, is_step_done
from shardlift.messages.formatting import format_size, pluralize
from shardlift.messages.remedy import Remedy
from shardlift.model import StepStatus, SubStep, WaitAction, WaitKind, build_wait_commands
from shardlift.model.sub_step import STOPPING
from shardlift.model.wait import ABSENT_NODES, CANARY_PROBLEM, SNAPSHOT_SUBJECT, CanaryProblem
from shardlift.summary.wording import format_count

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_STOP_HEARTBEAT_INTERVAL_S = 20  # a stop usually takes a few seconds
_HEARTBEAT_INTERVAL_S = 120  # after this long without output, log what the task is waiting for


class TaskLog:
    """Prints a task's events as log lines.

    If `verbose` is true, every sub-step is logged. Only events after the task revision `since` are logged. It defaults
    to the current revision.
    """

    def __init__(self, tracker: TaskTracker, *, verbose: bool, since: int | None = None) -> None:
        self._tracker = tracker
        self._verbose = verbose
        since = tracker.task["revision"] if since is None else since
        started = [row for rows in tracker.nodes.values() for row in rows if row["status"] != StepStatus.WAITING]
        self._first = [row for row in started if row["revision"] > since or not is_step_done(row)]
        self._is_new = all(row["revision"] > since for row in started)
        self._done = {name for name, rows in tracker.nodes.items() if is_step_done(rows[-1])}
        self._done -= {row["node"] for row in self._first}
        self._logged_events: dict[str, set[object]] = {}
        self._state, self._last_logged_s = "", time.monotonic()

    def print_header(self) -> None:
        task = self._tracker.task
        live = self._tracker.live
        cluster = self._tracker.summarized_task["cluster_name"]
        subject = f"{cluster}: {live['title']}" if live and live["title"] else "the task"
        how = "started" if self._is_new else f"is at {len(self._done)} of {pluralize(task['nodes_total'], 'node')}"
        print_log_line(f"{subject} {how}, task {task['task_id']} (times in UTC)")

    def print_new_events(self) -> None:
        """Print the events since the last call."""
        rows, self._first = [*self._first, *self._tracker.pop_changed_steps()], []
        for row in sorted(rows, key=lambda row: (row["status"] == StepStatus.RUNNING, row["end"] or "")):
            if self._verbose:
                self._log_sub_step(row)
            if event := self._describe_event(row):
                self._log_once(row, event if row["order"] == SubStep.NODE_REPLACEMENT else "event", event)
            if not self._verbose and row["status"] == StepStatus.RUNNING and ABSENT_NODES in row["progress"]:
                self._log_once(row, ABSENT_NODES, f"waiting for {row['progress']['waiting_for']}")
        if self._tracker.is_running:
            self._log_task_state(self._tracker.task)

    def _log_sub_step(self, row: api.StepDocument) -> None:
        name = f"{row['order']} {row['name']}"
        reason = row["progress"].get("waiting_for")
        if row["progress"].get("kind") == WaitKind.HOST and row["progress"].get("commands"):
            reason = "work on the host"  # the task's state shows the commands
        reason = row["progress"].get(SNAPSHOT_SUBJECT, reason)  # and a snapshot's progress
        if row["status"] == StepStatus.SUCCESS:
            self._log_once(row, "ends", f"{name}: done in {format_elapsed_time(row['begin'], row['end'])}")
        elif row["status"] == StepStatus.RUNNING:
            self._log_once(row, "begins", f"{name}: started")
            if reason:
                self._log_once(row, reason, f"{name}: waiting for {reason}")

    def _describe_event(self, row: api.StepDocument) -> str:
        order = row["order"]
        progress = row["progress"]
        if row["status"] == StepStatus.FAILED:
            return f"{row['name']} failed: {row['desc']}"
        if row["status"] == StepStatus.RUNNING and order == SubStep.DATA_MIGRATION and progress.get("shards_left"):
            copies = format_count(progress["shards_left"], "copy", "copies")
            bytes_left = progress.get("bytes_left")
            return f"evacuating {copies}{f' ({format_size(bytes_left)})' if bytes_left else ''}"
        policy = self._tracker.task["policy"]
        is_host_work = order == SubStep.NODE_REPLACEMENT and (policy["script"] or policy["reboot"])
        if is_host_work and row["status"] == StepStatus.RUNNING and progress.get("kind") != WaitKind.HOST:
            return f"waiting for {progress['waiting_for']}" if progress.get("waiting_for") else ""
        return self._describe_result(row) if is_step_done(row) else ""

    def _describe_result(self, row: api.StepDocument) -> str:
        tracker = self._tracker
        order = row["order"]
        if host_work := describe_host_work(tracker.task, row):
            return f"{host_work[:1].lower()}{host_work[1:]}".removesuffix(".")
        if order == SubStep.NODE_START:
            downtime = tracker.format_node_downtime(row["node"])
            return f"started{downtime and f' after {downtime}'}"
        if order == SubStep.CLUSTER_REJOIN:
            version = row["evidence"].get("version")  # as reported by the node
            return f"rejoined running {version}" if version else "rejoined"
        if order == SubStep.TASK_STATUS_UPDATE and row["node"] not in self._done:
            self._done.add(row["node"])
            return f"done, {len(self._done)} of {tracker.task['nodes_total']}"
        how = "was killed after the stop timeout" if row["evidence"].get("killed") else "stopped"
        return how if order == SubStep.NODE_SHUTDOWN else ""

    def _log_once(self, row: api.StepDocument, description: str, message: str) -> None:
        logged = self._logged_events.setdefault(row["node"], set())
        key = (row["order"], row["attempts"], row["status"], description)
        if key not in logged:
            logged.add(key)
            self._log_line(f"{row['node']}: {message}")

    def _log_task_state(self, task: api.TaskDocument) -> None:
        wait = task["waits"]
        wait = None if wait and task["aborting"] and wait["kind"] == WaitKind.APPROVAL else wait  # too late to approve
        state = ""
        commands = tuple[str, ...]()
        if wait and (wait["kind"] != WaitKind.OTHER or task["at_rest"] or task["waiting_for"]):
            # Overrides for other waits, such as --no-windows, are not suggested as the next step.
            if wait["kind"] in {WaitKind.APPROVAL, WaitKind.PAUSE}:
                actions = [action for at, action in enumerate(wait["actions"]) if not at or action == WaitAction.REJECT]
                commands = build_wait_commands(actions, wait["evidence"])
            if wait["evidence"].get(CANARY_PROBLEM) in {CanaryProblem.DOWN, CanaryProblem.UNRESPONSIVE}:
                commands = ()
            state = Remedy(f"waiting for {wait['reason']}", wait["evidence"].get("commands", ()))
        elif task["aborting"]:
            state = "aborting at the next safe point"
        elif task["paused"]:
            state = "pausing before the next node"
        key = wait["evidence"].get(SNAPSHOT_SUBJECT, state) if wait and state else state  # without the progress
        if key != self._state:
            is_first, self._state = not self._state, key
            summary = self._tracker.summary
            # Unlike the summary, a recorded wait is outdated if no process was watching the canary.
            is_canary = self._tracker.operator_wait_kind == WaitKind.APPROVAL
            if is_first and is_canary and summary and summary["state"] == "trouble":
                state, commands = summary["sentence"], ()
            self._log_line(state or "continuing", *commands[:1])
            for line in commands[1:]:
                self._log_line("or reject the canary", line)
        elif (
            wait
            and (not state or key != state)
            and time.monotonic() > self._last_logged_s + _get_heartbeat_interval_s(wait)
        ):
            self._log_line(f"still waiting for {wait['reason']}")

    def _log_line(self, message: str, command: str = "") -> None:
        self._last_logged_s = time.monotonic()
        print_log_line(message, command)


def _get_heartbeat_interval_s(wait: api.WaitDocument) -> float:
    return _STOP_HEARTBEAT_INTERVAL_S if STOPPING in wait["evidence"] else _HEARTBEAT_INTERVAL_S
