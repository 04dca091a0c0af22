"""The rejection of a canary in the database: the request, and the write that turns the upgrade round."""

from __future__ import annotations

from sqlalchemy import ColumnElement, select, update

from shardlift.model import StepStatus, SubStep, Task, TaskStatus
from shardlift.store.database import Database, write_rows
from shardlift.store.interruptions import add_failure, set_wait
from shardlift.store.tables import node, setting_change, step, task
from shardlift.store.way_back import WayBackJournal, insert_way_back


def _runs(task_id: str) -> tuple[ColumnElement[bool], ...]:
    return task.c.id == task_id, task.c.status == str(TaskStatus.RUNNING), ~task.c.aborting


async def request_rejection(database: Database, task_id: str) -> bool:
    """Reject the canary. Returns False if an approval, an abort or a failure has come first.

    The task ends its pause, and does not wait for its turn again.
    """
    goes_on = {"paused": False, "at_rest": False, "hold_until": None, "waiting_for": None}
    waits = select(step.c.node).where(step.c.task_id == task_id, step.c.status == str(StepStatus.RUNNING)).exists()
    rejected = update(task).where(*_runs(task_id), ~task.c.approved, waits)
    rejected = rejected.values(rejected=True, revision=task.c.revision + 1, **goes_on)
    return await write_rows(database, rejected) == 1


class RejectionJournal(WayBackJournal):
    """Adds what only a rejection writes."""

    async def reject(self, back: Task, message: str) -> bool:
        """End the upgrade as FAILED for good, and store the rejection. Returns False if an abort has come first.

        The rejection takes over the open rows of the undo log: the canary's exclusion, and the backup on its host.
        Until it succeeds, the database says that the canary has the new image.
        """
        upgrade, at, (canary,) = back.plan.undoes, back.created_at, back.plan.nodes
        assert upgrade is not None, "a rejection undoes an upgrade"
        ended = {"status": str(TaskStatus.FAILED), "fail_message": message, "ended_at": at, "waiting_for": None}
        turn = update(task).where(*_runs(upgrade), task.c.rejected).values(**ended, revision=task.c.revision + 1)
        revision = select(task.c.revision).where(task.c.id == upgrade).scalar_subquery()
        image = select(task.c.image_id).where(task.c.id == upgrade).scalar_subquery()
        failed = {"status": str(StepStatus.FAILED), "desc": message, "evidence": {"error": message}, "progress": {}}
        waits = (step.c.task_id == upgrade, step.c.status == str(StepStatus.RUNNING))
        left = (setting_change.c.task_id == upgrade, ~setting_change.c.restored)
        async with self._fenced() as connection:
            if (await connection.execute(turn)).rowcount != 1:
                return False
            await set_wait(connection, upgrade, None, at)
            if (
                await connection.execute(update(step).where(*waits).values(**failed, end=at, revision=revision))
            ).rowcount:
                await add_failure(connection, upgrade, canary.name, SubStep.CLUSTER_REJOIN, cause=message, at=at)
            await connection.execute(update(node).where(node.c.id == canary.node_id).values(image_id=image))
            await insert_way_back(connection, back)
            await connection.execute(update(setting_change).where(*left).values(task_id=back.id))
        return True
