"""Polling of a task's state for display.

Polling is throttled, so a task that changes rapidly does not increase the load on the server.
"""

import math
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration
from shardlift.model import StepStatus, SubStep, TaskStatus, WaitKind
from shardlift.model.task import WORK_DONE_AT
from shardlift.model.wait import OPERATOR_WAITS

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

WAIT_S = 10
_SUMMARY_S = 5
# Computing an ETA costs the server time per node, and a summary costs more. Both use the thread that runs the upgrade.
_THROTTLE_PER_NODE_S = 0.002
_THROTTLE_MIN_S = 0.2
_THROTTLE_MAX_S = 2.0
_SUMMARY_PER_NODE_S = 0.02


class TaskTracker:
    """The last known state of a task.

    `nodes` maps each node to its sub-steps, in plan order. `summary` and `live` are None until they are fetched. All
    attributes may be read from another thread.
    """

    def __init__(self, task: api.TaskDocument) -> None:
        self.task = task
        self.summarized_task = task  # the last state that came with a summary
        self.nodes: dict[str, list[api.StepDocument]] = {}
        for row in task["steps"]:
            self.nodes.setdefault(row["node"], []).append(row)
        self._changed: list[api.StepDocument] = []
        self._summary_key = self._get_summary_key() if task["summary"] else None
        self._summary_s = time.monotonic() if task["summary"] else -math.inf

    @property
    def summary(self) -> api.SummaryDocument | None:
        return self.summarized_task["summary"]

    @property
    def live(self) -> api.LiveDocument | None:
        return self.summarized_task["live"]

    @property
    def is_running(self) -> bool:
        return bool(self.task["status"] == TaskStatus.RUNNING)

    @property
    def operator_wait_kind(self) -> str:
        """The kind of operator action that the task is waiting for, or an empty string."""
        kind = get_wait_kind(self.task)
        is_outdated = self.task["aborting"] and kind != WaitKind.HOST  # the runner has not noticed the abort yet
        return kind if kind in OPERATOR_WAITS and not is_outdated else ""

    def get_full_task(self) -> api.TaskDocument:
        """Return the task with all its sub-steps."""
        return {**self.task, "steps": [row for rows in self.nodes.values() for row in rows]}

    def pop_changed_steps(self) -> list[api.StepDocument]:
        """Return the sub-steps that have changed since the last call."""
        changed, self._changed = self._changed, []
        return changed

    def update(self, task: api.TaskDocument) -> None:
        """Merge a newer task state, which may omit unchanged sub-steps."""
        for row in task["steps"]:
            rows = self.nodes[row["node"]]
            at = next(at for at, old in enumerate(rows) if old["order"] == row["order"])
            if rows[at] != row:
                rows[at] = row
                self._changed.append(row)
        self.task = task

    def wait_for_change(self, client: NativeApiClient, *, rest: bool = True, wait_s: int = WAIT_S) -> None:
        """Wait for the task to change, and update the tracked state.

        If `rest` is true, sleep first to throttle polling. The delay grows with the number of nodes, so one update may
        combine several changes.
        """
        if rest:
            client.sleep(min(max(self.task["nodes_total"] * _THROTTLE_PER_NODE_S, _THROTTLE_MIN_S), _THROTTLE_MAX_S))
        self.update(self._fetch_changes(client, wait_s=wait_s))

    def get_summary_delay_s(self) -> float:
        """Return the number of seconds until the summary should be refreshed.

        The summary is refreshed periodically, and sooner if a task field that affects it has changed.
        """
        rest_s = self.task["nodes_total"] * _SUMMARY_PER_NODE_S
        key = self._get_summary_key()
        if self._summary_key is None or key[0] != self._summary_key[0]:
            return 0
        due_s: float = self._summary_s + (max(rest_s, _SUMMARY_S) if key == self._summary_key else rest_s)
        return max(due_s - time.monotonic(), 0)

    def refresh_summary(self, client: NativeApiClient) -> None:
        """Fetch the task's summary. On a server error, clear it so that the view continues without one."""
        try:
            task = self._fetch_changes(client, wait_s=0, summary=True)
        except ShardliftError:
            self.summarized_task = {**self.summarized_task, "summary": None}
        else:
            self.summarized_task = task
            self.update(task)
        # The server reads the task before the cluster, so the summary is at least as new as the task.
        self._summary_key, self._summary_s = self._get_summary_key(), time.monotonic()

    def _fetch_changes(self, client: NativeApiClient, **query: object) -> api.TaskDocument:
        return client.get(
            "tasks", self.task["task_id"], after_revision=self.task["revision"], changed_only=True, **query
        )

    def _get_summary_key(self) -> tuple[object, ...]:
        """Return a tuple of the task fields that affect the summary, for change detection.

        The first element groups the fields that trigger an immediate refresh when they change.
        """
        task = self.task
        wait_reason = task["waits"]["reason"] if task["waits"] and self.operator_wait_kind else ""
        urgent = (task["status"], wait_reason, task["paused"], task["aborting"])
        return urgent, task["phase"], task["nodes_completed"], task["away_nodes"]

    def format_node_downtime(self, node: str) -> str:
        """Format a node's downtime, from its shutdown to its startup.

        Return an empty string if that period included manual work or a retry.
        """
        rows = self.nodes[node][SubStep.NODE_SHUTDOWN : SubStep.CLUSTER_REJOIN]
        by_hand = self.task["policy"]["by_hand"]
        if by_hand or not rows or any(row["attempts"] > 1 or row["status"] != StepStatus.SUCCESS for row in rows):
            return ""
        return format_elapsed_time(rows[0]["begin"], rows[-1]["end"])


def get_wait_kind(document: api.TaskDocument | api.UpgradePathDocument) -> str:
    """Return the kind of wait of a task or an upgrade path, or an empty string if it is not waiting."""
    return document["waits"]["kind"] if document["waits"] else ""


def is_step_done(row: api.StepDocument) -> bool:
    """Return whether a sub-step has completed.

    The status alone is not enough, because a task's last sub-step stays RUNNING until the task ends.
    """
    return row["status"] == StepStatus.SUCCESS or (
        row["status"] == StepStatus.RUNNING and WORK_DONE_AT in row["progress"]
    )


def format_elapsed_time(begin: str | None, end: str | None) -> str:
    """Format the duration between two API timestamps. The end defaults to now."""
    if begin is None:
        return ""
    last = datetime.fromisoformat(end) if end else datetime.now(UTC)
    return format_duration((last - datetime.fromisoformat(begin)).total_seconds())


def describe_host_work(task: api.TaskDocument, row: api.StepDocument) -> str:
    """Return the result of a restart's script and reboot if `row` is that finished sub-step, or an empty string."""
    policy = task["policy"]
    is_done = row["order"] == SubStep.NODE_REPLACEMENT and row["status"] == StepStatus.SUCCESS
    return str(row["desc"]) if is_done and (policy["script"] or policy["reboot"]) else ""
