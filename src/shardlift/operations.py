"""Background operations that outlive their request: cluster creation, cluster deletion and downloads.

Operations exist only in the memory of their process. When the process exits, a running operation either undoes its
changes, or leaves them so that repeating the request resumes it. Reindex and comparison jobs are also presented to
clients as operations.
"""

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

from shardlift.access.audit import FAILED, AuditEntry, AuditLog, get_audit_entry, use_audit_entry
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import BusyError, NotFoundError, ShardliftError, deserialize_error
from shardlift.model import Cluster
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.reindexing import RebuildResult
from shardlift.model.requests import UpgradeRequest
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.model.values import normalize_keyword
from shardlift.store.database import Database
from shardlift.store.jobs import JobStore
from shardlift.store.snapshot_requests import SnapshotRequests
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_RUNNING_MAX = 20
_HISTORY_MAX = 200
_ABORT_TIMEOUT_S = 150.0  # A job waits up to two minutes for an unreachable cluster.
_ACTIONS = {JobKind.REINDEX: "cluster.reindex", JobKind.COMPARE: "cluster.compare"}
_FIRST_STAGES = {JobKind.REINDEX: "preparing the index rebuild", JobKind.COMPARE: "preparing the comparison"}

_log = structlog.get_logger(__name__)


class OperationStatus(StrEnum):
    """The status of a background operation."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"


@dataclass(frozen=True, slots=True)
class Operation:
    """The client-visible state of a background operation.

    `subject`: the name of the cluster or image.
    `stage`: a description of the current activity.
    `done_bytes`, `total_bytes`: download progress, or None if there is no download or its size is unknown.
    `done_documents`, `total_documents`: progress of the index that is being copied.
    `done_queries`, `total_queries`: progress of a comparison.
    `results`: the finished index rebuilds.
    `snapshots`: the complete snapshots that were taken before them.
    `cluster_id`: the ID of the new cluster, once it has been created.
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
    results: tuple[RebuildResult, ...] = ()
    snapshots: tuple[SnapshotRequest, ...] = ()


@dataclass(slots=True)
class Progress:
    """The progress reporter of a running operation. Worker threads can also call it."""

    operation: Operation
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    stopped: bool = False
    aborted: bool = False
    task: asyncio.Task[None] | None = None

    def set_stage(self, text: str) -> None:
        """Set the description of the current stage, and reset the byte and document counters."""
        self.operation = replace(
            self.operation, stage=text, done_bytes=None, total_bytes=None, done_documents=None, total_documents=None
        )

    def report_download(self, done: int, total: int) -> None:
        """Record download progress in bytes.

        Raises ShardliftError to cancel the download if the operation was stopped.
        """
        if self.stopped:
            raise ShardliftError("the server stopped during the download", remedy="repeat the request")
        self.operation = replace(self.operation, done_bytes=done, total_bytes=total or None)

    def set_cluster_id(self, cluster_id: str) -> None:
        """Record the ID of the newly created cluster."""
        self.operation = replace(self.operation, cluster_id=cluster_id)


def convert_job_to_operation(job: Job, subject: str) -> Operation:
    """Convert a reindex or comparison job to an operation. An aborted job is reported as failed."""
    progress: Mapping[str, Any] = job.progress
    running = Operation(job.id, _ACTIONS[job.kind], subject, job.created_at, results=job.results, **progress)
    if job.status is JobStatus.SUCCESS:
        return replace(running, status=OperationStatus.SUCCESS, ended_at=job.ended_at)
    if job.status is JobStatus.RUNNING and (job.error is None or job.comparison):  # Wait for sandbox cleanup.
        return running
    error = _make_abort_error() if job.error is None else deserialize_error(job.error)
    return replace(running, status=OperationStatus.FAILED, ended_at=job.ended_at, error=error)


async def load_job_operation(database: Database, job: Job, subject: str) -> Operation:
    """Convert a job to an operation, with the snapshots that it has taken."""
    requests = await SnapshotRequests(database, job.cluster_id).list_all(job.id)
    snapshots = tuple(request for request in requests if request.is_complete)
    return replace(convert_job_to_operation(job, subject), snapshots=snapshots)


def build_job(cluster: Cluster, kind: JobKind, image_id: str, now: datetime) -> Job:
    """Build a job for the current request, which clients can track as an operation."""
    audit_entry = get_audit_entry()
    return Job(
        id=str(uuid.uuid4()),
        cluster_id=cluster.id,
        project_id=cluster.project_id,
        kind=kind,
        request=UpgradeRequest(cluster.id, image_id),
        created_at=now,
        progress={"stage": _FIRST_STAGES[kind]},
        act={} if audit_entry is None else asdict(audit_entry),
    )


def _make_abort_error() -> ShardliftError:
    return ShardliftError("an operator aborted the operation", remedy="repeat the request to continue")


Work = Callable[[Progress], Awaitable[None]]


