"""The clock of a simulated cluster: it runs faster than real time, but waits for Shardlift's work.

A time limit must not expire because the machine was busy. So while Shardlift works on a cluster, the cluster's time
passes only during sleeps. It stops while a process waits for the CPU or the database (docs/simulator.md).
"""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime


class ClusterClock:
    """The time of one simulated cluster, from 0 on. `now` is the real wall time.

    While Shardlift does not work on the cluster, its time runs `speed` times as fast as real time, also without any
    process. Between `begin` and `end`, it advances only when a sleep ends, to the end of that sleep.
    """

    def __init__(self, speed: float) -> None:
        self.speed = speed
        # The cluster's time, and the real time at which it was that.
        self._now_s, self._since_s = 0.0, time.time()
        self._works = 0
        self._wakes: list[float] = []

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        if self._works:
            return self._now_s
        return self._now_s + max(time.time() - self._since_s, 0) * self.speed

    def reach(self, now_s: float) -> None:
        """Advance the time to `now_s`, unless it is later already."""
        self._now_s, self._since_s = max(self.elapsed_s(), now_s), time.time()

    def begin(self) -> None:
        """Start to work on the cluster. Several may work on it at the same time."""
        if not self._works:
            self.reach(0)
        self._works += 1

    def end(self) -> None:
        """End the work that `begin` started."""
        if self._works == 1:
            self.reach(0)
        self._works -= 1

    async def sleep(self, seconds: float) -> None:
        """Wait until the cluster's time is so many seconds later. Sleeps end in the order of their ends."""
        end_s = self.elapsed_s() + seconds
        self._wakes.append(end_s)
        try:
            pause_s = self._pause_s(seconds)
            while True:  # ends, because each earlier sleep advances the time
                await asyncio.sleep(pause_s)
                if min(self._wakes) >= end_s:
                    break
                pause_s = (end_s - self.elapsed_s()) / self.speed
            if self.elapsed_s() < end_s:
                self.reach(end_s)
        finally:
            self._wakes.remove(end_s)

    def _pause_s(self, seconds: float) -> float:
        """Return the real time of a sleep, minus the work since the last one. This keeps `speed` if possible."""
        worked_s = time.time() - self._since_s if self._works else 0
        return min(max(seconds / self.speed - worked_s, 0), seconds / self.speed)
