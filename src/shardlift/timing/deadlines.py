"""Timeouts that do not expire merely because this process was suspended, paused or starved of CPU."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Self

from shardlift.lease_gate import get_pause_gate

STOP_CHECK_VALID_S = 30.0
"""How long the checks before a node's stop remain valid."""
# If two polls are further apart, the process was probably suspended.
_POLL_GAP_MAX_S = 120.0
_TICK_S = 1.0
# A tick that is later than this counts only a little. It has to count, so that timeouts still expire under constant
# overload.
_LATE_S = 0.5
_LATE_COUNTS_S = 0.05
_RESOLUTION_S = 0.001  # of uvloop's timers
# Observing the whole cluster puts load on it. Wait this many seconds for each second that an observation took.
POLL_IDLE_FACTOR = 9


class Deadline:
    """A timeout for a polling loop that always allows one last poll after the deadline.

    A gap between two polls counts as at most two minutes toward the timeout. `now_s` is the clock function, and
    defaults to the event loop's clock.
    """

    def __init__(self, timeout_s: float, now_s: Callable[[], float] | None = None) -> None:
        self._now_s = now_s or asyncio.get_running_loop().time
        self._read_s = self._now_s()
        self._end_s = self._read_s + timeout_s
        self._passed = False

    def get_remaining_s(self) -> float:
        """Return the seconds until the deadline, or 0 if it has passed."""
        before_s, self._read_s = self._read_s, self._now_s()
        self._end_s += max(self._read_s - before_s - _POLL_GAP_MAX_S, 0)
        return max(round(self._end_s - self._read_s, 6), 0)  # a clock cannot advance by a rounding error

    def has_expired(self) -> bool:
        """Return whether the polling loop has timed out. Call this once after each unsuccessful poll."""
        missed, self._passed = self._passed, not self.get_remaining_s()
        return missed


class Stopwatch:
    """A context manager that measures the time during which the current asyncio task was able to run.

    It detects suspensions with a periodic timer, which fires late if the process was suspended. `on_limit` is called
    when the measured time reaches `limit_s`.
    """

    def __init__(self, limit_s: float = math.inf, on_limit: Callable[[], None] = lambda: None) -> None:
        self._limit_s = limit_s
        self._on_limit = on_limit
        self._loop = asyncio.get_running_loop()
        self._gate = get_pause_gate()
        self._counted_s = 0.0

    def __enter__(self) -> Self:
        self._schedule_tick()
        return self

    def __exit__(self, *_error: object) -> None:
        self._timer.cancel()

    def elapsed_s(self) -> float:
        if self._gate is not None and not self._gate.is_open():
            return self._counted_s
        passed_s = self._loop.time() - self._ticked_s
        return self._counted_s + (passed_s if passed_s <= self._interval_s + _LATE_S else _LATE_COUNTS_S)

    def _schedule_tick(self) -> None:
        self._ticked_s = self._loop.time()
        self._interval_s = max(min(self._limit_s - self._counted_s, _TICK_S), _RESOLUTION_S)
        self._timer = self._loop.call_later(self._interval_s, self._on_tick)

    def _on_tick(self) -> None:
        self._counted_s = self.elapsed_s()
        if self._limit_s - self._counted_s < _RESOLUTION_S:
            self._on_limit()
        else:
            self._schedule_tick()


@asynccontextmanager
async def active_timeout(timeout_s: float) -> AsyncIterator[None]:
    """Apply a timeout that counts only the time during which the asyncio task was able to run.

    Use this like `asyncio.timeout`. That function also counts time in which the process was suspended, so it expires as
    soon as the process resumes, even if the awaited response arrived long before.
    """
    async with asyncio.timeout(None) as timeout:
        with Stopwatch(timeout_s, lambda: timeout.reschedule(asyncio.get_running_loop().time())):
            yield
