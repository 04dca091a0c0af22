"""The journal of a running task. Writes are rejected if the cluster lease has a newer epoch (invariant 2)."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Executable,
    Insert,
    Row,
    Text,
    Update,
    bindparam,
    case,
    delete,
    func,
    insert,
    literal,
    select,
    update,
)
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.errors import FencedError
from shardlift.model import Node, Plan, Policy, StepStatus, SubStep, TaskStatus, Wait
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.stages import Stage
from shardlift.model.task import get_failure_cause
from shardlift.model.task_event import EventKind
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.store.access import load_access
from shardlift.store.codec import (
    decode_policy,
    decode_upgrade_periods,
    encode_plan,
    encode_policy,
    encode_upgrade_periods,
    encode_wait,
    from_row,
)
from shardlift.store.database import Database, fetch_column, fetch_rows, fetch_value
from shardlift.store.interruptions import add_failure, record_wait_interruption
from shardlift.store.leases import Lease
from shardlift.store.pending_changes import PendingChanges
from shardlift.store.scheduling import IS_KEPT_FOR_CANARY, SPARE
from shardlift.store.tables import UtcTime, cluster, node, recovery, setting_change, step, task
from shardlift.store.task_events import add_event

# These statements are built once, because every journal write uses them. PostgreSQL needs the row lock: after a plain
# SELECT, a stale write could commit after a new claim. The lock does not block lease renewals. SQLAlchemy omits it for
# SQLite, whose write transactions are exclusive.
_ARCHIVED = "archived"
_KEY_MAX = 256
_CHECK_LEASE = (
    select(cluster.c.id)
    .where(
        cluster.c.id == bindparam("lease_cluster"),
        cluster.c.epoch == bindparam("lease_epoch"),
        cluster.c.lease_owner == bindparam("lease_owner"),
    )
    .with_for_update(read=True, key_share=True)
)
# Each journal write does this first. It locks the task, so that revisions follow the order of the commits.
_BUMP_REVISION = update(task).where(task.c.id == bindparam("of_task")).values(revision=task.c.revision + 1)
_CONTROL = select(
    *task.c[
        "aborting", "paused", "approved", "approval_pending", "approval_forced", "approval_held", "rejected", "policy"
    ]
).where(task.c.id == bindparam("of_task"))
_UNRESTORED = (
    select(setting_change)
    .where(setting_change.c.cluster_id == bindparam("of_cluster"), setting_change.c.restored.is_(False))
    .order_by(setting_change.c.id.desc())
)
_REVISION = select(task.c.revision).where(task.c.id == bindparam("of_task")).scalar_subquery()
_STEPS = update(step).where(step.c.task_id == bindparam("of_task")).values(revision=_REVISION)
_OF_STEP = step.c.node == bindparam("of_node"), step.c.order == bindparam("of_order")
_STATUS = select(step.c.status).where(step.c.task_id == bindparam("of_task"), *_OF_STEP)
_STEP = _STEPS.where(*_OF_STEP)
_START_STEP = _STEP.values(
    status=str(StepStatus.RUNNING),
    begin=case(
        (step.c.status == str(StepStatus.RUNNING), func.coalesce(step.c.begin, bindparam("at", type_=UtcTime))),
        else_=bindparam("at", type_=UtcTime),
    ),
    attempts=step.c.attempts + 1,
    progress=bindparam("new_progress"),
)
_RESET = _STEPS.values(status=str(StepStatus.WAITING), end=None, progress={})
_REOPEN_STEPS = _RESET.where(
    step.c.node.in_(bindparam("of_nodes", expanding=True)),
    (step.c.order <= bindparam("last")) | (step.c.status == str(StepStatus.RUNNING)),
    step.c.status != str(StepStatus.WAITING),
)
_RESET_NODE_STEPS = _RESET.values(begin=None).where(
    step.c.node == bindparam("of_node"), step.c.status != str(StepStatus.FAILED)
)
_PROGRESS = _STEP.values(progress=bindparam("new_progress"))
_END_STEP = _STEP.values(
    status=bindparam("new_status"),
    desc=bindparam("new_desc", type_=Text),
    evidence=bindparam("new_evidence"),
    end=bindparam("at", type_=UtcTime),
    progress={},
)


@dataclass(frozen=True, slots=True)
class SettingChange:
    """An undo log entry for a change to the cluster. It is written before the change, to survive a crash.

    The meaning of the fields depends on `kind`:

    `value`: the setting was `before` (None if unset), and Shardlift set it to `ours`.
    `token`: `ours` is one item in the setting's comma-separated list.
    `limit`: like `value`, but `ours` is a comma-separated list of all values that Shardlift may have set. It is empty
    once another client has changed the setting.
    `voting`: `ours` is the node that was excluded from voting.
    `hosts`: the task has left files on the hosts.
    `kept`: the hosts have rollback data for the task.
    `repository`: the snapshot repository `key` is being registered again. `before` holds its definition.
    `traffic`: `ours` is the node that was removed from the load balancer. `before` is a comma-separated list of its
    pools, or None if they are unknown.
    """

    id: int
    task_id: str
    kind: str
    layer: str
    key: str
    before: str | None
    ours: str


@dataclass(frozen=True, slots=True)
class TaskControlState:
    """The current policy and operator requests (abort, pause, approve, reject) of a running task."""

    aborting: bool
    paused: bool
    approved: bool
    policy: Policy
    rejected: bool = False
    approval_pending: bool = False
    approval_forced: bool = False
    approval_held: bool = False


class Journal:
    """Journal writes for one cluster under one lease."""

    def __init__(self, database: Database, lease: Lease) -> None:
        self._database = database
        self.pending_changes = PendingChanges(database, lease.cluster_id)
        self.lease = lease
        self._recovery_bytes: dict[str, dict[str, int]] = {}

    @asynccontextmanager
    async def _open_fenced_transaction(self, *, exclusive: bool = False) -> AsyncIterator[AsyncConnection]:
        async with self._database.write(exclusive=exclusive) as connection:
            lease = self.lease
            lease_match = await connection.scalar(
                _CHECK_LEASE,
                {"lease_cluster": lease.cluster_id, "lease_epoch": lease.epoch, "lease_owner": lease.owner},
            )
            if lease_match is None:
                lease.is_lost = lease.is_taken_over = True
                raise lease.make_error()
            yield connection
        self.lease.check()

    async def _write_rows(self, statement: Executable) -> int:
        """Run one statement under the lease, and return the number of affected rows."""
        async with self._open_fenced_transaction() as connection:
            return (await connection.execute(statement)).rowcount

    async def start_step(
        self,
        task_id: str,
        name: str,
        order: int,
        at: datetime,
        *,
        inherited_progress: Mapping[str, object] | None = None,
        check: Callable[[TaskControlState], None] | None = None,
    ) -> None:
        """Set a sub-step to RUNNING and count an attempt. The start time is preserved when resuming after a crash.

        `inherited_progress`: the progress to carry over from an interrupted attempt.
        `check`: raises an error to prevent the start. No control can be accepted between the two.
        """
        row = {"of_task": task_id, "of_node": name, "of_order": order, "at": at}
        async with self._open_fenced_transaction() as connection:
            await connection.execute(_BUMP_REVISION, {"of_task": task_id})
            if check is not None:
                check(_decode_control_state((await connection.execute(_CONTROL, {"of_task": task_id})).one()))
            await _record_step_start(connection, row, inherited_progress or {})

    async def reopen_steps(self, task_id: str, names: Sequence[str], *, last: int) -> None:
        """Reset sub-steps of the given nodes to WAITING.

        This affects all sub-steps up to number `last`, and any that are running. As with a retry, their start times,
        attempt counts and evidence are preserved.
        """
        await self._update_steps(_REOPEN_STEPS, task_id, of_nodes=list(names), last=last)

    async def record_node_revert(self, task_id: str, name: str) -> None:
        """Record that a node was reverted, and reset its sub-steps.

        The sub-step that failed stays FAILED until the task is retried.
        """
        await self._update_steps(_RESET_NODE_STEPS, task_id, of_node=name)

    async def record_progress(self, task_id: str, name: str, order: int, progress: Mapping[str, object]) -> None:
        await self._update_steps(_PROGRESS, task_id, of_node=name, of_order=order, new_progress=dict(progress))

    async def record_work_done(self, task_id: str, name: str, at: datetime, progress: Mapping[str, object]) -> None:
        """Record that the last node is done. Its last sub-step stays RUNNING until the task ends."""
        row = {"of_task": task_id, "of_node": name, "of_order": SubStep.TASK_STATUS_UPDATE.value}
        async with self._open_fenced_transaction() as connection:
            await connection.execute(_BUMP_REVISION, {"of_task": task_id})
            await connection.execute(_PROGRESS, row | {"new_progress": dict(progress)})
            await add_event(connection, task_id, EventKind.NODE_DONE, at, node=name)

    async def end_step(
        self,
        task_id: str,
        name: str,
        order: int,
        *,
        status: StepStatus,
        desc: str,
        evidence: Mapping[str, object],
        at: datetime,
        is_unstarted: bool = False,
    ) -> None:
        """Record the sub-step's result. A failure is also stored separately, because a retry overwrites the row.

        `is_unstarted`: also record the start. If a crash separated the two, the next run would skip the gates.
        """
        row = {"of_task": task_id, "of_node": name, "of_order": order, "at": at}
        ended = {"new_status": str(status), "new_desc": desc, "new_evidence": dict(evidence)}
        async with self._open_fenced_transaction() as connection:
            await connection.execute(_BUMP_REVISION, {"of_task": task_id})
            if is_unstarted:
                await _record_step_start(connection, row, {})
            await connection.execute(_END_STEP, row | ended)
            if status is StepStatus.FAILED:
                cause = get_failure_cause(desc, evidence)
                failure_id = await add_failure(connection, task_id, name, order, cause=cause, at=at)
                await add_event(connection, task_id, EventKind.INTERRUPTED, at, interruption_id=failure_id)
            elif order == SubStep.TASK_STATUS_UPDATE:
                await add_event(connection, task_id, EventKind.NODE_DONE, at, node=name)

    async def record_node_image(self, node_id: str, image_id: str, zone: str | None) -> None:
        """Record the node's new image and, if given, its new zone."""
        values = {"image_id": image_id} | ({} if zone is None else {"zone": zone})
        await self._write_rows(update(node).where(node.c.id == node_id).values(values))

    async def record_node_move(self, moved: Node, access: str | None) -> None:
        """Record a node's address on its new host, and the cluster's updated connection settings."""
        async with self._open_fenced_transaction() as connection:
            values = {"address": moved.address, "rest_url": moved.rest_url}
            await connection.execute(update(node).where(node.c.id == moved.id).values(values))
            await connection.execute(update(cluster).where(cluster.c.id == moved.cluster_id).values(access=access))

    async def load_upgrade_periods(self) -> UpgradePeriods:
        query = select(cluster.c.mixed_versions).where(cluster.c.id == self.lease.cluster_id)
        return decode_upgrade_periods(await fetch_value(self._database, query))

    async def update_upgrade_periods(self, change: Callable[[UpgradePeriods], UpgradePeriods]) -> None:
        """Apply `change` to `Cluster.upgrade_periods`. Nothing is written if they stay the same."""
        periods = await self.load_upgrade_periods()
        if change(periods) != periods:
            async with self._open_fenced_transaction() as connection:
                await change_upgrade_periods(connection, self.lease.cluster_id, change)

    @property
    def database(self) -> Database:
        """For the records that need no lease."""
        return self._database

    async def end_task(
        self,
        task_id: str,
        status: TaskStatus,
        message: str | None,
        at: datetime,
        *,
        cluster_image: tuple[str, str, str] | None = None,
        last_step: tuple[str, Mapping[str, object]] | None = None,
    ) -> None:
        """Record the end of a task.

        `cluster_image`: the cluster's new (image ID, engine, version).
        `last_step`: the node and evidence of the final sub-step, which becomes SUCCESS in the same transaction.
        """
        async with self._open_fenced_transaction() as connection:
            await record_task_end(connection, task_id, status, message, at)
            if status is TaskStatus.SUCCESS:  # The task row has the total, and no retry can follow.
                await connection.execute(delete(recovery).where(recovery.c.task_id == task_id))
            if last_step is not None:
                (name, evidence), last = last_step, SubStep.TASK_STATUS_UPDATE
                row = {"of_task": task_id, "of_node": name, "of_order": last.value, "at": at}
                ended = {"new_status": str(StepStatus.SUCCESS), "new_desc": last.desc, "new_evidence": dict(evidence)}
                await connection.execute(_END_STEP, row | ended)
            values: dict[str, object] = {"updated_at": at}
            if cluster_image is not None:
                values |= dict(zip(("image_id", "engine", "version"), cluster_image, strict=True))
            await connection.execute(update(cluster).where(cluster.c.id == self.lease.cluster_id).values(values))

    async def load_control_state(self, task_id: str) -> TaskControlState:
        for row in await fetch_rows(self._database, _CONTROL, {"of_task": task_id}):
            return _decode_control_state(row)
        raise FencedError(f"the task {task_id} and its cluster were deleted")

    async def defer_approval(self, task_id: str) -> None:
        """Make an approval wait for a new snapshot. Until then, the canary can be rejected again."""
        await self._update_approval(
            task_id, task.c.approved, approved=False, approval_pending=True, approval_held=False
        )

    async def confirm_approval(self, task_id: str) -> None:
        """Let a pending approval take effect, unless an operator has rejected the canary or paused the task since."""
        is_wanted = task.c.approval_pending & ~(task.c.rejected | task.c.approval_held)
        await self._update_approval(task_id, is_wanted, approved=True, approval_pending=False)

    async def withdraw_approval(self, task_id: str) -> None:
        """Make the canary wait for another approval, even if a change of the policy had approved it."""
        policy = replace((await self.load_control_state(task_id)).policy, canary=True)
        is_unforced = task.c.approval_pending & ~task.c.approval_forced
        await self._update_approval(task_id, is_unforced, approval_pending=False, policy=encode_policy(policy))

    async def _update_approval(self, task_id: str, condition: ColumnElement[bool], **values: object) -> None:
        statement = update(task).where(task.c.id == task_id, condition)
        await self._write_rows(statement.values(revision=task.c.revision + 1, **values))

    async def add_snapshot_stage(self, task_id: str, stage: Stage) -> None:
        """Record the result of a snapshot, unless the task has it already."""
        async with self._open_fenced_transaction() as connection:
            stages = await connection.scalar(select(task.c.snapshot_stages).where(task.c.id == task_id)) or []
            if stage.as_dict() not in stages:
                values = {"snapshot_stages": [*stages, stage.as_dict()], "revision": task.c.revision + 1}
                await connection.execute(update(task).where(task.c.id == task_id).values(values))

    async def load_access(self) -> str | None:
        """Return the current `Cluster.access`, in which an operator may have replaced the credentials."""
        return await load_access(self._database, self.lease.cluster_id)

    async def mark_active(self, task_id: str) -> None:
        """Record that the task is working on a node again. Call this before making any change."""
        await self._update_wait_state(task_id, None, at_rest=False, hold_until=None)

    async def record_preparation(self, task_id: str, plan: Plan) -> None:
        """Store the plan of a task that is not prepared yet, with the stages and warnings of its preparation."""
        unprepared = update(task).where(task.c.id == task_id, task.c.to_prepare.is_not(None))
        await self._write_rows(unprepared.values(plan=encode_plan(plan), revision=task.c.revision + 1))

    async def mark_prepared(self, task_id: str) -> None:
        """Record that all hosts are prepared and have passed their checks."""
        await self._update_wait_state(task_id, None, to_prepare=None)

    async def record_wait(self, task_id: str, wait: Wait | None) -> None:
        """Record why the task is waiting before the next node."""
        await self._update_wait_state(task_id, wait)

    async def mark_idle(self, task_id: str, wait: Wait, *, pause: bool) -> None:
        """Record that the task is idle before starting on its next node.

        If `pause` is true, the task is also paused until an operator resumes it.
        """
        paused = {"paused": True} if pause else {}
        await self._update_wait_state(task_id, wait, at_rest=True, hold_until=wait.until, **paused)

    async def _update_wait_state(self, task_id: str, wait: Wait | None, **values: object) -> None:
        values |= {"waiting_for": encode_wait(wait), "revision": task.c.revision + 1}
        if wait is None:
            has_waited = task.c.at_rest | task.c.waiting_for.is_not(None)
            now = literal(self.lease.clock.now(), task.c.resumed_at.type)
            values["resumed_at"] = case((has_waited, now), else_=task.c.resumed_at)
        async with self._open_fenced_transaction() as connection:
            await connection.execute(update(task).where(task.c.id == task_id).values(values))
            await record_wait_interruption(connection, task_id, wait, self.lease.clock.now())

    async def list_restored_settings(self, task_id: str) -> tuple[str, ...]:
        """Return the sorted names of the settings that the task changed and Shardlift has since reverted.

        Cluster settings with a note in their undo log entry are omitted. The note means that another client changed or
        removed the setting, so Shardlift did not revert it.
        """
        query = select(setting_change.c.key).where(
            setting_change.c.layer.not_in(("persistent", "transient")) | (setting_change.c.note == ""),
            setting_change.c.task_id == task_id,
            setting_change.c.restored.is_(True),
            setting_change.c.key != "",
            setting_change.c.kind != SPARE,
            setting_change.c.ours != "",
            ~setting_change.c.key.startswith(CLAIM_PREFIX),
        )
        return tuple(sorted(set(await fetch_column(self._database, query))))

    async def record_shard_recovery_bytes(self, task_id: str, recoveries: Iterable[tuple[str, int]]) -> None:
        """Record the bytes copied by shard recoveries, keeping the largest value reported for each key.

        The engine reports all recoveries on every poll. Stored values are read only once per lease, because no other
        process can write them in the meantime.
        """
        known = self._recovery_bytes.pop(task_id, None)  # Cached again only after a successful write.
        async with self._open_fenced_transaction() as connection:
            if known is None:
                rows = await connection.execute(
                    select(recovery.c.key, recovery.c.bytes).where(recovery.c.task_id == task_id)
                )
                known = {row.key: row.bytes for row in rows}
            sizes = {key: size for key, size in dict(recoveries).items() if size > known.get(key, -1)}
            new = [{"task_id": task_id, "key": key, "bytes": size} for key, size in sizes.items() if key not in known]
            if new:
                await connection.execute(insert(recovery), new)
            for key in [key for key in sizes if key in known]:
                await connection.execute(
                    update(recovery)
                    .where(recovery.c.task_id == task_id, recovery.c.key == key)
                    .values(bytes=sizes[key])
                )
            known |= sizes
            moved: dict[str, object] = {"bytes_moved": sum(known.values())}
            if sizes:
                moved["bytes_moved_at"] = self.lease.clock.now()
            await connection.execute(
                update(task).where(task.c.id == task_id).values(**moved, revision=task.c.revision + 1)
            )
        self._recovery_bytes[task_id] = known

    # Undo log

    async def add_change(self, task_id: str, kind: str, *, layer: str, key: str, before: str | None, ours: str) -> None:
        """Add an entry to the undo log. Call this before making the change, so that a crash cannot lose it."""
        await self._write_rows(self._build_change(task_id, kind, layer=layer, key=key, before=before, ours=ours))

    def _build_change(self, task_id: str, kind: str, **values: object) -> Insert:
        """Return the statement that adds a row to the undo log. By default, the change is not yet restored."""
        row = insert(setting_change).values(cluster_id=self.lease.cluster_id, task_id=task_id, kind=kind)
        return row.values({"layer": "", "key": "", "ours": "", "restored": False, "note": ""} | values)

    async def record_archived_setting(self, task_id: str, layer: str, key: str, description: str) -> None:
        """Record an archived setting and its value before it is removed. The removal is never reverted."""
        row = self._build_change(task_id, _ARCHIVED, layer=layer, key=key[:_KEY_MAX], note=description, restored=True)
        await self._write_rows(row)

    async def list_archived_settings(self, task_id: str) -> tuple[str, ...]:
        """Return the descriptions of the archived settings that the task removed."""
        return await self.list_change_notes(task_id, _ARCHIVED)

    async def list_change_notes(self, task_id: str, kind: str) -> tuple[str, ...]:
        """Return the distinct notes of a task's undo log entries of this kind."""
        of_task = setting_change.c.task_id == task_id, setting_change.c.kind == kind, setting_change.c.note != ""
        return tuple(sorted(set(await fetch_column(self._database, select(setting_change.c.note).where(*of_task)))))

    async def list_unrestored_changes(self) -> tuple[SettingChange, ...]:
        """Return the cluster's undo log entries that must still be reverted, from all tasks, newest first."""
        rows = await fetch_rows(self._database, _UNRESTORED, {"of_cluster": self.lease.cluster_id})
        return tuple(from_row(SettingChange, row) for row in rows)

    async def omit_held_changes(self, changes: Sequence[SettingChange]) -> tuple[SettingChange, ...]:
        """Filter out the changes that stay while the cluster has a `HeldCanary`."""
        if not changes:
            return ()
        query = select(setting_change.c.id).join(task, task.c.id == setting_change.c.task_id)
        query = query.where(setting_change.c.id.in_([change.id for change in changes]), IS_KEPT_FOR_CANARY)
        staying = set(await fetch_column(self._database, query))
        return tuple(change for change in changes if change.id not in staying)

    async def load_node_addresses(self) -> frozenset[str]:
        """Return the addresses of all nodes of all clusters."""
        return frozenset(await fetch_column(self._database, select(node.c.address)))

    async def mark_change_restored(self, change_id: int, note: str) -> None:
        await self._write_rows(
            update(setting_change).where(setting_change.c.id == change_id).values(restored=True, note=note)
        )

    async def update_applied_value(self, change_id: int, ours: str) -> None:
        """Record the new value of a setting in its undo log entry. Call this before applying the value."""
        await self._write_rows(update(setting_change).where(setting_change.c.id == change_id).values(ours=ours))

    async def update_original_value(self, change_id: int, before: str) -> None:
        """Update the value that an undo log entry will restore."""
        await self._write_rows(update(setting_change).where(setting_change.c.id == change_id).values(before=before))

    async def has_setting_conflict(self, task_id: str, key: str) -> bool:
        """Return whether the undo log shows that another client changed the setting during the task."""
        query = select(setting_change.c.id).where(
            setting_change.c.task_id == task_id, setting_change.c.key == key, setting_change.c.note != ""
        )
        return await fetch_value(self._database, query) is not None

    async def _update_steps(self, change: Update, task_id: str, **values: Any) -> None:
        async with self._open_fenced_transaction() as connection:
            await connection.execute(_BUMP_REVISION, {"of_task": task_id})
            await connection.execute(change, {"of_task": task_id} | values)


