"""The decision on a request to approve a canary. A refusal stores nothing."""

from collections.abc import Callable
from dataclasses import dataclass

from shardlift.errors import RefusedError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Task, TaskStatus
from shardlift.service.tasks.refusals import is_canary_held, require_task_in_progress
from shardlift.store.controls import Approval, ControlStore, OutdatedControlError
from shardlift.store.store import Store
from shardlift.timing.clock import Clock
lazy from shardlift.snapshots.approval_check import ApprovalCheck
lazy from shardlift.snapshots.service import SnapshotService


class RiskyApprovalError(RefusedError):
    """The refusal of an approval that an operator can force. `risk` is the reason."""

    def __init__(self, task: Task, check: ApprovalCheck) -> None:
        assert task.plan.canary is not None, "only a canary is approved"
        accept = advise("to accept this risk, run `shardlift task approve {} --force`", task.id)
        super().__init__(
            f"the canary {quote_name(task.plan.canary.name)} was not approved: {check.risk}",
            remedy=advise("{}; or, {}", check.remedy, accept) if check.remedy else accept,
        )
        self.risk = check.risk


@dataclass(frozen=True)
class Approvals:
    """The service that approves canaries."""

    _store: Store
    _clock: Clock
    _get_snapshots: Callable[[], SnapshotService]

    async def approve(self, task: Task, *, force: bool) -> None:
        """Approve the canary, so that it receives shards and the task continues. A repeated request has no effect.

        The canary need not have rejoined yet. If the task has ended, this only lifts the canary's exclusion.
        """
        while True:  # repeated only if the task has ended or was rejected, which the next round then finds
            if not is_canary_held(await self._store.load_cluster(task.cluster_id), task):
                if task.approved and task.status is not TaskStatus.RUNNING:
                    return
                await require_task_in_progress(self._store, task, "approved")
            if task.plan.canary is None:
                raise RefusedError(
                    f"task {task.id} has no canary to approve",
                    remedy="no approval is needed; the option --canary makes the first node of a new task a canary",
                )
            try:
                await ControlStore(self._store.database).approve(
                    await self.decide(task, force=force), self._clock.now()
                )
            except OutdatedControlError:
                task = await self._reload(task)
            else:
                return

    async def _reload(self, task: Task) -> Task:
        current = await self._store.load_task(task.id)
        if current.revision == task.revision:  # its rejection is running
            await require_task_in_progress(self._store, current, "approved")
        return current

    async def decide(self, task: Task, *, force: bool) -> Approval:
        """Return how the task's canary can be approved now, without changing anything. Raises RiskyApprovalError.

        An approval in advance is checked by the runner, when the canary has rejoined.
        """
        cluster = await self._store.load_cluster(task.cluster_id)
        is_held, is_waiting = is_canary_held(cluster, task), task.canary_wait is not None
        is_pending = task.approval_pending
        is_open = is_held or (is_waiting and not (task.approved or task.approval_pending))
        if is_open and task.plan.snapshot is not None:
            check = await self._get_snapshots().check_approval(cluster, task)
            if check.risk and not force:
                raise RiskyApprovalError(task, check)
            is_pending = check.takes_snapshot
        return Approval(task.id, is_pending, force, is_waiting, is_held)
