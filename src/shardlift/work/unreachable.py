"""Which clusters this process reaches. "I cannot reach it" never means "it is down": others may reach it."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import datetime

from shardlift.model import Task
from shardlift.system.clock import Clock

_OTHERS_TRY_S = 120.0
_REBOOT_S = 900.0  # a physical server needs minutes, and nobody else would start the engine that we have stopped
_LOST_S = 3600.0
_FORGET_S = 600.0


@dataclass(frozen=True, slots=True)
class _Silence:
    """`moved_at`: when the task last moved. If it has moved since, another process had reached its cluster."""

    moved_at: datetime
    since_s: float
    last_s: float


class UnreachableClusters:
    """Decides when silence fails a task."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._heard_s = -math.inf
        self._silent: dict[str, _Silence] = {}

    def heard(self, task_id: str) -> None:
        """Note that the cluster of this task has answered."""
        self._heard_s = self._clock.elapsed_s()
        self._silent.pop(task_id, None)

    def try_later(self, task: Task, *, stopped: bool) -> bool:
        """Return whether to try again later, or let another process try. Call this once for each failed attempt.

        After 2 minutes of silence, the task may fail. If it has stopped an engine (`stopped`), its host has 15 minutes
        to reboot. A process that reaches no cluster at all has lost its way itself, and waits for up to an hour.
        """
        now_s = self._clock.elapsed_s()
        self._silent = {one: found for one, found in self._silent.items() if now_s - found.last_s < _FORGET_S}
        known = self._silent.get(task.id)
        since_s = known.since_s if known is not None and known.moved_at == task.moved_at else now_s
        self._silent[task.id] = _Silence(task.moved_at, since_s, now_s)
        lost = len(self._silent) > 1 and self._heard_s <= since_s
        # The attempt that has just failed began after the previous failure, and must have begun after the deadline.
        previous_s = since_s if known is None else max(known.last_s, since_s)
        if previous_s - since_s < (_LOST_S if lost else _REBOOT_S if stopped else _OTHERS_TRY_S):
            return True
        del self._silent[task.id]  # a retry begins anew
        return False
