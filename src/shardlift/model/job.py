"""Jobs: stored work that surrounds tasks, such as the hops of an upgrade path."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from shardlift.model.comparison import Comparison
from shardlift.model.reindexing import Rebuild
from shardlift.model.requests import UpgradeRequest
from shardlift.model.task import TaskStatus
from shardlift.model.upgrade_path import Hop, UpgradePath, UpgradePathStatus
from shardlift.model.wait import Wait, WaitKind


class JobKind(StrEnum):
    """UPGRADE: an upgrade path, also one of a group. REINDEX: indices that a person has agreed to rebuild.

    COMPARE: the answers of two versions, in a sandbox.
    """

    UPGRADE = "UPGRADE"
    REINDEX = "REINDEX"
    COMPARE = "COMPARE"


class JobStatus(StrEnum):
    """A job is RUNNING also while it waits. An UPGRADE job never fails: it waits for a person instead."""

    RUNNING = "RUNNING"
    SUCCESS = "SUCCESS"
    FAILED = "FAILED"
    ABORTED = "ABORTED"


@dataclass(frozen=True, slots=True)
class LastHop:
    """How the newest task of a job stands."""

    status: TaskStatus
    aborting: bool
    fail_message: str | None


@dataclass(frozen=True, slots=True)
class Job:
    """Work that the runner continues after a crash. It stores no position: each stage finds out whether it is done.

    `request`: whole; each hop takes it with its own one of `images`. `task_ids`: of the hops that have begun.
    `rebuilds`: the indices that it has begun to rebuild, or is about to.
    `after`: the job of its group that must succeed first.
    `group_id`: the same for all jobs that were stored together; None for one that began with its first task.
    `aborting`: it was aborted or has an `error`, and only runs until all indices accept writes again, or its sandbox
    is gone. `waits.until`: when the runner tries again. `progress`: `stage`, and the counts of an `Operation`.
    `act`: who asked, for the audit record of a failure. `worker`: the process that need not wait for `waits.until`.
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
    aborting: bool = False
    waits: Wait | None = None
    progress: Mapping[str, object] = field(default_factory=dict)
    error: Mapping[str, object] | None = None
    act: Mapping[str, Any] = field(default_factory=dict)
    ended_at: datetime | None = None
    comparison: Comparison | None = None
    worker: str | None = None

    @property
    def task_id(self) -> str | None:
        """The newest task, None before the first one."""
        return self.task_ids[-1] if self.task_ids else None

    def as_path(self) -> UpgradePath:
        """Return an UPGRADE job as clients see it."""
        status = UpgradePathStatus.ABORTED if self.aborting else UpgradePathStatus(self.status)
        waits = self._shown_wait() if status is UpgradePathStatus.RUNNING else None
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
            waits=waits,
            reindex=self.request.reindex,
            snapshot=self.request.snapshot,
            group_id=self.group_id,
        )

    def _shown_wait(self) -> Wait | None:
        hop = self.last_hop
        if hop is None or hop.status is TaskStatus.SUCCESS:
            return self.waits
        if hop.status is TaskStatus.RUNNING or hop.aborting:
            return None
        reason = f"hop {len(self.task_ids)} failed: {hop.fail_message}; remedy: fix the cause, then try again"
        return Wait(WaitKind.HOP_FAILED, reason, {"task_id": self.task_id})
