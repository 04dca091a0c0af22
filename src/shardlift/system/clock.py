"""The clock. Tests and the simulator replace it with their own."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime
from typing import Protocol


class Clock(Protocol):
    """Wall time for the journal, elapsed time for time limits, and a way to wait."""

    def now(self) -> datetime:
        """Return the time in UTC, with its zone."""

    def elapsed_s(self) -> float:
        """Return seconds that only grow, also while the machine is suspended. Cluster leases end by this clock."""

    async def sleep(self, seconds: float) -> None:
        """Wait, and let other coroutines run meanwhile."""


class SystemClock:
    """The machine's clocks."""

    def now(self) -> datetime:
        return datetime.now(UTC)

    def elapsed_s(self) -> float:
        # CLOCK_MONOTONIC stops while the machine is suspended, but a cluster lease must still end.
        return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
