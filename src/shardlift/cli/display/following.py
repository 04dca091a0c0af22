"""Polling of a task for display, with a server load that does not depend on how fast the task changes."""

from __future__ import annotations

import math
import time
from datetime import UTC, datetime

from shardlift.cli.connection.client import Client, Document
from shardlift.errors import ShardliftError
from shardlift.model import StepStatus, SubStep, TaskStatus
from shardlift.model.task import WORK_DONE_AT
from shardlift.model.wait import FOR_PEOPLE
from shardlift.text.readable import duration

WAIT_S, _SUMMARY_S = 10, 5
# Computing an ETA costs the server time per node, and a summary costs more. Both use the thread that runs the upgrade.
_REST_PER_NODE_S, _REST_MAX_S, _SUMMARY_PER_NODE_S = 0.002, 2.0, 0.02


class Followed:
    """The last known state of a task. `nodes` maps each node to its sub-steps, in plan order.

    `summary` and `live` are empty until fetched, and always with older servers. Another thread may read all attributes.
    """

    def __init__(self, task: Document) -> None:
        self.task = task
        self.told = task  # the last state that came with a summary
        self.nodes: dict[str, list[Document]] = {}
        for row in task["steps"]:
            self.nodes.setdefault(row["node"], []).append(row)
        self._changed: list[Document] = []
        self._summary_of = self._turn() if self.summary else None
        self._summary_s = time.monotonic() if self.summary else -math.inf

    @property
    def summary(self) -> Document:
        return self.told.get("summary") or {}

    @property
    def live(self) -> Document:
        return self.told.get("live") or {}

    @property
    def runs(self) -> bool:
        return bool(self.task["status"] == TaskStatus.RUNNING)

    @property
    def waits_for_people(self) -> str:
        """The kind of operator action that the task is waiting for, or an empty string."""
        kind: str = (self.task.get("waits") or {}).get("kind", "")
        return kind if kind in FOR_PEOPLE else ""

    def whole(self) -> Document:
        """Return the task with all its sub-steps."""
        return self.task | {"steps": [row for rows in self.nodes.values() for row in rows]}

    def take_changes(self) -> list[Document]:
        """Return the sub-steps that have changed since the last call."""
        changed, self._changed = self._changed, []
        return changed

    def update(self, task: Document) -> None:
        """Merge a newer task state, which may omit unchanged sub-steps."""
        for row in task["steps"]:
            rows = self.nodes[row["node"]]
            at = next(at for at, old in enumerate(rows) if old["order"] == row["order"])
            if rows[at] != row:
                rows[at] = row
                self._changed.append(row)
        self.task = task

    def wait(self, client: Client, *, rest: bool = True, wait_s: int = WAIT_S) -> None:
        """Wait for the task to change. `rest` throttles polling, so a large task's changes may be combined."""
        if rest:
            client.sleep(min(self.task["nodes_total"] * _REST_PER_NODE_S, _REST_MAX_S))
        self.update(self._ask(client, wait_s=wait_s))

    def summary_in_s(self) -> float:
        """Return the seconds until the next summary refresh: soon after a relevant change, otherwise periodic."""
        rest_s, turn = self.task["nodes_total"] * _SUMMARY_PER_NODE_S, self._turn()
        if self._summary_of is None or turn[0] != self._summary_of[0]:
            return 0
        due_s: float = self._summary_s + (max(rest_s, _SUMMARY_S) if turn == self._summary_of else rest_s)
        return max(due_s - time.monotonic(), 0)

    def ask_summary(self, client: Client) -> None:
        """Fetch the task's summary. On a server error, clear it so that the view continues without one."""
        try:
            task = self._ask(client, wait_s=0, summary=True)
        except ShardliftError:
            self.told = self.told | {"summary": None}
        else:
            self.told = task
            self.update(task)
        # The server reads the task before the cluster, so the summary is at least as new as the task.
        self._summary_of, self._summary_s = self._turn(), time.monotonic()

    def _ask(self, client: Client, **query: object) -> Document:
        return client.get(
            "tasks", self.task["task_id"], after_revision=self.task["revision"], changed_only=True, **query
        )

    def _turn(self) -> tuple[object, ...]:
        """Return the task fields that affect the summary. A change in the first item needs an immediate refresh."""
        task = self.task
        asks = task["waits"]["reason"] if self.waits_for_people else ""
        urgent = (task["status"], asks, task.get("paused"), task["aborting"])
        return urgent, task.get("phase"), task["nodes_completed"], task.get("away_nodes")

    def away(self, node: str) -> str:
        """Format the time from a node's stop to its start. Empty if it included manual work or a retry."""
        rows = self.nodes[node][SubStep.NODE_SHUTDOWN : SubStep.CLUSTER_REJOIN]
        by_hand = self.task.get("policy", {}).get("by_hand")
        if by_hand or not rows or any(row["attempts"] > 1 or row["status"] != StepStatus.SUCCESS for row in rows):
            return ""
        return between(rows[0]["begin"], rows[-1]["end"])


def is_done(row: Document) -> bool:
    """Return whether a sub-step's work is done. A task's last sub-step stays RUNNING until the task ends."""
    return row["status"] == StepStatus.SUCCESS or (
        row["status"] == StepStatus.RUNNING and WORK_DONE_AT in row["progress"]
    )


def between(begin: str | None, end: str | None) -> str:
    """Format the duration between two API timestamps. The end defaults to now."""
    if begin is None:
        return ""
    last = datetime.fromisoformat(end) if end else datetime.now(UTC)
    return duration((last - datetime.fromisoformat(begin)).total_seconds())
