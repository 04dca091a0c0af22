"""Parallel execution of an operation on many hosts, with a concurrency limit."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

_MAX_CONCURRENT_HOSTS = 20


async def map_concurrently[P, T](items: Iterable[P], operation: Callable[[P], Awaitable[T]]) -> list[T]:
    """Run an operation on all items with limited concurrency, and return the results in input order."""
    semaphore = asyncio.Semaphore(_MAX_CONCURRENT_HOSTS)

    async def run_with_limit(part: P) -> T:
        async with semaphore:
            return await operation(part)

    return await asyncio.gather(*map(run_with_limit, items))
