"""Work of minutes or hours that says what it does, and that an operator can abort."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from shardlift.store.database import StoreError

_TICK_S = 1.0

T = TypeVar("T")


async def supervised(work: Coroutine[Any, Any, T], tick: Callable[[], Awaitable[None]]) -> T:
    """Do the work, and call `tick` each second. An error of `tick` cancels the work, which may then undo its part.

    A database that takes no write does not end the work: the next tick tries again.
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
