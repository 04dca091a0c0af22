"""Supervision of long-running operations, for progress reports and abort requests."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from shardlift.store.database import StoreError

_TICK_S = 1.0


async def run_supervised[T](work: Coroutine[Any, Any, T], tick: Callable[[], Awaitable[None]]) -> T:
    """Run `work` while calling `tick` every second.

    If `tick` raises, the work is canceled and can clean up. A StoreError does not cancel it: the next tick tries again.
    """
    working = asyncio.create_task(work)
    try:
        while not (await asyncio.wait({working}, timeout=_TICK_S))[0]:
            with suppress(StoreError):
                await tick()
        return working.result()
    finally:
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)
