"""The last sub-step of a task: it stays RUNNING until the task ends.

After the last node the engine may move shards for a long time, and the task waits for that. If all sub-steps were
SUCCESS meanwhile, a client would take the cluster for idle. So the journal ends this sub-step and the task in one
transaction. Until then its progress says that its work is done, so that a restarted executor does not repeat it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.model import WORK_DONE_AT, StepRow, StepStatus, SubStep, Task, Wait, WaitKind
from shardlift.store.journal import Journal

Rows = dict[tuple[str, int], StepRow]


def rows_of(task: Task) -> Rows:
    """Return the rows by node and order. The open sub-step counts as SUCCESS: there is no work left in it."""
    done = (replace(row, status=StepStatus.SUCCESS) if row.work_done else row for row in task.steps)
    return {(row.node, row.order): row for row in done}


def is_last(rows: Rows, node: str, order: int) -> bool:
    """Whether all other sub-steps of the task are done."""
    others = (row for key, row in rows.items() if key != (node, order))
    return order == SubStep.TASK_STATUS_UPDATE and all(row.status is StepStatus.SUCCESS for row in others)


@dataclass(slots=True)
class LastStep:
    """The open sub-step of `node`, and what it reports. `node` is None until the work on the last node is done."""

    journal: Journal
    task_id: str
    node: str | None = None
    done_at: str = ""
    waiting_for: str = ""

    @classmethod
    def of(cls, journal: Journal, task: Task) -> LastStep:
        """Return what an earlier executor of this task has left open, if anything."""
        row = next((row for row in task.steps if row.work_done), None)
        if row is None:
            return cls(journal, task.id)
        return cls(journal, task.id, row.node, str(row.progress[WORK_DONE_AT]), str(row.progress.get("waiting_for")))

    @property
    def ended(self) -> tuple[str, Mapping[str, object]] | None:
        """Return the node and the evidence with which the sub-step ends."""
        return None if self.node is None else (self.node, {WORK_DONE_AT: self.done_at})

    async def keep_open(self, node: str, at: datetime) -> None:
        """Note that the work of the last sub-step is done."""
        self.node, self.done_at = node, at.isoformat()
        await self.report(None)

    async def report(self, waiting_for: str | None) -> None:
        """Report what the task waits for before it ends. None is for the usual reason."""
        waiting_for = waiting_for or "the cluster to stabilize"
        if self.node is None or waiting_for == self.waiting_for:
            return
        self.waiting_for = waiting_for
        progress = {WORK_DONE_AT: self.done_at, "waiting_for": waiting_for}
        await self.journal.progress(self.task_id, self.node, SubStep.TASK_STATUS_UPDATE, progress)

    async def report_spare(self, waiting_for: str | None) -> None:
        """Report why a spare node is still there: for the task too, because the sub-step may not be open."""
        await self.journal.waiting(self.task_id, Wait(WaitKind.OTHER, waiting_for) if waiting_for else None)
        await self.report(waiting_for)
