"""Parallel execution of an operation on many hosts, with a concurrency limit."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

P = TypeVar("P")
T = TypeVar("T")

_HOSTS_AT_ONCE = 20


async def on_each(parts: Iterable[P], work: Callable[[P], Awaitable[T]]) -> list[T]:
    """Run an operation on all items with limited concurrency, and return the results in input order."""
    free = asyncio.Semaphore(_HOSTS_AT_ONCE)

    async def on(part: P) -> T:
        async with free:
            return await work(part)

    return await asyncio.gather(*map(on, parts))
