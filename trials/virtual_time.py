"""Virtual time: an event loop in which waiting takes no time, and its clock."""

import asyncio
import selectors
from collections.abc import Coroutine
from datetime import UTC, datetime, timedelta
from typing import Any

_ROUNDS_MAX = 100_000

EPOCH = datetime(2026, 1, 5, 2, 0, tzinfo=UTC)


class DeadlockError(AssertionError):
    """Raised when no task can make progress. With a real event loop, the program would hang forever."""


class _VirtualSelector(selectors.SelectSelector):
    """A selector that advances virtual time instead of waiting. Sockets are not supported."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self._rounds = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise DeadlockError("all tasks wait, and none of them for a time")
        self._rounds = 0 if timeout > 0 else self._rounds + 1
        if self._rounds > _ROUNDS_MAX:
            raise DeadlockError("tasks wake each other up forever, and no time passes")
        self.now_s += max(timeout, 0.0)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop with virtual time that starts at 0 s. Its tasks must not use threads or sockets."""

    def __init__(self) -> None:
        self._jump = _VirtualSelector()
        super().__init__(self._jump)

    def time(self) -> float:
        return self._jump.now_s

    def suspend(self, seconds: float) -> None:
        """Advance time without running any task, as between SIGSTOP and SIGCONT. Overdue timers then fire late."""
        self._jump.now_s += seconds


class VirtualClock:
    """A machine's wall clock and monotonic clock in virtual time. `jump_s` offsets only the wall clock."""

    def __init__(self) -> None:
        self.jump_s = 0.0

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self.elapsed_s() + self.jump_s)

    def elapsed_s(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


def run_in_virtual_time[T](work: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
