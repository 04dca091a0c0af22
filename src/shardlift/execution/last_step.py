"""The last sub-step of a task, which stays RUNNING until the task ends.

After the last node, the task may wait a long time for the engine to move shards. If all sub-steps were SUCCESS during
that time, clients would assume that the cluster is idle. The journal therefore ends this sub-step and the task in one
transaction. Until then, its progress marks the work as done, so that a restarted executor does not repeat it.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from datetime import datetime

from shardlift.model import WORK_DONE_AT, StepRow, StepStatus, SubStep, Task, Wait, WaitKind
from shardlift.model.breakage import BROKEN
from shardlift.model.lifecycle import POLICY_ERRORS, PolicyError
from shardlift.store.journal import Journal

Rows = dict[tuple[str, int], StepRow]

_STABILITY = "the cluster to stabilize"


def index_step_rows(task: Task) -> Rows:
    """Return the task's sub-step rows, keyed by node and order.

    A last sub-step that is still open counts as SUCCESS, because its work is done.
    """
    done = (replace(row, status=StepStatus.SUCCESS) if row.is_work_done else row for row in task.steps)
    return {(row.node, row.order): row for row in done}


def is_last_step(rows: Rows, node: str, order: int) -> bool:
    """Return whether this is the task's final sub-step and all others are done."""
    others = (row for key, row in rows.items() if key != (node, order))
    return order == SubStep.TASK_STATUS_UPDATE and all(row.status is StepStatus.SUCCESS for row in others)


@dataclass(slots=True)
class LastStep:
    """The task's final sub-step and its reported progress. `node` is None until work on the last node is done."""

    journal: Journal
    task_id: str
    node: str | None = None
    done_at: str = ""
    waiting_for: str = ""
    policy_errors: tuple[PolicyError, ...] = ()
    broken: tuple[str, ...] = ()

    @classmethod
    def from_task(cls, journal: Journal, task: Task) -> LastStep:
        """Restore the final sub-step that an earlier executor of the task left open, if any."""
        row = next((row for row in task.steps if row.is_work_done), None)
        if row is None:
            return cls(journal, task.id)
        return cls(journal, task.id, row.node, str(row.progress[WORK_DONE_AT]), str(row.progress.get("waiting_for")))

    @property
    def result(self) -> tuple[str, Mapping[str, object]] | None:
        """The node and the evidence to record when the sub-step ends, or None if it is not open."""
        errors = {POLICY_ERRORS: [asdict(error) for error in self.policy_errors]} if self.policy_errors else {}
        broken = {BROKEN: list(self.broken)} if self.broken else {}
        return None if self.node is None else (self.node, {WORK_DONE_AT: self.done_at, **errors, **broken})

    async def mark_work_done(self, node: str, at: datetime) -> None:
        """Record that the last sub-step's work is done, but leave its status as RUNNING."""
        self.node, self.done_at = node, at.isoformat()
        self.waiting_for = _STABILITY
        await self.journal.record_work_done(self.task_id, node, at, self._progress)

    @property
    def _progress(self) -> Mapping[str, object]:
        return {WORK_DONE_AT: self.done_at, "waiting_for": self.waiting_for}

    async def report_wait(self, waiting_for: str | None) -> None:
        """Record the reason that the task has not ended yet.

        If `waiting_for` is None, the task is reported as waiting for the cluster to stabilize.
        """
        waiting_for = waiting_for or _STABILITY
        if self.node is None or waiting_for == self.waiting_for:
            return
        self.waiting_for = waiting_for
        await self.journal.record_progress(self.task_id, self.node, SubStep.TASK_STATUS_UPDATE, self._progress)

    async def report_spare_node_wait(self, waiting_for: str | None) -> None:
        """Record the reason that a spare node has not been removed yet.

        The reason is stored on the task as well as on its last sub-step, because that sub-step may not be running.
        """
        await self.journal.record_wait(self.task_id, Wait(WaitKind.OTHER, waiting_for) if waiting_for else None)
        await self.report_wait(waiting_for)
