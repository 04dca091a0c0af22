"""Long work that goes on after its request was answered: new clusters, deletions, downloads.

Operations live in the memory of the process that runs them. If that process ends, they end with it: they undo or leave
what the next request for the same thing continues. Clients follow a job that rebuilds or compares as an operation, too.
"""

from __future__ import annotations

import asyncio
import uuid
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from typing import Any

import structlog

from shardlift.access.audit import FAILED, Act, Audit, acting, current_act
from shardlift.access.rights import Right, guarded, needs
from shardlift.errors import BusyError, NotFoundError, ShardliftError, error_of
from shardlift.model import Cluster
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.model.values import spelled
from shardlift.store.jobs import JobStore
from shardlift.store.store import Store
from shardlift.system.clock import Clock

_RUNNING_MAX = 20
_KEPT_MAX = 200
_UNDONE_S = 150.0  # a job waits two minutes for a silent cluster
_ACTIONS = {JobKind.REINDEX: "cluster.reindex", JobKind.COMPARE: "cluster.compare"}

_log = structlog.get_logger(__name__)


class OperationStatus(StrEnum):
    """How far an operation is."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"


@dataclass(frozen=True, slots=True)
class Operation:
    """What a client learns about the work. `subject` names its cluster or image, `stage` says what happens now.

    `done_bytes` and `total_bytes` are those of a download, None without one or if the size is unknown. `done_documents`
    and `total_documents` are those of the index that is being copied, and the queries those of a comparison.
    `cluster_id` is that of a new cluster, once it is complete.
    """

    id: str
    action: str
    subject: str
    begun_at: datetime
    status: OperationStatus = OperationStatus.RUNNING
    stage: str = ""
    done_bytes: int | None = None
    total_bytes: int | None = None
    done_documents: int | None = None
    total_documents: int | None = None
    done_queries: int | None = None
    total_queries: int | None = None
    cluster_id: str | None = None
    ended_at: datetime | None = None
    error: ShardliftError | None = None


@dataclass(slots=True)
class Progress:
    """What the work reports. Its threads may call this too."""

    operation: Operation
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    stopped: bool = False
    aborted: bool = False
    task: asyncio.Task[None] | None = None

    def stage(self, text: str) -> None:
        """Say what happens from now on."""
        self.operation = replace(
            self.operation, stage=text, done_bytes=None, total_bytes=None, done_documents=None, total_documents=None
        )

    def downloaded(self, done: int, total: int) -> None:
        """Count the bytes of a download. Raises ShardliftError, which ends the download, if the process is to end."""
        if self.stopped:
            raise ShardliftError("the server stopped during the download", remedy="repeat the request")
        self.operation = replace(self.operation, done_bytes=done, total_bytes=total or None)

    def created(self, cluster_id: str) -> None:
        """Name the new cluster."""
        self.operation = replace(self.operation, cluster_id=cluster_id)


def operation_of(job: Job, subject: str) -> Operation:
    """Return a job that rebuilds or compares as clients see it. An aborted one has failed."""
    progress: Mapping[str, Any] = job.progress
    running = Operation(job.id, _ACTIONS[job.kind], subject, job.created_at, **progress)
    if job.status is JobStatus.SUCCESS:
        return replace(running, status=OperationStatus.SUCCESS, ended_at=job.ended_at)
    if job.status is JobStatus.RUNNING and (job.error is None or job.comparison):  # its sandbox must go first
        return running
    error = _aborted() if job.error is None else error_of(job.error)
    return replace(running, status=OperationStatus.FAILED, ended_at=job.ended_at, error=error)


def build_job(cluster: Cluster, kind: JobKind, image_id: str, now: datetime) -> Job:
    """Return a new job of the current request that clients follow as an operation."""
    act = current_act()
    return Job(
        id=str(uuid.uuid4()),
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        kind=kind,
        request=UpgradeRequest(cluster.id, image_id),
        created_at=now,
        progress={"stage": f"waiting for other work on {cluster.name} to finish"},
        act={} if act is None else asdict(act),
    )


def _aborted() -> ShardliftError:
    return ShardliftError("an operator aborted the operation", remedy="repeat the request to continue")


Work = Callable[[Progress], Awaitable[None]]


@guarded
class Operations:
    """The operations of this process: those that run, and the newest that have ended.

    `show_own` and `abort_own` are for the page, which remembers which operations the caller may see.
    """

    def __init__(self, audit: Audit, clock: Clock, store: Store) -> None:
        self._store = store
        self._jobs = JobStore(store.database)
        self._audit = audit
        self._clock = clock
        self._known: OrderedDict[str, Progress] = OrderedDict()

    @needs(Right.RUN_TASKS)
    def begin(self, action: str, subject: str, work: Work) -> Operation:
        """Start the work. Raises BusyError while too many operations run."""
        running = sum(not one.ended.is_set() for one in self._known.values())
        if running >= _RUNNING_MAX:
            raise BusyError(f"{running} operations are already running on this server", remedy="wait for one to finish")
        progress = Progress(Operation(str(uuid.uuid4()), action, subject, self._clock.now()))
        self._known[progress.operation.id] = progress
        act = current_act()
        progress.task = asyncio.create_task(self._run(progress, work, None if act is None else replace(act)))
        ended = [key for key, one in self._known.items() if one.ended.is_set()]
        for old in ended[: max(0, len(self._known) - _KEPT_MAX)]:
            del self._known[old]
        return progress.operation

    @needs(Right.FOLLOW_OPERATIONS)
    async def show(self, operation_id: str, wait_s: float = 0) -> Operation:
        """Return any operation, as `show_own` does."""
        return await self.show_own(spelled(operation_id), wait_s)

    @needs(Right.FOLLOW_OPERATIONS)
    async def abort(self, operation_id: str) -> Operation:
        """End any operation, as `abort_own` does."""
        return await self.abort_own(spelled(operation_id))

    @needs(Right.OPEN_PAGE)
    async def show_own(self, operation_id: str, wait_s: float = 0) -> Operation:
        """Return the operation once it has ended, or as it is after `wait_s`. Raises NotFoundError."""
        progress = self._known.get(operation_id)
        if progress is None:
            return await self._of_job(operation_id, wait_s)
        if wait_s > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(progress.ended.wait(), wait_s)
        return progress.operation

    async def _of_job(self, job_id: str, wait_s: float) -> Operation:
        end_s, mark = self._clock.elapsed_s() + wait_s, None
        while (job := await self._jobs.get(job_id)) is not None and job.kind in _ACTIONS:
            found = operation_of(job, (await self._store.cluster(job.cluster_id)).name)
            if found.ended_at is not None or (left_s := end_s - self._clock.elapsed_s()) <= 0:
                return found
            mark = await self._store.database.wait_change(mark, left_s)
        raise NotFoundError(
            f"no operation {job_id!r} on this server",
            field="operation",
            value=job_id,
            remedy="repeat the request that started it: the server has restarted, or the operation finished long ago",
        )

    @needs(Right.RUN_TASKS)
    async def abort_own(self, operation_id: str) -> Operation:
        """End the operation, and return it once it has undone what it must. Raises NotFoundError."""
        progress = self._known.get(operation_id)
        if progress is None:
            await self._of_job(operation_id, 0)
            await self._jobs.abort(operation_id, self._clock.now())
            return await self._of_job(operation_id, _UNDONE_S)
        if progress.task is not None and not progress.ended.is_set():
            progress.stopped = progress.aborted = True
            progress.task.cancel()
            await progress.ended.wait()
        return progress.operation

    @needs(Right.INTERNAL)
    async def close(self) -> None:
        """Cancel what runs, and wait until it has undone what it must."""
        tasks = [one.task for one in self._known.values() if one.task is not None and not one.ended.is_set()]
        for progress in self._known.values():
            progress.stopped = True
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, progress: Progress, work: Work, act: Act | None) -> None:
        """Do the work, and keep its end. The audit log has the request already, so only a failure is added."""
        error: ShardliftError | None = ShardliftError(
            "the server stopped before the operation finished", remedy="repeat the request"
        )
        try:
            with nullcontext() if act is None else acting(act):
                await work(progress)
            error = None
        except asyncio.CancelledError:  # by `abort` or `close`, which wait for the record below
            if progress.aborted:
                error = _aborted()
            _log.warning("operation_stopped", action=progress.operation.action, subject=progress.operation.subject)
        except ShardliftError as failure:
            error = failure
        except Exception as failure:  # noqa: BLE001  (the client learns of it, and the log has the traceback)
            _log.exception("operation_failed", action=progress.operation.action, subject=progress.operation.subject)
            error = ShardliftError(f"unexpected {type(failure).__name__}", remedy="check the server log")
        finally:
            status = OperationStatus.SUCCESS if error is None else OperationStatus.FAILED
            progress.operation = replace(progress.operation, status=status, error=error, ended_at=self._clock.now())
            progress.ended.set()
        if error is not None and act is not None:
            try:
                await self._audit.record(act, FAILED, error.code)
            except ShardliftError as lost:
                _log.error("audit_record_lost", action=act.action, actor=act.actor, outcome=FAILED, error=lost.message)
