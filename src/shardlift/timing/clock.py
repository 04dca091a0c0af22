"""A clock abstraction that tests and the simulator can replace."""

import asyncio
import time
from datetime import UTC, datetime
from typing import Protocol


class Clock(Protocol):
    """A source of wall time for the journal, monotonic time for timeouts, and sleeping."""

    def now(self) -> datetime:
        """Return the current time as a timezone-aware UTC datetime."""

    def elapsed_s(self) -> float:
        """Return monotonic seconds, including time in system suspend. Cluster leases expire by this clock."""

    async def sleep(self, seconds: float) -> None:
        """Sleep without blocking other coroutines."""


class SystemClock:
    """A clock backed by the operating system."""

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        # CLOCK_MONOTONIC stops while the machine is suspended, but a cluster lease must still expire.
        return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