async def _record_step_start(connection: AsyncConnection, row: dict[str, Any], progress: Mapping[str, object]) -> None:
    if row["of_order"] == SubStep.DATA_MIGRATION and await connection.scalar(_STATUS, row) != StepStatus.RUNNING:
        await add_event(connection, row["of_task"], EventKind.NODE_STARTED, row["at"], node=row["of_node"])
    await connection.execute(_START_STEP, row | {"new_progress": dict(progress)})


def _decode_control_state(row: Row[Any]) -> TaskControlState:
    approval = {name: getattr(row, name) for name in ("approval_pending", "approval_forced", "approval_held")}
    return TaskControlState(row.aborting, row.paused, row.approved, decode_policy(row.policy), row.rejected, **approval)


async def change_upgrade_periods(
    connection: AsyncConnection, cluster_id: str, change: Callable[[UpgradePeriods], UpgradePeriods]
) -> None:
    """Apply `change` to `Cluster.upgrade_periods` atomically."""
    match = cluster.c.id == cluster_id
    stored = await connection.scalar(select(cluster.c.mixed_versions).where(match).with_for_update(key_share=True))
    changed = encode_upgrade_periods(change(decode_upgrade_periods(stored)))
    await connection.execute(update(cluster).where(match).values(mixed_versions=changed))


