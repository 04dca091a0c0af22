"""Requests to reject a canary, while its upgrade waits or after it has ended. The runner then reverts the node."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.execution.rejection.obstacles import make_rejection_error, prepare_rejection
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, NodePlan, StepStatus, SubStep, Task, TaskKind, TaskStatus, WaitKind
from shardlift.planning.rejection import build_rejection_task, describe_rejection
from shardlift.service.tasks.refusals import advise_next_step, is_canary_held, require_task_in_progress
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.rejection import record_rejection_problem, reject_held_canary, reopen_rejection, request_rejection
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_CHANGED = "its task changed after the request", "check the task status, then try again"


@dataclass(frozen=True)
class RejectionService:
    """The service that validates a canary rejection and records it."""

    _store: Store
    _backend: ClusterBackend
    _clock: Clock
    _create_claim: Callable[[Cluster], ClusterClaim]

    async def request_rejection(self, task: Task) -> None:
        """Request the rejection of a task's canary. A repeated request has no effect.

        Raises RefusedError, without changing anything, if the canary cannot be rejected.
        """
        cluster = await self._store.load_cluster(task.cluster_id)
        if is_canary_held(cluster, task):
            return await self._reject_held_canary(cluster, task, follows_abort=False)
        if await _is_rejected(self._store, task):
            return None
        canary = await _require_canary_awaiting_approval(self._store, task)
        await self._prepare(cluster, task)
        if not await request_rejection(self._store.database, task.id, self._clock.now()):
            current = await self._store.load_task(task.id)
            if not await _is_rejected(self._store, current):
                await _require_canary_awaiting_approval(self._store, current)
                raise make_rejection_error(canary, *_CHANGED)
        return None

    async def reject_after_abort(self, task: Task) -> None:
        """Reject the canary of a failed upgrade that was just aborted, if it may have run the new version.

        If that is impossible now, it stays held, and the task says why. The runner does the same for a running one.
        It also stays held after an approval that arrived too late for the failing task to lift its exclusion.
        """
        cluster = await self._store.load_cluster(task.cluster_id)
        if task.rejected or task.approved or not is_canary_held(cluster, task):
            return
        try:
            await self._reject_held_canary(cluster, await self._store.load_task(task.id), follows_abort=True)
        except (RefusedError, BusyError, EngineError) as error:
            problem = (
                error.message if isinstance(error, RefusedError) else f"the canary cannot be rejected: {error.message}"
            )
            await record_rejection_problem(self._store.database, task.id, problem)

    async def _reject_held_canary(self, cluster: Cluster, task: Task, *, follows_abort: bool) -> None:
        canary, held = task.plan.canary, cluster.held_canary
        assert canary is not None, "it is held"
        assert held is not None, "it is held"
        if cluster.busy_with == TaskKind.REJECTING:
            return
        if not held.is_rejectable:
            remedy = await advise_next_step(self._store, task)
            raise make_rejection_error(canary, "its upgrade ended before the new version was installed", remedy)
        require_not_busy(cluster)
        await self._create_claim(cluster).require_unclaimed()
        if task.rejected:  # that rejection has failed or was aborted
            await reopen_rejection(self._store.database, task)
            await self._store.request_retry(task.rejection_id, self._clock.now())
            return
        old, new = await self._prepare(cluster, task), self._backend.get_target_image(cluster, task.image_id)
        rejection = build_rejection_task(task, old.id, new, self._clock.now(), follows_abort=follows_abort)
        is_stored = await reject_held_canary(self._store.database, rejection, describe_rejection(rejection))
        if not (is_stored or (await self._store.load_task(task.id)).rejected):
            raise make_rejection_error(canary, *_CHANGED)

    async def _prepare(self, cluster: Cluster, task: Task) -> Image:
        hosts, get_image = self._backend.get_cluster_driver(cluster), partial(self._backend.get_target_image, cluster)
        async with self._backend.open_engine(cluster) as engine:
            return await prepare_rejection(engine, hosts, cluster, task, get_image)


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
        raise make_rejection_error(
            canary, "it has already been approved", "finish the upgrade, or restore a snapshot into a new cluster"
        )
    await require_task_in_progress(store, task, "rejected")
    rejoins = task.get_node_steps(canary.name)[SubStep.CLUSTER_REJOIN].status is StepStatus.RUNNING
    is_waiting = task.waits is not None and task.waits.kind in {WaitKind.APPROVAL, WaitKind.PAUSE}
    if not (rejoins and (is_waiting or task.approval_pending)):
        raise make_rejection_error(
            canary,
            "it is not waiting for approval yet",
            advise("run `shardlift task watch {}` to see when it is", task.id),
        )
    return canary
