"""Guards, which keep a delayed or repeated request to a host from relying on outdated checks."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto

from shardlift.hosts.protocol import HostUnreachableError
from shardlift.lease_gate import limit_pause
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import STOP_CHECK_VALID_S

Check = Callable[[], Awaitable[object]]
"""A function that raises an error unless a request is safe."""

_SEND_MIN_S = 10.0  # a stop needs some time to reach its host
_UNCHECKED_SEND_S = 60.0
_RETRY_DELAY_S = 2.0


class StopWait(Enum):
    """What a stop is waiting for."""

    CHECKS = auto()
    HOST = auto()
    EXIT = auto()


async def _ignore_wait(_wait: StopWait) -> None:
    return None


class StopGuard:
    """The checks on which the stop of a running engine relies.

    `checked_s` is the time of the last successful check, and defaults to now. `report` receives each new wait.
    """

    def __init__(self, check: Check, clock: Clock, checked_s: float | None = None) -> None:
        self._check = check
        self._clock = clock
        self._checked_s = clock.elapsed_s() if checked_s is None else checked_s
        self.report: Callable[[StopWait], Awaitable[None]] = _ignore_wait

    @property
    def remaining_s(self) -> float:
        """The time for which the checks remain valid."""
        return self._checked_s + STOP_CHECK_VALID_S - self._clock.elapsed_s()

    def expire(self) -> None:
        self._checked_s = -math.inf

    async def renew(self) -> bool:
        """Repeat the checks if they could expire before a stop arrives, and return whether they were repeated."""
        is_renewed = False
        while self.remaining_s < _SEND_MIN_S:
            await self.report(StopWait.CHECKS)
            await self._check()
            self._checked_s = self._clock.elapsed_s()  # otherwise, checks that are always slow would repeat forever
            await self.report(StopWait.EXIT)
            is_renewed = True
        return is_renewed

    @contextmanager
    def activate(self) -> Iterator[None]:
        """Apply this guard to every stop inside the `with` block."""
        with _set(_stop_guard, self):
            yield


_stop_guard: ContextVar[StopGuard | None] = ContextVar("stop_guard", default=None)
_retry_check: ContextVar[Check | None] = ContextVar("retry_check", default=None)


async def deliver_stop[T](
    is_running: Callable[[], Awaitable[bool]],
    send: Callable[[float], Awaitable[T]],
    *,
    retry_s: float,
    clock: Clock | None = None,
) -> T:
    """Send a stop until the host responds, for up to `retry_s` seconds, and return the result of `send`.

    An unanswered stop may have arrived, so each attempt first asks the host whether the engine still runs. Only then
    does the stop need the active guard's checks. `send` receives the seconds within which it must start the stop.
    Neither callback may retry. `clock` defaults to that of the event loop.
    """
    guard = _stop_guard.get()
    sleep = asyncio.sleep if clock is None else clock.sleep
    now_s = asyncio.get_running_loop().time if clock is None else clock.elapsed_s
    failed_s = None
    while True:
        try:
            limit_s = _UNCHECKED_SEND_S
            needs_checks = await is_running()
            if guard is not None and needs_checks:
                await guard.renew()
                limit_s = guard.remaining_s
            elif guard is not None and failed_s is not None:
                await guard.report(StopWait.EXIT)
            with limit_pause(min(limit_s, STOP_CHECK_VALID_S)):
                return await send(limit_s)
        except HostUnreachableError:
            failed_s = now_s() if failed_s is None else failed_s
            if now_s() - failed_s >= retry_s:
                raise
        if guard is not None:
            guard.expire()
            await guard.report(StopWait.HOST)
        await sleep(_RETRY_DELAY_S)


@contextmanager
def check_before_retries(check: Check) -> Iterator[None]:
    """Repeat the check before any request inside the `with` block is resent. It must not call a host."""
    with _set(_retry_check, check):
        yield


async def run_retry_check() -> None:
    """Run the check of `check_before_retries`, if any. A loop that resends a request to a host calls this first."""
    if (check := _retry_check.get()) is not None:
        await check()


@contextmanager
def _set[T](variable: ContextVar[T | None], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
