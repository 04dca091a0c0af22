"""Database writes for canary rejection: the request, and the switch from the upgrade to the rejection task."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import ColumnElement, select, update

from shardlift.model import StepStatus, SubStep, Task, TaskStatus
from shardlift.store.database import Database, write_rows
from shardlift.store.interruptions import add_failure, record_wait_interruption
from shardlift.store.rollback_journal import RollbackJournal, insert_recovery_task
from shardlift.store.tables import node, setting_change, step, task


def _build_running_task_filter(task_id: str) -> tuple[ColumnElement[bool], ...]:
    return task.c.id == task_id, task.c.status == str(TaskStatus.RUNNING), ~task.c.aborting


async def request_rejection(database: Database, task_id: str, at: datetime | None = None) -> bool:
    """Mark the canary as rejected. Return False if the task was already approved, was aborted or has failed.

    A paused task is resumed, and bypasses the queue.
    """
    resumed = {"paused": False, "at_rest": False, "hold_until": None, "waiting_for": None, "resumed_at": at}
    is_running = select(step.c.node).where(step.c.task_id == task_id, step.c.status == str(StepStatus.RUNNING)).exists()
    rejected = update(task).where(*_build_running_task_filter(task_id), ~task.c.approved, is_running)
    rejected = rejected.values(rejected=True, revision=task.c.revision + 1, **resumed)
    return await write_rows(database, rejected) == 1


class RejectionJournal(RollbackJournal):
    """A task journal that also records the rejection of a canary."""

    async def reject(self, rejection: Task, message: str) -> bool:
        """Mark the upgrade as permanently FAILED and store the rejection task.

        Returns False if the upgrade has already been aborted.

        The rejection task inherits the upgrade's open undo log entries, which cover the canary's allocation exclusion
        and the backup on its host. The canary is recorded as running the new image until the rejection succeeds.
        """
        upgrade, at, (canary,) = rejection.plan.undoes, rejection.created_at, rejection.plan.nodes
        assert upgrade is not None, "a rejection undoes an upgrade"
        ended = {"status": str(TaskStatus.FAILED), "fail_message": message, "ended_at": at, "waiting_for": None}
        end_upgrade = (
            update(task)
            .where(*_build_running_task_filter(upgrade), task.c.rejected)
            .values(**ended, revision=task.c.revision + 1)
        )
        revision = select(task.c.revision).where(task.c.id == upgrade).scalar_subquery()
        image = select(task.c.image_id).where(task.c.id == upgrade).scalar_subquery()
        failed = {"status": str(StepStatus.FAILED), "desc": message, "evidence": {"error": message}, "progress": {}}
        is_running = (step.c.task_id == upgrade, step.c.status == str(StepStatus.RUNNING))
        unrestored = (setting_change.c.task_id == upgrade, ~setting_change.c.restored)
        async with self._open_fenced_transaction() as connection:
            if (await connection.execute(end_upgrade)).rowcount != 1:
                return False
            await record_wait_interruption(connection, upgrade, None, at)
            if (
                await connection.execute(update(step).where(*is_running).values(**failed, end=at, revision=revision))
            ).rowcount:
                await add_failure(connection, upgrade, canary.name, SubStep.CLUSTER_REJOIN, cause=message, at=at)
            await connection.execute(update(node).where(node.c.id == canary.node_id).values(image_id=image))
            await insert_recovery_task(connection, rejection)
            await connection.execute(update(setting_change).where(*unrestored).values(task_id=rejection.id))
        return True
