"""The clock of a simulated cluster, which runs faster than real time but pauses while Shardlift computes.

A timeout must not expire just because the machine is busy. While Shardlift works on a cluster, simulated time therefore
advances only during sleeps, not while a process waits for the CPU or the database (docs/dev/simulator.md).
"""

import asyncio
import time
from datetime import UTC, datetime


class ClusterClock:
    """A clock that tracks the simulated time of one cluster.

    `elapsed_s` returns the simulated time, which starts at 0. `now` returns the real wall-clock time.

    While the cluster is idle, simulated time runs `speed` times as fast as real time, even if no process is running.
    Between `start_work` and `finish_work`, it stands still, and jumps to a sleep's deadline when that sleep finishes.
    """

    def __init__(self, speed: float) -> None:
        self.speed = speed
        # The simulated time, and the real time at which it was set.
        self._now_s, self._since_s = 0.0, time.time()
        self._active_workers = 0
        self._wake_times_s: list[float] = []

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        if self._active_workers:
            return self._now_s
        return self._now_s + max(time.time() - self._since_s, 0) * self.speed

    def advance_to(self, now_s: float) -> None:
        """Advance the simulated time to `now_s`. The clock never moves backward."""
        self._now_s, self._since_s = max(self.elapsed_s(), now_s), time.time()

    def start_work(self) -> None:
        """Make simulated time advance only during sleeps, until the matching `finish_work`. Calls can overlap."""
        if not self._active_workers:
            self.advance_to(0)
        self._active_workers += 1

    def finish_work(self) -> None:
        """End a period that `start_work` began.

        When all such periods have ended, simulated time advances continuously again.
        """
        if self._active_workers == 1:
            self.advance_to(0)
        self._active_workers -= 1

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given number of simulated seconds. Concurrent sleeps finish in deadline order."""
        end_s = self.elapsed_s() + seconds
        self._wake_times_s.append(end_s)
        try:
            pause_s = self._compute_real_delay_s(seconds)
            while True:  # Terminates because each earlier sleep advances the time.
                await asyncio.sleep(pause_s)
                if min(self._wake_times_s) >= end_s:
                    break
                pause_s = (end_s - self.elapsed_s()) / self.speed
            if self.elapsed_s() < end_s:
                self.advance_to(end_s)
        finally:
            self._wake_times_s.remove(end_s)

    def _compute_real_delay_s(self, seconds: float) -> float:
        """Convert the duration of a simulated sleep to real seconds.

        The real time spent computing since the last sleep is subtracted, so that the clock keeps its configured speed.
        """
        worked_s = time.time() - self._since_s if self._active_workers else 0
        return min(max(seconds / self.speed - worked_s, 0), seconds / self.speed)
