"""A clock for tests that run simulated clusters in real time."""

import asyncio
import time
from datetime import UTC, datetime, timedelta


class FastClock:
    """A clock that shortens sleeps by a factor of `speed` and then skips ahead. Otherwise it runs in real time."""

    def __init__(self, speed: float = 1000) -> None:
        self._speed = speed
        self._zero_s = time.monotonic()
        self._epoch = datetime.now(UTC)

    def now(self) -> datetime:
        return self._epoch + timedelta(seconds=self.elapsed_s())

    def elapsed_s(self) -> float:
        return time.monotonic() - self._zero_s

    async def sleep(self, seconds: float) -> None:
        end_s = self.elapsed_s() + seconds
        await asyncio.sleep(seconds / self._speed)
        self._zero_s -= max(end_s - self.elapsed_s(), 0)
