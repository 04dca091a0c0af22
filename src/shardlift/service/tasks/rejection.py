"""Canary rejection requests: precondition checks and host preparation while the canary is still running."""

from __future__ import annotations

from dataclasses import dataclass

from shardlift.errors import DriverError, NotFoundError, RefusedError
from shardlift.execution.backend import Backend
from shardlift.execution.rejection.obstacles import present_obstacle
from shardlift.hosts.protocol import Driver, able
from shardlift.model import Cluster, Image, NodePlan, StepStatus, SubStep, Task, TaskKind, TaskStatus, WaitKind
from shardlift.planning.rejection import GO_ON
from shardlift.service.tasks.control import in_progress
from shardlift.store.rejection import request_rejection
from shardlift.store.store import Store
from shardlift.text.printed import named
from shardlift.text.readable import some
from shardlift.text.remedy import advise


@dataclass(frozen=True)
class Rejection:
    """The service that validates a canary rejection and records it. The task's runner then starts the revert."""

    _store: Store
    _backend: Backend

    async def request(self, task: Task) -> None:
        """Request the rejection of a task's canary. A repeated request has no effect.

        Raises RefusedError, without changing anything, if the canary cannot be rejected.
        """
        if _is_rejected(task):
            return
        canary = _waiting_canary(task)
        cluster = await self._store.cluster(task.cluster_id)
        old = self._old_image(cluster, task, canary)
        await self._require_possible(cluster, task, canary, old)
        if not task.policy.operated:
            try:
                driver = able(self._backend.hosts(cluster), Driver, "work")
                await driver.prepare_return(cluster.node(canary.name), old, upgrade=task.id)
            except DriverError as error:
                raise _refused(
                    canary, f"its host cannot restore {old.reference}: {error.message}", error.remedy
                ) from None
        if not await request_rejection(self._store.database, task.id):
            now = await self._store.task(task.id)
            if not _is_rejected(now):
                _waiting_canary(now)
                raise _refused(canary, "its task changed after the request", "check the task status, then try again")

    def _old_image(self, cluster: Cluster, task: Task, canary: NodePlan) -> Image:
        """Return the canary's previous image, which stays in the database until the task has finished the node."""
        if done := [node.name for node in cluster.nodes if node.image_id == task.image_id]:
            raise _refused(canary, f"the new version is also running on {some(done)}, which cannot be reverted", GO_ON)
        try:
            old = self._backend.target(cluster, cluster.node(canary.name).image_id)
        except NotFoundError as error:
            raise _refused(canary, f"its old image is unknown: {error.message}", error.remedy) from None
        if str(old.version) != canary.from_version:
            raise _refused(canary, f"it was already running {canary.from_version} before this upgrade", GO_ON)
        return old

    async def _require_possible(self, cluster: Cluster, task: Task, canary: NodePlan, old: Image) -> None:
        new = self._backend.target(cluster, task.image_id)
        async with self._backend.engine(cluster) as engine:
            found = await present_obstacle(engine, cluster, canary.name, old, str(new.version))
        if found is not None:
            raise _refused(canary, found.reason, found.remedy)


def _is_rejected(task: Task) -> bool:
    """Return whether a rejection has already been accepted.

    After that, the cluster name resolves to the rejection task instead of the upgrade, so `task` can be either.
    """
    if task.kind is TaskKind.REJECTING:
        if task.status is not TaskStatus.SUCCESS:
            in_progress(task, "rejected again")
        return True
    return task.rejected


def _waiting_canary(task: Task) -> NodePlan:
    """Return the task's canary. Raises RefusedError unless it is waiting for approval."""
    canary = task.plan.canary
    if canary is None or task.kind is not TaskKind.UPGRADING:
        lacks = "canary to reject" if canary is None else "old version to revert to, because it is not an upgrade"
        raise RefusedError(
            f"task {task.id} has no {lacks}",
            remedy=advise("run `shardlift task abort {}` to end the task and leave its nodes as they are", task.id),
        )
    if task.approved:
        raise _refused(
            canary, "it has already been approved", "finish the upgrade, or restore a snapshot into a new cluster"
        )
    in_progress(task, "rejected")
    rejoins = task.steps_of(canary.name)[SubStep.CLUSTER_REJOIN].status is StepStatus.RUNNING
    if not rejoins or task.waits is None or task.waits.kind not in {WaitKind.APPROVAL, WaitKind.PAUSE}:
        raise _refused(
            canary,
            "it is not waiting for approval yet",
            advise("run `shardlift task watch {}` to see when it is", task.id),
        )
    return canary


def _refused(canary: NodePlan, reason: str, remedy: str | None) -> RefusedError:
    return RefusedError(f"the canary {named(canary.name)} cannot be rejected: {reason}", remedy=remedy)
