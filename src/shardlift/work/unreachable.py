"""Tracking of clusters that this process cannot reach. They need not be down: other processes may reach them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Task
from shardlift.system.clock import Clock

_OTHERS_TRY_S = 120.0
_REBOOT_S = 900.0  # a physical server needs minutes, and nothing else would restart the stopped engine
_LOST_S = 3600.0
_FORGET_S = 600.0


@dataclass(frozen=True, slots=True)
class _Silence:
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
        self._heard_s = -math.inf
        self._silent: dict[str, _Silence] = {}

    def heard(self, task_id: str) -> None:
        """Record that the task's cluster has responded."""
        self._heard_s = self._clock.elapsed_s()
        self._silent.pop(task_id, None)

    def try_later(self, task: Task, *, stopped: bool) -> bool:
        """Return whether this or another process should retry the task. Call this once per failed attempt.

        The task may fail after 2 minutes without a response. If it has stopped an engine (`stopped`), the host gets 15
        minutes to reboot. A process that cannot reach any cluster is itself cut off, and waits for up to an hour.
        """
        now_s = self._clock.elapsed_s()
        self._silent = {one: found for one, found in self._silent.items() if now_s - found.last_s < _FORGET_S}
        known = self._silent.get(task.id)
        since_s = known.since_s if known is not None and known.moved_at == task.moved_at else now_s
        self._silent[task.id] = _Silence(task.moved_at, since_s, now_s)
        lost = len(self._silent) > 1 and self._heard_s <= since_s
        # Fail only if this attempt started after the deadline. It started no earlier than the previous failure.
        previous_s = since_s if known is None else max(known.last_s, since_s)
        if previous_s - since_s < (_LOST_S if lost else _REBOOT_S if stopped else _OTHERS_TRY_S):
            return True
        del self._silent[task.id]  # a retry starts a new timeout
        return False