async def record_task_end(
    connection: AsyncConnection,
    task_id: str,
    status: TaskStatus,
    message: str | None,
    at: datetime,
    *,
    rejected: bool = False,
) -> None:
    """Mark a task as ended, clear its wait reason, and add the end to its history."""
    ended = update(task).where(task.c.id == task_id).values(status=str(status), fail_message=message, ended_at=at)
    await connection.execute(
        ended.values(hold_until=None, waiting_for=None, approval_pending=False, revision=task.c.revision + 1)
    )
    kind = (
        EventKind.SUCCEEDED if status is TaskStatus.SUCCESS else EventKind.REJECTED if rejected else EventKind.STOPPED
    )
    await add_event(connection, task_id, kind, at)


async def load_undo_log(database: Database, task_id: str) -> tuple[tuple[SettingChange, bool], ...]:
    """Return a task's undo log as (change, is restored) pairs, oldest first."""
    query = select(setting_change).where(setting_change.c.task_id == task_id).order_by(setting_change.c.id)
    return tuple((from_row(SettingChange, row), bool(row.restored)) for row in await fetch_rows(database, query))


async def list_unrestored_settings(database: Database) -> tuple[tuple[str, str, str], ...]:
    """Return (cluster ID, task ID, key) for each setting that Shardlift has changed and not yet restored."""
    query = select(setting_change.c.cluster_id, setting_change.c.task_id, setting_change.c.key).where(
        setting_change.c.restored.is_(False), setting_change.c.key != "", setting_change.c.kind != SPARE
    )
    return tuple((row.cluster_id, row.task_id, row.key) for row in await fetch_rows(database, query))
