"""Runs the same work on many hosts, with a limit on how many work at once."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

P = TypeVar("P")
T = TypeVar("T")

_HOSTS_AT_ONCE = 20


async def on_each(parts: Iterable[P], work: Callable[[P], Awaitable[T]]) -> list[T]:
    """Return the results in the order of the parts."""
    free = asyncio.Semaphore(_HOSTS_AT_ONCE)

    async def on(part: P) -> T:
        async with free:
            return await work(part)

    return await asyncio.gather(*map(on, parts))
