"""Canary rejection requests: precondition checks and host preparation while the canary is still running."""

from __future__ import annotations

from dataclasses import dataclass

from shardlift.errors import DriverError, NotFoundError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.rejection.obstacles import fetch_rejection_obstacle
from shardlift.hosts.protocol import Driver, require_capability
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, NodePlan, StepStatus, SubStep, Task, TaskKind, TaskStatus, WaitKind
from shardlift.planning.rejection import FINISH_UPGRADE_REMEDY
from shardlift.service.tasks.control import advise_next_step, require_task_in_progress
from shardlift.store.rejection import request_rejection
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


@dataclass(frozen=True)
class RejectionService:
    """The service that validates a canary rejection and records it. The task's runner then starts the revert."""

    _store: Store
    _backend: ClusterBackend
    _clock: Clock

    async def request_rejection(self, task: Task) -> None:
        """Request the rejection of a task's canary. A repeated request has no effect.

        Raises RefusedError, without changing anything, if the canary cannot be rejected.
        """
        if await _is_rejected(self._store, task):
            return
        canary = await _require_canary_awaiting_approval(self._store, task)
        cluster = await self._store.load_cluster(task.cluster_id)
        old = self._get_previous_image(cluster, task, canary)
        await self._require_revertible(cluster, task, canary, old)
        if not task.policy.is_operator_managed:
            try:
                driver = require_capability(self._backend.get_cluster_driver(cluster), Driver, "work")
                await driver.prepare_rejection(cluster.get_node(canary.name), old, upgrade_id=task.id)
            except DriverError as error:
                raise _make_rejection_error(
                    canary, f"its host cannot restore {old.reference}: {error.message}", error.remedy
                ) from None
        if not await request_rejection(self._store.database, task.id, self._clock.now()):
            current = await self._store.load_task(task.id)
            if not await _is_rejected(self._store, current):
                await _require_canary_awaiting_approval(self._store, current)
                raise _make_rejection_error(
                    canary, "its task changed after the request", "check the task status, then try again"
                )

    def _get_previous_image(self, cluster: Cluster, task: Task, canary: NodePlan) -> Image:
        """Return the image that the canary ran before the upgrade.

        The node's database record still refers to that image until the task has finished upgrading the node.
        """
        if done := [node.name for node in cluster.nodes if node.image_id == task.image_id]:
            raise _make_rejection_error(
                canary,
                f"the new version is also running on {format_names(done)}, which cannot be reverted",
                FINISH_UPGRADE_REMEDY,
            )
        try:
            old = self._backend.get_target_image(cluster, cluster.get_node(canary.name).image_id)
        except NotFoundError as error:
            raise _make_rejection_error(canary, f"its old image is unknown: {error.message}", error.remedy) from None
        if str(old.version) != canary.from_version:
            raise _make_rejection_error(
                canary, f"it was already running {canary.from_version} before this upgrade", FINISH_UPGRADE_REMEDY
            )
        return old

    async def _require_revertible(self, cluster: Cluster, task: Task, canary: NodePlan, old: Image) -> None:
        new = self._backend.get_target_image(cluster, task.image_id)
        async with self._backend.open_engine(cluster) as engine:
            obstacle = await fetch_rejection_obstacle(engine, cluster, canary.name, old, str(new.version))
        if obstacle is not None:
            raise _make_rejection_error(canary, obstacle.reason, obstacle.remedy)


async def _is_rejected(store: Store, task: Task) -> bool:
    """Return whether a request to reject the canary has already been accepted.

    `task` can be the upgrade task or the rejection task. After a rejection, looking up a task by cluster name finds the
    rejection task.
    """
    if task.kind is TaskKind.REJECTING:
        if task.status is not TaskStatus.SUCCESS:
            await require_task_in_progress(store, task, "rejected again")
        return True
    return task.rejected


async def _require_canary_awaiting_approval(store: Store, task: Task) -> NodePlan:
    """Return the task's canary. Raises RefusedError unless it is waiting for approval."""
    if task.status is TaskStatus.SUCCESS and task.kind is TaskKind.UPGRADING:
        raise RefusedError(
            f"task {task.id} cannot be rejected: it has succeeded",
            remedy=advise("to return to the old version, see `shardlift docs recovery`"),
        )
    canary = task.plan.canary
    if canary is None or task.kind is not TaskKind.UPGRADING:
        lacks = "canary to reject" if canary is None else "old version to revert to, because it is not an upgrade"
        remedy = advise("run `shardlift task abort {}` to end the task and leave its nodes as they are", task.id)
        is_abortable = task.status is TaskStatus.RUNNING and not task.aborting
        raise RefusedError(
            f"task {task.id} has no {lacks}", remedy=remedy if is_abortable else await advise_next_step(store, task)
        )
    if task.approved:
        raise _make_rejection_error(
            canary, "it has already been approved", "finish the upgrade, or restore a snapshot into a new cluster"
        )
    await require_task_in_progress(store, task, "rejected")
    rejoins = task.get_node_steps(canary.name)[SubStep.CLUSTER_REJOIN].status is StepStatus.RUNNING
    if not rejoins or task.waits is None or task.waits.kind not in {WaitKind.APPROVAL, WaitKind.PAUSE}:
        raise _make_rejection_error(
            canary,
            "it is not waiting for approval yet",
            advise("run `shardlift task watch {}` to see when it is", task.id),
        )
    return canary


def _make_rejection_error(canary: NodePlan, reason: str, remedy: str | None) -> RefusedError:
    return RefusedError(f"the canary {quote_name(canary.name)} cannot be rejected: {reason}", remedy=remedy)
