"""Database writes for canaries: holding one, releasing it, and the switch from its upgrade to its rejection."""

from datetime import datetime

from sqlalchemy import Update, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import StepStatus, SubStep, Task, TaskStatus
from shardlift.model.held_canary import HeldCanary
from shardlift.model.task import IMAGE_CHANGING_KINDS, make_rejection_id
from shardlift.store.cluster_status import make_task_conflict_error
from shardlift.store.codec import encode_held_canary
from shardlift.store.database import Database, fetch_column, write_rows
from shardlift.store.interruptions import add_failure, record_wait_interruption
from shardlift.store.journal import record_task_end
from shardlift.store.rollback_journal import RollbackJournal, insert_recovery_task
from shardlift.store.tables import cluster, node, setting_change, step, task


async def request_rejection(database: Database, task_id: str, at: datetime | None = None) -> bool:
    """Mark the canary as rejected. Return False if the task was already approved, was aborted or has failed.

    A paused task is resumed, and bypasses the queue.
    """
    resumed = {"paused": False, "at_rest": False, "hold_until": None, "waiting_for": None, "resumed_at": at}
    is_running = select(step.c.node).where(step.c.task_id == task_id, step.c.status == str(StepStatus.RUNNING)).exists()
    is_undecided = (task.c.status == str(TaskStatus.RUNNING), ~task.c.aborting, ~task.c.approved)
    rejected = update(task).where(task.c.id == task_id, *is_undecided, is_running)
    rejected = rejected.values(rejected=True, revision=task.c.revision + 1, **resumed)
    return await write_rows(database, rejected) == 1


async def reject_held_canary(database: Database, rejection: Task, message: str) -> bool:
    """Store the rejection of a canary whose upgrade has ended. Return False if that canary is no longer held.

    Raises BusyError if another task is running.
    """
    upgrade = rejection.plan.undoes
    try:
        async with database.write() as connection:
            if not await _lock_idle_holder(connection, upgrade):
                return False
            noted = task.c.fail_message + f"; {message}"
            await connection.execute(update(task).where(task.c.id == upgrade).values(fail_message=noted))
            await _switch_to_rejection(connection, rejection)
    except IntegrityError:
        raise make_task_conflict_error(rejection.cluster_id) from None
    return True


async def reopen_rejection(database: Database, upgrade: Task) -> None:
    """Allow a retry of the upgrade's aborted rejection, if its canary is still held."""
    async with database.write() as connection:
        if await _lock_idle_holder(connection, upgrade.id):
            await connection.execute(update(task).where(task.c.id == upgrade.rejection_id).values(aborting=False))


async def release_held_canary(connection: AsyncConnection, upgrade_id: str) -> bool:
    """Approve the held canary, so that the runner lifts its exclusion. Return False if it is no longer held."""
    if not await _lock_idle_holder(connection, upgrade_id):
        return False
    revised = update(task).values(revision=task.c.revision + 1)
    await connection.execute(
        update(cluster).where(cluster.c.canary_task_id == upgrade_id).values(encode_held_canary(None))
    )
    await connection.execute(revised.where(task.c.id == upgrade_id, ~task.c.rejected).values(approved=True))
    await connection.execute(revised.where(task.c.id == make_rejection_id(upgrade_id)).values(aborting=True))
    return True


async def record_rejection_problem(database: Database, upgrade_id: str, problem: str) -> None:
    """Add to the message of an aborted upgrade why its canary was not rejected."""
    noted = update(task).where(task.c.id == upgrade_id).values(fail_message=task.c.fail_message + f"; {problem}")
    await write_rows(database, noted.values(revision=task.c.revision + 1))


async def _lock_idle_holder(connection: AsyncConnection, upgrade_id: str | None) -> bool:
    """Return whether the upgrade's canary is held, and neither the upgrade nor a rejection is running."""
    holder = select(cluster.c.id).where(cluster.c.canary_task_id == upgrade_id).with_for_update(key_share=True)
    if (cluster_id := await connection.scalar(holder)) is None:
        return False
    is_deciding = (task.c.status == str(TaskStatus.RUNNING), task.c.kind.in_(map(str, IMAGE_CHANGING_KINDS)))
    return await connection.scalar(select(task.c.id).where(task.c.cluster_id == cluster_id, *is_deciding)) is None


def _build_hold_statement(cluster_id: str, held: HeldCanary | None) -> Update:
    return update(cluster).where(cluster.c.id == cluster_id).values(encode_held_canary(held))


async def _switch_to_rejection(connection: AsyncConnection, rejection: Task) -> None:
    """Store the rejection task, which inherits the upgrade's open undo log entries.

    Those cover the canary's allocation exclusion and the backup on its host. The canary is recorded as held, and as
    running the new image, until the rejection succeeds.
    """
    upgrade, (canary,) = rejection.plan.undoes, rejection.plan.nodes
    assert upgrade is not None, "a rejection undoes an upgrade"
    image = select(task.c.image_id).where(task.c.id == upgrade).scalar_subquery()
    unrestored = (setting_change.c.task_id == upgrade, ~setting_change.c.restored)
    await connection.execute(update(task).where(task.c.id == upgrade).values(rejected=True))
    await connection.execute(update(node).where(node.c.id == canary.node_id).values(image_id=image))
    await connection.execute(
        _build_hold_statement(rejection.cluster_id, HeldCanary(canary.name, upgrade, rejection.image_id))
    )
    await insert_recovery_task(connection, rejection)
    await connection.execute(update(setting_change).where(*unrestored).values(task_id=rejection.id))


class RejectionJournal(RollbackJournal):
    """A task journal that also records what becomes of an unapproved canary."""

    async def load_begun_steps(self, task_id: str, name: str) -> frozenset[int]:
        """Return the sub-steps that have started on a node. A revert of the node resets them."""
        query = select(step.c.order).where(step.c.task_id == task_id, step.c.node == name, step.c.begin.is_not(None))
        return frozenset(await fetch_column(self._database, query))

    async def record_held_canary(self, held: HeldCanary | None) -> None:
        await self._write_rows(_build_hold_statement(self.lease.cluster_id, held))

    async def reject(self, rejection: Task, message: str) -> None:
        """Mark the running upgrade as permanently FAILED, and store the rejection task."""
        upgrade, at, (canary,) = rejection.plan.undoes, rejection.created_at, rejection.plan.nodes
        assert upgrade is not None, "a rejection undoes an upgrade"
        revision = select(task.c.revision).where(task.c.id == upgrade).scalar_subquery()
        failed = {"status": str(StepStatus.FAILED), "desc": message, "evidence": {"error": message}, "progress": {}}
        is_running = (step.c.task_id == upgrade, step.c.status == str(StepStatus.RUNNING))
        async with self._open_fenced_transaction() as connection:
            await record_wait_interruption(connection, upgrade, None, at)
            await record_task_end(connection, upgrade, TaskStatus.FAILED, message, at, rejected=True)
            if (
                await connection.execute(update(step).where(*is_running).values(**failed, end=at, revision=revision))
            ).rowcount:
                await add_failure(connection, upgrade, canary.name, SubStep.CLUSTER_REJOIN, cause=message, at=at)
            await _switch_to_rejection(connection, rejection)
