"""Tracking of clusters that this process cannot reach.

Such a cluster is not necessarily down. Other processes may still be able to reach it.
"""

import math
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Task
from shardlift.timing.clock import Clock

_UNREACHABLE_TIMEOUT_S = 120.0
_REBOOT_TIMEOUT_S = 900.0  # a physical server needs minutes, and nothing else would restart the stopped engine
_ISOLATED_TIMEOUT_S = 3600.0
_OUTAGE_TTL_S = 600.0


@dataclass(frozen=True, slots=True)
class _Outage:
    """A period in which a task's cluster was unreachable.

    `moved_at`: when the task last made progress. If that changes, another process has reached the cluster.
    """

    moved_at: datetime
    since_s: float
    last_s: float


class UnreachableClusters:
    """Decides how long a task keeps retrying an unreachable cluster or host before it fails."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_contact_s = -math.inf
        self._outages: dict[str, _Outage] = {}

    def mark_reachable(self, task_id: str) -> None:
        """Record that the task's cluster has responded."""
        self._last_contact_s = self._clock.elapsed_s()
        self._outages.pop(task_id, None)

    def should_retry(self, task: Task, *, stopped: bool) -> bool:
        """Return whether the task should be retried, by this or another process.

        Call this once per failed attempt. Retries normally end after 2 minutes without a response. If the task has
        stopped an engine (`stopped`), the limit is 15 minutes, to allow for a host reboot. If this process cannot reach
        any cluster, its own network is assumed to be down, and the limit is one hour.
        """
        now_s = self._clock.elapsed_s()
        self._outages = {
            cluster_id: outage for cluster_id, outage in self._outages.items() if now_s - outage.last_s < _OUTAGE_TTL_S
        }
        known = self._outages.get(task.id)
        since_s = known.since_s if known is not None and known.moved_at == task.last_progress_at else now_s
        self._outages[task.id] = _Outage(task.last_progress_at, since_s, now_s)
        isolated = len(self._outages) > 1 and self._last_contact_s <= since_s
        # Fail only if this attempt started after the deadline. It started no earlier than the previous failure.
        previous_s = since_s if known is None else max(known.last_s, since_s)
        if previous_s - since_s < (
            _ISOLATED_TIMEOUT_S if isolated else _REBOOT_TIMEOUT_S if stopped else _UNREACHABLE_TIMEOUT_S
        ):
            return True
        del self._outages[task.id]  # a retry starts a new timeout
        return False
