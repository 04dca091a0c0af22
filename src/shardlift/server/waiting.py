"""Per-project and per-user limits on long-lived requests: event streams, long polls and open pages."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import TypeVar, cast

from fastapi import Request

from shardlift.server.auth.limits import ThrottledError

_AGAIN_S = 5
T = TypeVar("T")


class Waiting:
    """A limit on the number of concurrent long-lived requests per project or user."""

    def __init__(self, most: int, what: str) -> None:
        """Allow up to `most` requests each. `what` describes the requests in error messages."""
        self._most = most
        self._what = what
        self._open: Counter[str] = Counter()

    @contextmanager
    def slot(self, whose: str) -> Iterator[None]:
        """Hold a request slot for the duration of the context. Raises ThrottledError if none is free."""
        if self._open[whose] >= self._most:
            raise ThrottledError(_AGAIN_S, f"{self._most} {self._what} are open; close one.")
        self._open[whose] += 1
        try:
            yield
        finally:
            self._open[whose] -= 1
            if not self._open[whose]:
                del self._open[whose]

    def __len__(self) -> int:
        return self._open.total()


def waiting_of(request: Request) -> Waiting:
    return cast("Waiting", request.app.state.waiting)


async def unless_gone(request: Request, work: Awaitable[T], otherwise: T) -> T:
    """Return the result of `work`, or `otherwise` as soon as the client disconnects.

    The server does not cancel a request on disconnect, so it would otherwise hold its slot until its timeout.
    """

    async def left() -> None:
        while (await request.receive())["type"] != "http.disconnect":
            pass

    working, leaving = asyncio.ensure_future(work), asyncio.create_task(left())
    try:
        await asyncio.wait({working, leaving}, return_when=asyncio.FIRST_COMPLETED)
        return working.result() if working.done() else otherwise
    finally:
        working.cancel()
        leaving.cancel()
