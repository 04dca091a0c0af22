"""Control of existing tasks: pause, resume, approve, retry, abort and policy changes.

Every request is safe to repeat.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from shardlift.access.permissions import Permission, require_permission
from shardlift.errors import NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, Task, TaskKind, TaskStatus, Wait, WaitKind, describe_partial_progress
from shardlift.model.requests import PolicyChange
from shardlift.service.tasks.held_canary_snapshot import require_fresh_snapshot
from shardlift.service.tasks.policies import apply_policy_change
from shardlift.store.cluster_status import advise_running_task
from shardlift.store.jobs import JobStore
from shardlift.store.rejection import release_held_canary
from shardlift.store.store import Store, set_policy
from shardlift.timing.clock import Clock
lazy from shardlift.snapshots.service import SnapshotService


class TaskControl:
    """A controller for operator requests on a task, such as pause and abort.

    Each request is written to the task's database row, which the process running the task reads.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        project_max: int,
        backend: ClusterBackend,
        create_claim: Callable[[Cluster], ClusterClaim],
        *,
        get_snapshots: Callable[[], SnapshotService],
    ) -> None:
        self._get_snapshots = get_snapshots
        self._create_claim = create_claim
        self._store = store
        self._clock = clock
        self._project_max = project_max
        self._backend = backend

    async def pause(self, task: Task) -> None:
        """Pause a RUNNING task before its next node, or immediately if its canary is waiting for approval."""
        await require_task_in_progress(self._store, task, "paused")
        if not task.paused:
            await self._store.set_task_flags(task.id, paused=True)

    async def resume(self, task: Task) -> None:
        """Resume a paused task. It continues when it reaches the front of the queue."""
        if not task.rejected or task.aborting:  # Restoring a backup also pauses tasks with a pending rejection.
            await require_task_in_progress(self._store, task, "resumed")
        if task.paused:
            await self._store.set_task_flags(task.id, paused=False, resumed_at=self._clock.now())

    async def approve(self, task: Task) -> None:
        """Approve the canary, so that it receives shards and the task continues.

        The canary need not have rejoined yet. If the task's snapshot is no longer fresh, the approval is pending until
        the task has a new one. If the task has ended, this only lifts the canary's exclusion.
        """
        cluster = await self._store.load_cluster(task.cluster_id)
        if is_canary_held(cluster, task):
            await require_fresh_snapshot(self._store, self._get_snapshots(), cluster, task)
            if await release_held_canary(self._store.database, task):
                return
        if task.approved and task.status is not TaskStatus.RUNNING:
            return
        await require_task_in_progress(self._store, task, "approved")
        if not any(node.canary for node in task.plan.nodes):
            raise RefusedError(
                f"task {task.id} has no canary to approve",
                remedy="no approval is needed; the option --canary makes the first node of a new task a canary",
            )
        if task.approved or task.approval_pending:
            return
        now = self._clock.now()
        if any(row.waits and row.waits.needs_snapshot_for_approval(now) for row in task.steps):
            await self._store.set_task_flags(task.id, approval_pending=True, resumed_at=now)
        else:
            await self._store.set_task_flags(task.id, approved=True, resumed_at=now)
        _require_not_rejected(await self._store.load_task(task.id), "approved")  # The first decision wins.

    async def set_policy(self, task: Task, change: PolicyChange) -> None:
        """Change a task's policy.

        The change takes effect with the next node, or when a FAILED task is retried. A paused task stays paused.
        """
        policy = apply_policy_change(task.policy, change)
        if task.status is not TaskStatus.FAILED or task.aborting:
            await require_task_in_progress(self._store, task, "given a different policy")
        if change.canary and not task.policy.canary:
            raise UsageError(
                f"task {task.id} was planned without a canary",
                field="canary",
                value=True,
                remedy="pause the task to inspect a node, or abort it and start a task with a canary for the "
                "remaining nodes",
            )
        if policy == task.policy:
            return
        changed = partial(apply_policy_change, change=change)
        if not await set_policy(
            self._store.database, task.id, changed, approved=change.canary is False, at=self._clock.now()
        ):
            remedy = await advise_next_step(self._store, await self._store.load_task(task.id))
            raise RefusedError(f"task {task.id} has already ended", remedy=remedy)

    async def retry(self, task: Task) -> None:
        """Continue a FAILED task from its failed sub-step, even if it was paused."""
        if task.kind is TaskKind.ROLLING_BACK and not task.plan.automatic:  # Also discards writes since the failure.
            require_permission(Permission.ROLL_BACK)
        if task.status is TaskStatus.FAILED and not task.aborting:
            await self._create_claim(await self._store.load_cluster(task.cluster_id)).require_unclaimed()
            await self._store.request_retry(task.id, self._clock.now())
            return
        _require_not_rejected(task, "retried")
        if task.status is not TaskStatus.RUNNING or task.execute_times == 1 or task.aborting:
            raise RefusedError(
                f"task {task.id} is {task.status}{' and was aborted' if task.aborting else ''}; only a FAILED task "
                "that was not aborted can be retried",
                remedy=await advise_next_step(self._store, task),
            )

    async def abort(self, task: Task) -> None:
        """Abort a RUNNING task at the next safe point, or a FAILED task immediately.

        The runner restores all settings, except the exclusion of an unapproved canary. Later upgrades in the task's
        group are canceled.
        """
        if task.kind is TaskKind.ROLLING_BACK and not task.plan.automatic:
            require_permission(Permission.ROLL_BACK, "abort a rollback that an administrator started")
        if task.aborting:
            return
        if task.status in {TaskStatus.SUCCESS, TaskStatus.PARTIAL_FAILED}:
            raise RefusedError(f"task {task.id} has already ended: {task.status}", remedy="there is nothing to abort")
        image: Image | None = None
        status = TaskStatus.PARTIAL_FAILED if task.completed else TaskStatus.FAILED
        with suppress(NotFoundError):
            image = self._backend.get_image(task.image_id)
        account = describe_partial_progress(task, task.completed, image)
        await JobStore(self._store.database).cancel_after_task(task.id, self._clock.now())
        await self._store.request_abort(task.id, status, f"aborted on request: {account} or as the failure left them")

    async def add_queue_positions(self, tasks: tuple[Task, ...]) -> tuple[Task, ...]:
        """Return the tasks with the queue position set on those that are queued."""
        projects = {task.project_id for task in tasks if task.status is TaskStatus.RUNNING and task.at_rest}
        positions = await self._store.load_queue_positions(projects, self._clock.now()) if projects else {}
        return tuple(self._set_queue_position(task, positions.get(task.id, 0) - self._project_max) for task in tasks)

    def _set_queue_position(self, task: Task, position: int) -> Task:
        if position < 1 or task.status is not TaskStatus.RUNNING:
            return task
        reason = (
            f"its turn: {position} task{'s' * (position > 1)} ahead in the queue, because at most "
            f"{pluralize(self._project_max, 'task')} per project can run at a time; abort or pause another task, "
            "or increase SHARDLIFT_PROJECT_CLUSTERS_MAX"
        )
        return replace(task, queue_position=position, between_nodes=Wait(WaitKind.QUEUE, reason))


