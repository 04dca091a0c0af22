"""Jobs: persistent background operations other than tasks, such as upgrade paths."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from shardlift.model.comparison import Comparison
from shardlift.model.reindexing import Rebuild, RebuildResult
from shardlift.model.requests import UpgradeRequest
from shardlift.model.task import Task, TaskStatus
from shardlift.model.upgrade_path import Hop, UpgradePath, UpgradePathStatus
from shardlift.model.wait import Wait, WaitKind, make_pause_wait

UNCONFIRMED_INDICES = "unconfirmed_indices"
"""The evidence key of a path that waits only because nobody has confirmed the rebuild of these indices."""
_HOLDS = {WaitKind.PAUSE, WaitKind.WINDOW, WaitKind.GATES}


class JobKind(StrEnum):
    """The type of a background job.

    UPGRADE: an upgrade path, alone or as part of a group.
    REINDEX: an index rebuild that an operator has approved.
    COMPARE: a comparison of two versions in a sandbox.
    """

    UPGRADE = "UPGRADE"
    REINDEX = "REINDEX"
    COMPARE = "COMPARE"


class JobStatus(StrEnum):
    """The status of a job.

    A job stays RUNNING while it is waiting. An UPGRADE job never fails, but waits for an operator instead.
    """

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"
    ABORTED = "ABORTED"


@dataclass(frozen=True, slots=True)
class LastHop:
    """The status of a job's most recent task."""

    status: TaskStatus
    aborting: bool
    fail_message: str | None


@dataclass(frozen=True, slots=True)
class Job:
    """A background operation that the job runner resumes after a crash.

    A job needs no checkpoint to resume from, because each stage detects whether it is already complete.

    `request`: the full upgrade request. Each hop uses it with the corresponding entry of `images`.
    `task_ids`: the tasks of the hops that have started.
    `rebuilds`: the index rebuilds that have started or are about to start.
    `results`: the finished rebuilds. After a crash, it may lack the latest one until the job is resumed.
    `after`: the job in the same group that must succeed first.
    `group_id`: an ID shared by jobs that were stored together, or None for a job created with its first task.
    `group_size`: the number of these jobs, including those of clusters that have been removed since.
    `aborting`: whether the job is cleaning up after an abort or an `error`. It then runs only until all indices accept
    writes again or its sandbox is removed.
    `waits.until`: the time of the runner's next attempt.
    `progress`: the current `stage`, and the counters of an `Operation`.
    `act`: the requester, who is named in the audit record if the job fails.
    `worker`: the process that may run the job immediately. Other processes must wait until `waits.until`.
    `paused`: whether no further hop or index may start. An operator's pause sets it on all jobs of a group.
    `at_rest`: whether its controls have stopped it, so that no index is in progress.
    """

    id: str
    cluster_id: str
    project_id: str
    kind: JobKind
    request: UpgradeRequest
    created_at: datetime
    status: JobStatus = JobStatus.RUNNING
    images: tuple[str, ...] = ()
    task_ids: tuple[str, ...] = ()
    last_hop: LastHop | None = None
    rebuilds: tuple[Rebuild, ...] = ()
    after: str | None = None
    group_id: str | None = None
    group_size: int = 1
    aborting: bool = False
    waits: Wait | None = None
    progress: Mapping[str, object] = field(default_factory=dict)
    error: Mapping[str, object] | None = None
    act: Mapping[str, Any] = field(default_factory=dict)
    ended_at: datetime | None = None
    comparison: Comparison | None = None
    worker: str | None = None
    results: tuple[RebuildResult, ...] = ()
    paused: bool = False
    at_rest: bool = False

    @property
    def task_id(self) -> str | None:
        """The ID of the most recent task, or None if none has started."""
        return self.task_ids[-1] if self.task_ids else None

    @property
    def has_finished_all_hops(self) -> bool:
        """Whether its last hop has succeeded. The job itself stays RUNNING until a runner notices that."""
        hop = self.last_hop
        return len(self.task_ids) == len(self.images) and hop is not None and hop.status is TaskStatus.SUCCESS

    @property
    def is_active(self) -> bool:
        """Whether it has work left. The runner ends a job only some time after its last hop has ended for good."""
        is_ending = self.aborting or (self.last_hop is not None and self.last_hop.aborting)
        return self.status is JobStatus.RUNNING and not (is_ending or self.has_finished_all_hops)

    @property
    def can_be_held(self) -> bool:
        """Whether a pause would stop a further hop or index."""
        if self.kind is JobKind.UPGRADE:
            return len(self.task_ids) < len(self.images)
        return self.waits is not None or self.at_rest or len(self.rebuilds) - len(self.results) > 1

    @property
    def current_wait(self) -> Wait | None:
        """What the job itself waits for. The runner notices a pause or its end only at its next attempt."""
        recorded = self.waits if self.waits is not None and self.waits.kind is WaitKind.PAUSE else None
        if self.paused and (self.at_rest or not self.rebuilds):
            return recorded or make_pause_wait(self.cluster_id)
        is_rechecked = self.waits is not None and self.waits.kind in _HOLDS and self.waits.until is None
        return None if is_rechecked else self.waits

    def yields_to(self, task: Task | None) -> bool:
        """Return whether this rebuild is at rest, and an unfinished task has started meanwhile."""
        return self.at_rest and task is not None and task.can_continue and task.created_at >= self.created_at

    def describe_hop(self, number: int) -> str:
        """Return the name of a hop in messages. A single hop is just the upgrade."""
        return f"hop {number}" if len(self.images) > 1 else "the upgrade"

    def as_path(self) -> UpgradePath:
        """Convert an UPGRADE job to the upgrade path that is shown to clients."""
        status = UpgradePathStatus.ABORTED if self.aborting else UpgradePathStatus(self.status)
        wait = self._get_displayed_wait() if status is UpgradePathStatus.RUNNING else None
        tasks = dict(enumerate(self.task_ids))
        return UpgradePath(
            id=self.id,
            cluster_id=self.cluster_id,
            project_id=self.project_id,
            status=status,
            hops=tuple(Hop(image, tasks.get(at)) for at, image in enumerate(self.images)),
            strategy=self.request.strategy,
            policy=self.request.policy,
            created_at=self.created_at,
            ended_at=self.ended_at,
            waits=wait,
            reindex=self.request.reindex and not self._needs_confirmation(),
            snapshot=self.request.snapshot is not False,
            group_id=self.group_id,
            group_size=self.group_size,
            paused=self.paused and status is UpgradePathStatus.RUNNING,
        )

    def _needs_confirmation(self) -> bool:
        """Return whether the path waits as one without `reindex` does, and therefore offers the same actions."""
        names = self.waits.evidence.get(UNCONFIRMED_INDICES) if self.waits else None
        confirmed = self.request.confirmed_indices
        return isinstance(names, list) and confirmed is not None and not set(names).issubset(confirmed)

    def _get_displayed_wait(self) -> Wait | None:
        hop = self.last_hop
        if hop is None or hop.status is TaskStatus.SUCCESS:
            return None if self.has_finished_all_hops else self.current_wait
        if hop.status is TaskStatus.RUNNING or hop.aborting:
            return None
        reason = (
            f"{self.describe_hop(len(self.task_ids))} failed: {hop.fail_message}; remedy: fix the cause, then try again"
        )
        return Wait(WaitKind.HOP_FAILED, reason, {"task_id": self.task_id})
