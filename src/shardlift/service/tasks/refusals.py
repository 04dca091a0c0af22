"""The refusals of requests that a task's state does not allow, with a remedy that works in that state."""

from shardlift.access.audit import ACCEPTED, AuditLog, format_actor
from shardlift.errors import RefusedError
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Task, TaskKind, TaskStatus
from shardlift.model.job import Job, JobKind
from shardlift.store.cluster_status import advise_running_task
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store


def is_canary_held(cluster: Cluster, task: Task) -> bool:
    """Return whether the task has ended, and has left its canary undecided."""
    held = cluster.held_canary
    return held is not None and held.task_id == task.id and task.status is not TaskStatus.RUNNING


def require_not_rejected(task: Task, action: str) -> None:
    if task.rejected:
        raise RefusedError(
            f"task {task.id} cannot be {action}: an operator rejected its canary",
            remedy="start a new upgrade when the canary is running its old version again",
        )


async def require_task_in_progress(store: Store, task: Task, action: str) -> None:
    """Raise RefusedError if the task has ended or is about to end."""
    require_not_rejected(task, action)
    if task.status is TaskStatus.RUNNING and not task.aborting:
        return
    state = "being aborted" if task.status is TaskStatus.RUNNING else str(task.status)
    raise RefusedError(f"task {task.id} cannot be {action}: it is {state}", remedy=await advise_next_step(store, task))


async def advise_next_step(store: Store, task: Task) -> str:
    """Return the remedy for a request that the task's state refuses. The service accepts its commands in that state."""
    cluster = await store.load_cluster(task.cluster_id)
    if task.status is TaskStatus.SUCCESS:
        paths = await JobStore(store.database).list_active(JobKind.UPGRADE, cluster.id)
        pending = advise("the upgrade has further work; `shardlift status {}` shows it", cluster.name)
        return pending if any(path.is_active for path in paths) else "no action is needed"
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


async def name_aborter(audit: AuditLog, work: Task | Job, error: RefusedError) -> RefusedError:
    """Return the refusal, with the operator who has aborted the task, if there is one."""
    rows = (await audit.list(work.project_id, task_id=work.id)).items if work.aborting else ()
    if by := next((row for row in reversed(rows) if row.action == "abort" and row.outcome == ACCEPTED), None):
        return RefusedError(f"{error.message}; {format_actor(by)} aborted it", remedy=error.remedy)
    return error