def is_canary_held(cluster: Cluster, task: Task) -> bool:
    """Return whether the task has ended, and has left its canary undecided."""
    held = cluster.held_canary
    return held is not None and held.task_id == task.id and task.status is not TaskStatus.RUNNING


def _require_not_rejected(task: Task, action: str) -> None:
    if task.rejected:
        raise RefusedError(
            f"task {task.id} cannot be {action}: an operator rejected its canary",
            remedy="start a new upgrade when the canary is running its old version again",
        )


async def require_task_in_progress(store: Store, task: Task, action: str) -> None:
    """Raise RefusedError if the task has ended or is about to end."""
    _require_not_rejected(task, action)
    if task.status is TaskStatus.RUNNING and not task.aborting:
        return
    state = "being aborted" if task.status is TaskStatus.RUNNING else str(task.status)
    raise RefusedError(f"task {task.id} cannot be {action}: it is {state}", remedy=await advise_next_step(store, task))


async def advise_next_step(store: Store, task: Task) -> str:
    """Return the remedy for a request that the task's state refuses. The service accepts its commands in that state."""
    if task.status is TaskStatus.SUCCESS:
        return "no action is needed"
    cluster = await store.load_cluster(task.cluster_id)
    if task.status is TaskStatus.RUNNING:
        running = cluster.running_task
        is_working = running is not None and not (running.is_ending or running.is_paused or running.has_waiting_canary)
        return "wait for it to finish" if is_working else advise_running_task(running, cluster.name)
    if cluster.running_task is not None or await store.find_superseding_task(task.id):
        return advise("the cluster has another task; `shardlift status {}` shows its state", cluster.name)
    return _advise_after_last_task(cluster, task)


def _advise_after_last_task(cluster: Cluster, task: Task) -> str:
    if task.can_continue:
        return advise("run `shardlift task retry {}` to continue from the failed sub-step", task.id)
    if cluster.held_canary is not None and cluster.held_canary.is_rejectable:
        return advise("`shardlift status {}` shows how to approve or reject its canary", cluster.name)
    if task.kind is TaskKind.UPGRADING:
        return "start a new upgrade for any remaining nodes"
    return advise("`shardlift status {}` shows what is left to do", cluster.name)
