"""Virtual time: an event loop in which waiting takes no time, and its clock."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Coroutine
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar

T = TypeVar("T")

_ROUNDS_MAX = 100_000

EPOCH = datetime(2026, 1, 5, 2, 0, tzinfo=UTC)


class DeadlockError(AssertionError):
    """All tasks wait without a time limit. In a real loop, the program would hang forever."""


class _Jump(selectors.SelectSelector):
    """Jumps to the end of each wait. There are no sockets."""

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
    """An event loop whose time starts at 0 s. Its tasks must not use threads or sockets."""

    def __init__(self) -> None:
        self._jump = _Jump()
        super().__init__(self._jump)

    def time(self) -> float:
        return self._jump.now_s

    def suspend(self, seconds: float) -> None:
        """Let time pass while no task runs, as between SIGSTOP and SIGCONT. All overdue timers then fire late."""
        self._jump.now_s += seconds


class VirtualClock:
    """The clocks of one machine. `jump_s` changes only its wall clock, not the elapsed time."""

    def __init__(self) -> None:
        self.jump_s = 0.0

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self.elapsed_s() + self.jump_s)

    def elapsed_s(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


def run_virtual(work: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine in virtual time."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
