"""Changes that the simulated master applies late, and reads that it answers slowly. Only trials and tests use them.

The master applies changes in the order in which they reach it. Until then, reads show the old state. A request that is
delayed on its way can be overtaken, and a client that gives up or dies cancels nothing.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any

from shardlift.engine.outcomes import UnknownOutcomeError

DELAY_MAX_S = 60.0
"""The longest time between sending a change and its application."""


@dataclass(frozen=True, slots=True)
class Delay:
    """The delay of one change.

    `transit_s`: the time until it reaches the master.
    `publication_s`: how long the master needs for it, while later changes wait.
    `patience_s`: when its connection breaks, or None if the client receives the response.
    """

    transit_s: float = 0.0
    publication_s: float = 0.0
    patience_s: float | None = None


@dataclass(slots=True, eq=False)
class _LateChange:
    apply: Callable[[], Any]
    outcome: asyncio.Future[Any]


@dataclass(slots=True)
class MasterDelays:
    """The delays of a cluster's master.

    `choose` returns the delay of a change, given the call's name and subject. `read_s` is the time that the master
    needs for a read whose cost grows with the cluster. `unapplied` describes the changes that are on their way.
    """

    choose: Callable[[str, str], Delay | None] = lambda _call, _where: None
    read_s: float = 0.0
    unapplied: list[tuple[str, str]] = field(default_factory=list)
    _queue: deque[_LateChange] = field(default_factory=deque)
    _idle_at_s: float = 0.0

    async def deliver[T](self, call: str, where: str, apply: Callable[[], T]) -> T:
        """Apply a change now or later, and return its result. Raises UnknownOutcomeError if the connection breaks."""
        delay = self.choose(call, where)
        if delay is None and not self._queue:
            return apply()
        delay = delay or Delay()
        loop = asyncio.get_running_loop()

        def apply_late() -> T:
            self.unapplied.remove((call, where))
            return apply()

        change = _LateChange(apply_late, loop.create_future())
        change.outcome.add_done_callback(asyncio.Future.exception)  # nobody may be waiting for its error
        self.unapplied.append((call, where))
        latest_s = loop.time() + DELAY_MAX_S
        if delay.transit_s:
            loop.call_later(delay.transit_s, self._enqueue, change, delay, latest_s, context=Context())
        else:
            self._enqueue(change, delay, latest_s)
        if not (await asyncio.wait([change.outcome], timeout=delay.patience_s))[0]:
            raise UnknownOutcomeError(f"{call}: the proxy returned 504")
        result: T = change.outcome.result()
        return result

    def _enqueue(self, change: _LateChange, delay: Delay, latest_s: float) -> None:
        loop = asyncio.get_running_loop()
        start_s = max(self._idle_at_s, loop.time()) if self._queue else loop.time()
        self._idle_at_s = min(start_s + delay.publication_s, latest_s)
        self._queue.append(change)
        loop.call_at(self._idle_at_s, self._apply_up_to, change, context=Context())

    def _apply_up_to(self, last: _LateChange) -> None:
        while last in self._queue:
            change = self._queue.popleft()
            try:
                change.outcome.set_result(change.apply())
            except Exception as error:  # noqa: BLE001  (the client receives it, if it is still waiting)
                change.outcome.set_exception(error)
