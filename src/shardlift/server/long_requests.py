"""Per-project and per-user limits on long-lived requests: event streams, long polls and open pages."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import cast

from fastapi import Request

from shardlift.server.auth.limits import ThrottledError

_RETRY_AFTER_S = 5


class ConcurrencyLimiter:
    """A limit on the number of concurrent long-lived requests per project or user."""

    def __init__(self, limit: int, description: str) -> None:
        """Initialize the limiter.

        `limit` is the maximum number of concurrent requests per project or user. `description` describes the requests
        in error messages.
        """
        self._limit = limit
        self._description = description
        self._open: Counter[str] = Counter()

    @contextmanager
    def reserve_slot(self, key: str) -> Iterator[None]:
        """Hold a request slot for the duration of the context. Raises ThrottledError if none is free."""
        if self._open[key] >= self._limit:
            raise ThrottledError(_RETRY_AFTER_S, f"{self._limit} {self._description} are open; close one.")
        self._open[key] += 1
        try:
            yield
        finally:
            self._open[key] -= 1
            if not self._open[key]:
                del self._open[key]

    def __len__(self) -> int:
        return self._open.total()


def get_stream_limiter(request: Request) -> ConcurrencyLimiter:
    return cast("ConcurrencyLimiter", request.app.state.waiting)


async def run_until_disconnect[T](request: Request, work: Awaitable[T], otherwise: T) -> T:
    """Await `work` and return its result, unless the client disconnects first.

    On a disconnect, cancel the awaitable and return the fallback value `otherwise`. The server does not cancel
    abandoned requests itself, so they would hold their request slots until they time out.
    """

    async def wait_for_disconnect() -> None:
        while (await request.receive())["type"] != "http.disconnect":
            pass

    work_task = asyncio.ensure_future(work)
    disconnect = asyncio.create_task(wait_for_disconnect())
    try:
        await asyncio.wait({work_task, disconnect}, return_when=asyncio.FIRST_COMPLETED)
        return work_task.result() if work_task.done() else otherwise
    finally:
        work_task.cancel()
        disconnect.cancel()