@deny_by_default
class Operations:
    """A registry of this process's running and recently finished operations.

    `show_own_operation` and `abort_own_operation` do not check who started an operation. They are meant for the web UI,
    which itself tracks the operations that each user may see.
    """

    def __init__(self, audit: AuditLog, clock: Clock, store: Store) -> None:
        self._store = store
        self._jobs = JobStore(store.database)
        self._audit = audit
        self._clock = clock
        self._progress_by_id: OrderedDict[str, Progress] = OrderedDict()

    @needs_permission(Permission.RUN_TASKS)
    def start(self, action: str, subject: str, work: Work) -> Operation:
        """Start an operation in the background. Raises BusyError if too many are already running."""
        running = sum(not entry.ended.is_set() for entry in self._progress_by_id.values())
        if running >= _RUNNING_MAX:
            raise BusyError(f"{running} operations are already running on this server", remedy="wait for one to finish")
        progress = Progress(Operation(str(uuid.uuid4()), action, subject, self._clock.now()))
        self._progress_by_id[progress.operation.id] = progress
        audit_entry = get_audit_entry()
        progress.task = asyncio.create_task(
            self._run(progress, work, None if audit_entry is None else replace(audit_entry))
        )
        ended = [key for key, entry in self._progress_by_id.items() if entry.ended.is_set()]
        for old in ended[: max(0, len(self._progress_by_id) - _HISTORY_MAX)]:
            del self._progress_by_id[old]
        return progress.operation

    @needs_permission(Permission.FOLLOW_OPERATIONS)
    async def show(self, operation_id: str, wait_s: float = 0) -> Operation:
        """Return an operation regardless of who started it. See `show_own_operation`."""
        return await self.show_own_operation(normalize_keyword(operation_id), wait_s)

    @needs_permission(Permission.FOLLOW_OPERATIONS)
    async def abort(self, operation_id: str) -> Operation:
        """Abort an operation regardless of who started it. See `abort_own_operation`."""
        return await self.abort_own_operation(normalize_keyword(operation_id))

    @needs_permission(Permission.OPEN_PAGE)
    async def show_own_operation(self, operation_id: str, wait_s: float = 0) -> Operation:
        """Wait up to `wait_s` seconds for an operation to finish, then return its state. Raises NotFoundError."""
        progress = self._progress_by_id.get(operation_id)
        if progress is None:
            return await self._wait_for_job(operation_id, wait_s)
        if wait_s > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(progress.ended.wait(), wait_s)
        return progress.operation

    async def _wait_for_job(self, job_id: str, wait_s: float) -> Operation:
        end_s = self._clock.elapsed_s() + wait_s
        mark = None
        while (job := await self._jobs.get(job_id)) is not None and job.kind in _ACTIONS:
            cluster = await self._store.load_cluster(job.cluster_id)
            operation = await load_job_operation(self._store.database, job, cluster.name)
            if operation.ended_at is not None or (left_s := end_s - self._clock.elapsed_s()) <= 0:
                return operation
            mark = await self._store.database.wait_for_change(mark, left_s)
        raise NotFoundError(
            f"no operation {job_id!r} on this server",
            field="operation",
            value=job_id,
            remedy="repeat the request that started it: the server has restarted, or the operation finished long ago",
        )

    @needs_permission(Permission.RUN_TASKS)
    async def abort_own_operation(self, operation_id: str) -> Operation:
        """Abort an operation, wait for its cleanup, and return its state. Raises NotFoundError."""
        progress = self._progress_by_id.get(operation_id)
        if progress is None:
            await self._wait_for_job(operation_id, 0)
            await self._jobs.abort(operation_id, self._clock.now())
            return await self._wait_for_job(operation_id, _ABORT_TIMEOUT_S)
        if progress.task is not None and not progress.ended.is_set():
            progress.stopped = progress.aborted = True
            progress.task.cancel()
            await progress.ended.wait()
        return progress.operation

    @needs_permission(Permission.INTERNAL)
    async def close(self) -> None:
        """Cancel all running operations and wait for their cleanup."""
        tasks = [
            entry.task for entry in self._progress_by_id.values() if entry.task is not None and not entry.ended.is_set()
        ]
        for progress in self._progress_by_id.values():
            progress.stopped = True
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, progress: Progress, work: Work, audit_entry: AuditEntry | None) -> None:
        """Run an operation and record its result.

        The request that started the operation already has an audit record, so another is added only on failure.
        """
        error: ShardliftError | None = ShardliftError(
            "the server stopped before the operation finished", remedy="repeat the request"
        )
        try:
            with nullcontext() if audit_entry is None else use_audit_entry(audit_entry):
                await work(progress)
            error = None
        except asyncio.CancelledError:  # Canceled by `abort` or `close`, which wait for the result below.
            if progress.aborted:
                error = _make_abort_error()
            _log.warning("operation_stopped", action=progress.operation.action, subject=progress.operation.subject)
        except ShardliftError as failure:
            error = failure
        except Exception as failure:  # noqa: BLE001  (reported to the client, and logged with its traceback)
            _log.exception("operation_failed", action=progress.operation.action, subject=progress.operation.subject)
            error = ShardliftError(f"unexpected {type(failure).__name__}", remedy="check the server log")
        finally:
            status = OperationStatus.SUCCESS if error is None else OperationStatus.FAILED
            progress.operation = replace(progress.operation, status=status, error=error, ended_at=self._clock.now())
            progress.ended.set()
        if error is not None and audit_entry is not None:
            try:
                await self._audit.record(audit_entry, FAILED, error.code)
            except ShardliftError as lost:
                _log.error(
                    "audit_record_lost",
                    action=audit_entry.action,
                    actor=audit_entry.actor,
                    outcome=FAILED,
                    error=lost.message,
                )
