"""The one place that decides what a pause, a resume, a policy change, a retry and an abort mean for a cluster.

A pause holds everything that was started together, also a whole group. Gates and windows belong to one cluster. A
refused control changes nothing, and an accepted one is safe to repeat.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn

from shardlift.access.audit import AuditLog, set_audit_action
from shardlift.access.permissions import Permission, require_permission
from shardlift.errors import BusyError, NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, Task, TaskKind, TaskStatus, describe_partial_progress
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import Control, PolicyChange
from shardlift.model.task import Mode
from shardlift.service.tasks.approval import Approvals
from shardlift.service.tasks.control_targets import ControlTarget, resolve_target
from shardlift.service.tasks.policies import apply_policy_change
from shardlift.service.tasks.refusals import (
    advise_next_step,
    name_aborter,
    require_not_rejected,
    require_task_in_progress,
)
from shardlift.store.controls import Approval, ControlStore, OutdatedControlError
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_ATTEMPTS_MAX = 5
_RECHECKING = "Checking the upgrade again."
_PENDING = "The approval is pending until a new snapshot is complete."


@dataclass(frozen=True, slots=True)
class ControlResult:
    """An accepted control.

    `work`: the task or job that it has acted on first, as it is now.
    `message`: what the operator is told.
    `canceled`: the later clusters of a group that an abort has canceled.
    """

    work: Task | Job
    message: str
    canceled: tuple[str, ...] = ()


@dataclass(frozen=True)
class Controls:
    """The service that resolves controls and stores them. The process that runs the work reads them from there."""

    _store: Store
    _clock: Clock
    _backend: ClusterBackend
    _create_claim: Callable[[Cluster], ClusterClaim]
    _audit: AuditLog
    _approvals: Approvals
    _reject_after_abort: Callable[[Task], Awaitable[None]]

    @property
    def _jobs(self) -> JobStore:
        return JobStore(self._store.database)

    @property
    def _writes(self) -> ControlStore:
        return ControlStore(self._store.database)

    async def apply(self, control: Control, ref: str, project_id: str | None, change: PolicyChange) -> ControlResult:
        """Apply a control to the work that `ref` selects. Raises RefusedError, UsageError or NotFoundError."""
        actions: dict[Control, Callable[[ControlTarget], Awaitable[str]]] = {
            Control.PAUSE: self._pause,
            Control.RESUME: self._resume,
            Control.POLICY: partial(self._change_policy, change),
            Control.RETRY: self._retry,
            Control.ABORT: self._abort,
        }
        unfinished = control not in {Control.PAUSE, Control.RESUME}
        for _ in range(_ATTEMPTS_MAX):  # the work can change between the decision and its write
            target = await resolve_target(self._store, ref, project_id, unfinished=unfinished)
            if control is Control.ABORT:
                target = await self._skip_rejection_after_abort(target)
            _set_audit_action(control, target)
            try:
                message = await actions[control](target)
            except OutdatedControlError:
                continue
            except RefusedError as error:
                raise await name_aborter(self._audit, target.front, error) from None
            canceled = await self._list_canceled_clusters(target) if control is Control.ABORT else ()
            return ControlResult(await self._reload(target.front), message, canceled)
        raise BusyError("the work keeps changing", field="task", value=ref, remedy="try again")

    async def _pause(self, target: ControlTarget) -> str:
        task = target.task if target.task is not None and target.task.can_be_held else None
        jobs = _list_jobs(target.rebuild, *target.group)
        if task is None and not any([await self._can_hold(job) for job in jobs]):
            await self._refuse_pause(target)
        await self._writes.pause(task.id if task else None, [job.id for job in jobs])
        message = "Pause accepted" + await self._name_group(target)
        if target.task is not None and target.task.approval_pending:
            message += " The pending approval waits until you resume, or approve again."
        elif target.task is not None and target.task.canary_wait is not None and not target.task.approved:
            message += " The task stays paused after an approval."
        return message

    async def _can_hold(self, job: Job) -> bool:
        return job.can_be_held or (job.task_id is not None and (await self._store.load_task(job.task_id)).can_be_held)

    async def _refuse_pause(self, target: ControlTarget) -> NoReturn:
        front, name = target.front, target.cluster.name
        if isinstance(front, Task):
            await require_task_in_progress(self._store, front, "paused")
            reason = _describe_last_work(front)
        elif front.is_active:
            reason = "its last index has started" if front.kind is JobKind.REINDEX else "its last node has started"
        else:
            _refuse_ended_job(target, front)
        raise RefusedError(
            f"{name} was not paused: {reason}, so nothing is left to hold",
            remedy=advise("wait for it to finish; `shardlift status {}` shows its progress", name),
        )

    async def _resume(self, target: ControlTarget) -> str:
        task, now = target.task, self._clock.now()
        jobs = _list_jobs(target.rebuild, *target.group)
        is_job_paused = any(job.paused for job in jobs)
        if (separate := target.separate_task) and _is_paused(separate):  # the path may have been paused for it
            await self._writes.resume(separate.id, (), now)
            return "Resumed the task. The other work of this cluster stays paused." if is_job_paused else "Resumed."
        paused_id = task.id if task is not None and _is_paused(task) else None
        if is_job_paused or paused_id:
            await self._writes.resume(paused_id, [job.id for job in jobs], now)
            return "Resumed" + await self._name_group(target)
        front = target.named if isinstance(target.named, Job) else target.front
        if isinstance(front, Task):
            await require_task_in_progress(self._store, front, "resumed")
        elif not front.is_active:
            _refuse_ended_job(target, front)
        elif front.kind is JobKind.UPGRADE and not (task and task.can_continue):
            await self._jobs.recheck(front.id)
            return _RECHECKING
        return "Nothing was paused."

    async def _change_policy(self, change: PolicyChange, target: ControlTarget) -> str:
        front = target.front
        jobs = [] if target.separate_task else _list_jobs(target.rebuild, target.active_path)
        task = front if isinstance(front, Task) else None
        if task is None and not jobs:
            _refuse_ended_job(target, target.rebuild or target.path)
        policy = task.policy if task else jobs[-1].request.policy
        changed = apply_policy_change(policy, change)
        if task and (task.status is not TaskStatus.FAILED or task.aborting or task.rejected):
            await require_task_in_progress(self._store, task, "given a different policy")
        approval = await self._decide_on_canary(target, task, change, has_canary=policy.canary)
        if changed != policy or jobs:
            apply = partial(apply_policy_change, change=change)
            await self._writes.change_policy(
                task.id if task else None, [job.id for job in jobs], apply, self._clock.now(), approval
            )
        scope = _describe_policy_scope(task, jobs)
        return f"{_PENDING} {scope}" if approval and approval.is_pending else scope

    async def _decide_on_canary(
        self, target: ControlTarget, task: Task | None, change: PolicyChange, *, has_canary: bool
    ) -> Approval | None:
        if change.canary is None or change.canary == has_canary:
            return None
        if change.canary:
            raise UsageError(
                f"task {target.front.id} was planned without a canary",
                field="canary",
                value=True,
                remedy="pause the task to inspect a node, or abort it and start a task with a canary for the "
                "remaining nodes",
            )
        if task is None:
            raise RefusedError(
                f"{target.cluster.name} has no canary to approve before its next hop has started",
                remedy=advise("approve it then; `shardlift task watch {}` follows the upgrade", target.cluster.name),
            )
        return None if task.plan.canary is None else await self._approvals.decide(task, force=False)

    async def _retry(self, target: ControlTarget) -> str:
        front = target.front
        if isinstance(front, Task):
            return await self._retry_task(target, front)
        if front.kind is JobKind.REINDEX:
            raise RefusedError(
                f"the rebuild of {target.cluster.name} has not failed, so it cannot be retried",
                remedy=advise("`shardlift status {}` shows what it is doing", target.cluster.name),
            )
        _require_current(target, "retried")
        await self._jobs.recheck(front.id)
        return "The upgrade is paused, and is checked again when you resume it." if front.paused else _RECHECKING

    async def _retry_task(self, target: ControlTarget, task: Task) -> str:
        """Continue a FAILED task from its failed sub-step. A pause never keeps a full-cluster restart from ending."""
        if task.kind is TaskKind.ROLLING_BACK and not task.plan.automatic:  # Also discards writes since the failure.
            require_permission(Permission.ROLL_BACK)
        if task.status is TaskStatus.FAILED and not task.aborting:
            await self._create_claim(target.cluster).require_unclaimed()
            await self._store.request_retry(task.id, self._clock.now(), keeps_pause=task.mode is Mode.ROLLING)
            return "Retried. The pause still applies." if task.paused and task.mode is Mode.ROLLING else "Retried."
        require_not_rejected(task, "retried")
        if task.status is not TaskStatus.RUNNING or task.execute_times == 1 or task.aborting:
            raise RefusedError(
                f"task {task.id} is {task.status}{' and was aborted' if task.aborting else ''}; only a FAILED task "
                "that was not aborted can be retried",
                remedy=await advise_next_step(self._store, task),
            )
        return "Retried."

    async def _skip_rejection_after_abort(self, target: ControlTarget) -> ControlTarget:
        """A cluster name never selects the rejection that an earlier abort has started."""
        task = target.task
        if target.named is None and task is not None and task.plan.follows_abort and task.plan.undoes:
            return replace(target, task=await self._store.load_task(task.plan.undoes))
        return target

    async def _abort(self, target: ControlTarget) -> str:
        front = target.front
        is_open = isinstance(front, Task) and front.can_continue and not front.aborting
        if isinstance(front, Task) and (is_open or not isinstance(target.named, Job)):
            return await self._abort_task(target, front)
        job = target.named if isinstance(target.named, Job) else front
        assert isinstance(job, Job), "the task has ended"
        if job.kind is JobKind.UPGRADE:
            _require_current(target, "aborted")
        await self._jobs.abort(job.id, self._clock.now())
        aborted = await self._jobs.get(job.id)
        if aborted is not None and aborted.task_id not in {None, job.task_id}:  # a hop has started just before
            await self._abort_task(target, await self._store.load_task(aborted.task_ids[-1]))
        return "Aborted."

    async def _abort_task(self, target: ControlTarget, task: Task) -> str:
        """Abort a RUNNING task at the next safe point, or a FAILED task immediately.

        The runner restores all settings, except the exclusion of an unapproved canary.
        """
        if task.kind is TaskKind.ROLLING_BACK and not task.plan.automatic:
            require_permission(Permission.ROLL_BACK, "abort a rollback that an administrator started")
        if task.status in {TaskStatus.SUCCESS, TaskStatus.PARTIAL_FAILED} and not task.aborting:
            raise RefusedError(f"task {task.id} has already ended: {task.status}", remedy="there is nothing to abort")
        if task.approval_pending and not (task.rejected or task.aborting):
            raise _make_pending_approval_error(task)
        if not task.aborting:
            image: Image | None = None
            with suppress(NotFoundError):
                image = self._backend.get_image(task.image_id)
            account = describe_partial_progress(task, task.completed, image)
            status = TaskStatus.PARTIAL_FAILED if task.completed else TaskStatus.FAILED
            summary = f"aborted on request: {account} or as the failure left them"
            job_id = target.named.id if isinstance(target.named, Job) else None
            await self._writes.abort(task.id, status, summary, self._clock.now(), job_id)
            if task.status is TaskStatus.FAILED:
                await self._reject_after_abort(task)
        return "Abort accepted." if task.status is TaskStatus.RUNNING else "Aborted."

    async def _name_group(self, target: ControlTarget) -> str:
        """Return the end of a sentence, which names the clusters if others are affected."""
        if all(job.cluster_id == target.cluster.id for job in target.group):
            return "."
        return f" for the whole group: {format_names(await self._load_names(target.group))}."

    async def _list_canceled_clusters(self, target: ControlTarget) -> tuple[str, ...]:
        later = [job for job in target.group if job.cluster_id != target.cluster.id and not job.task_ids]
        return await self._load_names([job for job in later if (await self._reload(job)).aborting])

    async def _load_names(self, jobs: Sequence[Job]) -> tuple[str, ...]:
        return tuple([(await self._store.load_cluster(job.cluster_id)).name for job in jobs])

    async def _reload(self, work: Task | Job) -> Task | Job:
        return await self._store.load_task(work.id) if isinstance(work, Task) else await self._jobs.get(work.id) or work


def describe_approval(task: Task) -> str:
    """Return what the operator is told after an accepted approval."""
    return _PENDING if task.approval_pending else "Approved."


def _set_audit_action(control: Control, target: ControlTarget) -> None:
    work = target.named if isinstance(target.named, Job) else target.front
    prefix = "" if isinstance(work, Task) else "route." if work.kind is JobKind.UPGRADE else "operation."
    name = Control.RESUME if prefix == "route." and control is Control.RETRY else control
    task_id = target.front.id if isinstance(target.front, Task) else None
    set_audit_action(prefix + name, project_id=target.cluster.project_id, cluster_id=target.cluster.id, task_id=task_id)


def _list_jobs(*jobs: Job | None) -> list[Job]:
    return [job for job in jobs if job is not None and not job.aborting]


def _is_paused(task: Task) -> bool:
    """Restoring a backup also pauses a task whose canary was rejected."""
    return task.paused and task.can_continue and not task.aborting


def _describe_last_work(task: Task) -> str:
    if task.plan.undoes:
        return "a rollback or a rejection does not pause"
    return "its full-cluster restart has begun" if task.plan.downtime else "its last node has started"


def _describe_policy_scope(task: Task | None, jobs: Sequence[Job]) -> str:
    """Return a sentence without its end, to which the client adds the policy."""
    if task is None:
        return f"The {'upgrade' if jobs[-1].kind is JobKind.UPGRADE else 'rebuild'} uses this policy from now on"
    when = "starting with the next node" if task.status is TaskStatus.RUNNING else "after its retry"
    later = ", and its later hops use the same gates and windows" * any(job.can_be_held for job in jobs)
    return f"The task uses this policy {when}{later}"


def _require_current(target: ControlTarget, action: str) -> None:
    """Refuse to retry or abort later work through the ID of a finished hop, or through a finished cluster."""
    if target.active_path is None:
        _refuse_ended_job(target, target.path)
    if isinstance(target.named, Task):
        raise RefusedError(
            f"task {target.named.id} cannot be {action}: it has succeeded, and its upgrade has further hops",
            remedy=advise("to control those, use the cluster's name; see `shardlift status {}`", target.cluster.name),
        )


def _refuse_ended_job(target: ControlTarget, job: Job | None) -> NoReturn:
    name = target.cluster.name
    message = f"the upgrade of cluster {name} has ended"
    if job is not None and job.kind is JobKind.REINDEX:
        message = f"the rebuild of cluster {name} is being stopped"
    elif job is not None and job.status is not JobStatus.RUNNING:
        message += f": {job.status}"
    raise RefusedError(message, remedy=advise("`shardlift status {}` shows what you can do next", name))


def _make_pending_approval_error(task: Task) -> RefusedError:
    return RefusedError(
        f"task {task.id} was not aborted: the approval of its canary is pending until a new snapshot is complete",
        remedy=advise(
            "to keep the canary, run `shardlift task pause {}` and `shardlift task approve {}`, and abort "
            "again; or, to revert it, run `shardlift task reject {}`",
            *[task.id] * 3,
        ),
    )
