"""The snapshots that a task or a rebuild takes, and the rule for when one is fresh."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

FRESH_AGE = timedelta(hours=1)
ALL_OBJECTS = "templates, pipelines, scripts, policies and aliases"


class RequestState(StrEnum):
    """The progress of a request.

    SENT: the cluster may have received it.
    STARTED: the cluster has listed the snapshot.
    CLOSED: nothing is left to do, whether it has succeeded or not.
    """

    QUEUED = "queued"
    SENT = "sent"
    STARTED = "started"
    CLOSED = "closed"


class Occasion(StrEnum):
    """The reason for a snapshot.

    OPERATOR: an operator has requested it while the canary waits.
    START: the task is about to change the cluster.
    REFRESH: the task's latest snapshot is too old for the next step.
    REBUILD: a job is about to replace indices.
    """

    OPERATOR = "operator"
    START = "start"
    REFRESH = "refresh"
    REBUILD = "rebuild"


@dataclass(frozen=True, slots=True)
class SnapshotRequest:
    """A request for a snapshot. It belongs to either a task or a job.

    `repository`: where the snapshot goes. Until the request is sent, it is only a default, and may be empty.
    `skipped`: the objects that could not be saved with the snapshot.
    `error`: the serialized error that has prevented the snapshot. It only delays one that has not started, and cancels
    one that has.
    `duration_s`: how long it took, or None unless it has ended as a complete snapshot of all indices.
    `uuid`: set together with `duration_s`, if the oldest version in the cluster can restore the snapshot.
    """

    task_id: str | None
    id: str
    created_at: datetime
    name: str
    description: str
    indices: str = ""
    state: RequestState = RequestState.QUEUED
    repository: str = ""
    skipped: tuple[str, ...] = ()
    error: Mapping[str, Any] | None = None
    occasion: Occasion = Occasion.OPERATOR
    job_id: str | None = None
    duration_s: float | None = None
    uuid: str = ""

    @property
    def is_complete(self) -> bool:
        return self.duration_s is not None

    @property
    def ended_at(self) -> datetime:
        """When it ended, by Shardlift's clock. The cluster's clock may differ, so it only provides the duration."""
        return self.created_at + timedelta(seconds=self.duration_s or 0)


def find_expiry(complete: Sequence[SnapshotRequest]) -> datetime | None:
    """Return when the last of these snapshots stops being fresh, or None if there is none. The oldest comes first.

    Its age counts from its start, and without its objects it is never fresh. But if it has directly followed another
    one, and still lacks them or was too old when it ended, a third would be no better. A slow one then counts from its
    end.
    """
    if not complete:
        return None
    *earlier, last = complete
    is_repetition = bool(earlier) and last.created_at - earlier[-1].ended_at < FRESH_AGE
    if ALL_OBJECTS in last.skipped and not (is_repetition and ALL_OBJECTS in earlier[-1].skipped):
        return last.created_at
    is_slow = last.ended_at - last.created_at >= FRESH_AGE
    return (last.ended_at if is_repetition and is_slow else last.created_at) + FRESH_AGE


def is_fresh(expiry: datetime | None, now: datetime) -> bool:
    return expiry is not None and now < expiry
